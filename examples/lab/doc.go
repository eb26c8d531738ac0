//go:build linux

// Command lab boots a cluster of systemd machines on this host, each from a cloud-config:
//
//	sudo go run ./examples/lab
//
// It needs the Debian packages systemd-container, dbus, iproute2 and nftables. The machines have their
// own files and network, and disappear when the command ends.
//
// # Tests
//
// The tests of this folder run clusters of real processes while networks, disks and processes fail.
//
//	go test ./examples/lab                                takes a minute
//	go test ./examples/lab -lab.long=10m -timeout 0       runs each scenario for 10 minutes
//	go test ./examples/lab -lab.seed=7                    repeats the faults of an earlier run
//	go test ./examples/lab -artifacts -outputdir /tmp     keeps histories and logs of failures
//
// There are two clusters: examples/counter on raftstore, and three members of cmd/etcd with
// clients over HTTP. The tests cut links, kill and pause processes, fill or break disks, change the
// membership, set a wrong clock and send messages from a process that is not a member.
//
// Clients record all operations. Afterwards the tests check that
//
//   - the history is linearizable: one machine could have produced the same results,
//   - each watcher has received every change once and in order,
//   - no key has expired before its TTL.
//
// A failed test logs the operations that are not linearizable. The tests need root. With -race the
// members are built with the race detector, too.
//
// Package netlab simulates the network, disklab the disks, and machinelab boots machines with
// systemd.
package main
