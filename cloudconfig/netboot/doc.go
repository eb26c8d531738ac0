//go:build linux

// Package netboot installs the operating system on empty machines that boot from the network:
//
//	machines, err := netboot.ReadList(list) // a file with MAC, name and disk of each machine
//	server, err := netboot.Open(ctx, netboot.Config{
//		Machines: machines,
//		Addr:     netip.MustParseAddrPort(listener.Addr().String()),
//		Dir:      dir,     // for the records of the installed machines
//		Server:   updates, // such as https://updates.example.com
//		Keyring:  keyring,
//	})
//	err = server.Serve(ctx, listener)
//
// Set Config.Dnsmasq, unless your own DHCP server sends the machines to this one. Set Config.Invite to let
// them join a cluster. The manual is docs/os.md.
//
// A listed machine takes these steps:
//
//  1. Its firmware loads iPXE from dnsmasq, and iPXE asks the [Server] for a script.
//  2. The script starts the live system. All other machines get "exit", and boot from their next device.
//  3. The live system checks that the disk is empty, and asks for its user-data, which has a new join token.
//  4. It runs coreos-install and reports the result. It reboots, or stays up after a failure.
//
// Three checks protect an installed machine, and each one is enough: the server's record of it, its name in
// the cluster, and its disk that is not empty.
//
// The protocols have no authentication. Each host of the network can pose as a listed machine that is not
// installed yet, and get its user-data and a token. Use a trusted network.
package netboot
