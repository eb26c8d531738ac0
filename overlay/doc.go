// Package overlay gives each host its own subnet of one network, and carries packets between the subnets, as flannel does.
//
//	const config = `{"Network": "10.1.0.0/16", "Backend": {"Type": "vxlan"}}`
//	_, err := store.Set(ctx, overlay.DefaultPrefix+"/config", config, kv.SetOptions{}) // once, for all hosts
//
//	network, err := overlay.New(overlay.Config{
//		Store:    store, // any kv.Store that all hosts share
//		PublicIP: netip.MustParseAddr("192.0.2.1"),
//		Backend:  dataplane.Config{}.Backend,
//	})
//	if err != nil {
//		log.Fatal(err)
//	}
//	err = network.Run(ctx)
//
// Run this on each host, with the capability CAP_NET_ADMIN. examples/overlay is a whole program.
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
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package overlay
