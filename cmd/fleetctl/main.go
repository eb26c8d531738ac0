// Command fleetctl starts, stops and shows the units of a cluster:
//
//	fleetctl start hello.service
//	fleetctl list-units
//
// It uses the HTTP API of fleetd, by default on the Unix socket of this machine. With
// --driver=etcd it reads and writes etcd directly. See "fleetctl help".
package main

import "github.com/strakeproject/strake/cmd/internal/fleetctl"

func main() { fleetctl.Main() }
