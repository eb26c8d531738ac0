package podmanhost

import "net/netip"

// This file has what the network of a node and the runner of its containers tell each other.

// Overlay lets a Runner of unit/quadlet run containers whose .network file has Driver=overlay. They join the Podman
// network with the machine's subnet, and look up short names below Domain. The Runner reports their
// addresses in unit.State, from which the DNS server of a node answers. Only DNS and Subnet are optional.
type Overlay struct {
	// Domain is the domain of the cluster, such as "strake.internal".
	Domain string
	// Range returns the addresses of the overlay on all machines.
	Range func() (netip.Prefix, error)
	// Define creates or updates a Podman network with the subnet of this machine. It fails if
	// containers would not be able to use the network or the names.
	Define func(network string) error
	// DNS is the IPv4 address of the cluster's DNS server on this machine. It gets the queries that services of
	// Compose send to 127.0.0.11, see quadlet.ResolverClient. Default: these find only the containers of one machine.
	DNS netip.AddrPort
	// Subnet returns the IPv4 subnet of this machine. Each container on a bridge gets a private address from it,
	// see Forwards. Default: none does.
	Subnet func() (netip.Prefix, error)
}

// Forward leads ports of a private address to a container, see unit.State.
//
// The container keeps its own networks. A second network would open all its ports, and change its routes and names.
// A port of the machine would clash with the same port of another container, and a name cannot tell a port.
type Forward struct {
	// Addr is the private address, and To the address of the container on one of its bridges.
	Addr, To netip.Addr
	// TCP and UDP map ports of Addr to ports of To.
	TCP, UDP map[uint16]uint16
}
