//go:build linux

// Command lab boots a cluster of systemd machines on this host, each from a cloud-config:
//
//	sudo go run ./examples/lab
//
// It needs the Debian packages systemd-container, dbus, iproute2 and nftables. The machines have their
// own files and network, and disappear when the command ends.
//
// Below internal/lab, netlab simulates the network, disklab the disks, and machinelab boots machines with
// systemd. The tests in internal/systemtest use them.
package main
