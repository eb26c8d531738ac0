// Package overlay gives each host of a cluster its own subnet of one network, and tells
// each host the subnets of the others.
//
//	network, err := overlay.New(overlay.Config{
//		Store:    store,
//		Backend:  func(overlay.NetworkConfig) (overlay.Backend, error) { return overlay.Alloc{MTU: 1500}, nil },
//		PublicIP: netip.MustParseAddr("192.0.2.1"),
//	})
//	if err != nil {
//		log.Fatal(err)
//	}
//	go func() { ended <- network.Run(ctx) }()
//
// [Network.Run] waits for the network config, leases a subnet, configures the [Backend],
// and writes the file that tells the container runtime its subnet. Then it renews the
// lease, and tells the backend when other hosts join, change or leave. If the lease is
// deleted, Run creates the same lease again, and traffic continues meanwhile.
//
// A Backend carries packets between the hosts. Package dataplane selects the one that the network
// config names: vxlan, hostgw, udp or wireguard. The backend [Alloc] carries none: use it if your
// network already routes the subnets. You can implement other backends.
//
// While the store is unreachable, traffic continues, and the host repairs its devices and routes
// with the leases that it knows.
//
// To stop Run, cancel its context. Do not edit the subnet file. If you set a machine id,
// it must be unique.
//
// # Keys
//
// All hosts share one store. Keys and values are those of flannel 0.11, so hosts that
// run flanneld can join the same network:
//
//	/coreos.com/network/config                the network, see NetworkConfig
//	/coreos.com/network/subnets/10.1.76.0-24  the lease of one host, see Attributes
//
// A host writes a lease only if the lease has not changed since the host read it, so two
// hosts never get the same subnet. A lease without TTL is a reservation by an operator. It
// never expires.
package overlay
