//go:build linux

// Package daemon is all that flanneld runs. A [Daemon] keeps this host in one or more overlay networks,
// removes deleted ones, and reports their state to systemd and over HTTP. [WriteDockerOptions] and
// [WritePodmanNetwork] pass the subnet of the host to a container runtime.
//
// The default backends need the capability CAP_NET_ADMIN.
package daemon
