// Package tunnel reaches a cluster through SSH, for example from a laptop. [Dial] logs in to a machine,
// and [Client.API] returns a client of the fleetd there. [Client.Run] runs a command.
//
// The private keys come from an SSH agent and from files. As in fleet 1.0, the keys of hosts are in a separate
// file in OpenSSH's format, see [KnownHosts]. By default, Dial accepts only the hosts that fleetctl knows.
package tunnel
