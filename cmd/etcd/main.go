// Command etcd runs one member of a cluster, or a proxy to one. Clients use the etcd v2 or v3 API.
//
//	etcd --name n1 --data-dir /var/lib/etcd \
//	  --listen-peer-urls http://10.0.0.1:2380 --initial-advertise-peer-urls http://10.0.0.1:2380 \
//	  --listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379 \
//	  --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380
//
// # New and existing clusters
//
// --initial-cluster lists the members of a new cluster. --discovery and --discovery-srv find
// them through a discovery service or DNS instead. To join an existing cluster, add the member
// with "etcdctl member add" and set --initial-cluster-state=existing.
//
// A member with data ignores these flags, with one exception: if all other members were
// replaced while it was stopped, it finds them through --initial-cluster.
//
// # Member or proxy
//
// If the data directory contains member/, the process is a member. If it contains proxy/, the
// process is a proxy. If it is empty, --proxy decides. If the discovered cluster is full, the
// process becomes a proxy too.
//
// # Security
//
// Any host that reaches a peer port without TLS can act as a member. Use a trusted network, or
// https peer URLs with --peer-trusted-ca-file. A member's certificate must be valid for the
// host of its peer URL. All members may share one certificate that lists all hosts.
//
// # Flags and exit status
//
// Each flag can also be set by an environment variable (ETCD_NAME for --name) or in the YAML
// file of --config-file. A flag overrides the variable, and the variable overrides the file.
// Beside a file, each flag and variable gives a warning, because etcd ignores them.
// Flags of other etcd versions that have no effect here are logged once and ignored.
// docs/etcd.md has each flag of etcd 3.7.
//
// The exit status is 0 after SIGTERM or SIGINT and after the member was removed from its
// cluster, 2 for an invalid flag, and 1 for other errors. A leader transfers its leadership
// before it stops. systemd is notified when the member has joined its cluster.
package main

import "github.com/strakeproject/strake/cmd/internal/etcd"

func main() { etcd.Main() }
