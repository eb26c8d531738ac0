//go:build linux

package netcheck

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/internal/net/sockets"
)

// CheckPortIsFree fails if another program has the UDP port of the tunnel, as a VPN with WireGuard often has. It
// accepts port 0.
func CheckPortIsFree(port uint16) error {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: int(port)})
	if err == nil {
		return conn.Close()
	}
	if !errors.Is(err, syscall.EADDRINUSE) || hasOverlayDevice() { // the node takes such a device over
		return nil
	}
	return fmt.Errorf("the overlay network needs UDP port %d: %w\nIf a VPN has that port, give the VPN another one", port, syscall.EADDRINUSE)
}

func hasOverlayDevice() bool {
	all, _ := net.Interfaces() // after an error there is none
	return slices.ContainsFunc(all, func(i net.Interface) bool { return strings.HasPrefix(i.Name, "flannel") })
}

// PrivateAddressNote returns a sentence if a machine gets a public address although it has a private network, or "".
func PrivateAddressNote(chosen netip.Addr) string {
	if !sockets.IsPublic(chosen) {
		return ""
	}
	links, _ := netlink.LinkList() // after an error there is nothing to say
	for _, link := range links {
		name := link.Attrs().Name
		isOfContainers := link.Type() == "bridge" || strings.HasPrefix(name, "flannel")
		addrs := addressesOf(link)
		if isOfContainers || len(addrs) == 0 || slices.ContainsFunc(addrs, sockets.IsPublic) {
			continue
		}
		const text = "This machine gets its public address %s, and cannot change it later. To use the private network on %s instead, " +
			`run "strake leave --force", and start again with --address %s. The setting api.listen-all can then close port 49153 to the public.`
		return fmt.Sprintf(text, chosen, name, addrs[0])
	}
	return ""
}

// addressesOf returns the IPv4 addresses of an interface that other hosts could reach.
func addressesOf(link netlink.Link) (global []netip.Addr) {
	all, _ := netlink.AddrList(link, netlink.FAMILY_V4) // after an error there is none
	for _, a := range all {
		if addr, _ := netip.AddrFromSlice(a.IP); addr.IsGlobalUnicast() {
			global = append(global, addr.Unmap())
		}
	}
	return global
}
