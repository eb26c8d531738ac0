//go:build linux

// Package daemon is all that flanneld runs. A [Daemon] keeps this host in one or more overlay networks,
// removes deleted ones, and reports their state to systemd and over HTTP:
//
//	d, err := daemon.New(daemon.Config{
//		Store: store, WatchNetworks: true, SubnetDir: dir, StateDir: dir, MachineID: "web1",
//	})
//	fmt.Println(d.Run(ctx)) // until ctx ends
//
// This Daemon joins each network that has a config in the store, such as /coreos.com/network/blue/config.
// It writes the subnet of the host into blue.env in SubnetDir. [WriteDockerOptions] and
// [WritePodmanNetwork] pass the subnet to a container runtime.
//
// The default backends need the capability CAP_NET_ADMIN.
package daemon
