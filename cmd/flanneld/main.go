// Command flanneld gives this host a subnet of a network that all hosts share, and connects it with
// the subnets of the other hosts:
//
//	etcdctl set /coreos.com/network/config '{ "Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"} }'
//	flanneld --ip-masq
//
// It writes the subnet to /run/flannel/subnet.env for the container runtime. Flags, variables
// and keys are those of flannel 0.11. When flanneld stops, containers stay connected, except with
// the backend udp.
//
// A link to flanneld with the name mk-docker-opts.sh or mk-docker-opts replaces flannel's script.
package main

import "github.com/strakeproject/strake/cmd/internal/flanneld"

func main() { flanneld.Main() }
