//go:build linux

// Package resolved makes systemd-resolved send the queries for one domain to a local DNS server.
//
// A server in resolved.conf would also get the queries for all other domains. Only the server of a
// network interface can be limited to a domain, so this package creates an interface that carries
// no traffic. It needs the capability CAP_NET_ADMIN.
package resolved

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/internal/host/command"
)

// The interface is one end of a veth pair, because not all kernels have dummy devices.
const (
	linkName = "strake-dns"
	peerName = "strake-dns-end"
)

// timeout limits each call of resolvectl.
const timeout = 10 * time.Second

// Route sends the queries for a domain to a server, until Remove or a reboot. It changes nothing if the
// route is in place. Call it regularly, because other programs can delete the interface or its settings.
func Route(ctx context.Context, domain string, server netip.AddrPort) error {
	if _, err := exec.LookPath("resolvectl"); err != nil {
		return errors.New("systemd-resolved is not installed")
	}
	if isRouted(ctx, domain, server) {
		return nil
	}
	if err := createLink(); err != nil {
		return fmt.Errorf("create interface %s: %w", linkName, err)
	}
	for _, setting := range [][2]string{
		{"default-route", "no"},
		{"llmnr", "no"},
		{"mdns", "no"},
		{"dnssec", "no"},
		{"dnsovertls", "no"},
		{"domain", "~" + domain},
		{"dns", server.String()},
	} {
		if _, err := command.Output(ctx, timeout, "resolvectl", setting[0], linkName, setting[1]); err != nil {
			return fmt.Errorf("resolvectl %s: %w", setting[0], err)
		}
	}
	return nil
}

// Keeper is for a program that calls Route every few seconds. The zero value is ready for one goroutine.
type Keeper struct {
	signs  string // of the last success
	routed time.Time
}

// Route calls [Route], which starts a process. It skips the call for up to a minute after a success, while
// the interface, its settings and the process of systemd-resolved are the same.
func (k *Keeper) Route(ctx context.Context, domain string, server netip.AddrPort) error {
	now := signs() + domain + server.String()
	if now == k.signs && time.Since(k.routed) < time.Minute {
		return nil
	}
	k.signs = ""
	err := Route(ctx, domain, server)
	if err == nil {
		k.signs, k.routed = now, time.Now()
	}
	return err
}

// signs returns a text that changes with the route. It looks only at the times of systemd's private files.
func signs() (text string) {
	link, err := net.InterfaceByName(linkName)
	if err != nil {
		return ""
	}
	addrs, _ := link.Addrs() // an error changes the text, too
	for _, path := range []string{fmt.Sprint("/run/systemd/resolve/netif/", link.Index), "/run/systemd/units/invocation:systemd-resolved.service"} {
		if info, err := os.Lstat(path); err == nil {
			text += info.ModTime().String()
		}
	}
	return fmt.Sprint(text, link, addrs)
}

// isRouted asks systemd-resolved. An interface has the scope DNS only while it is up and has an address.
func isRouted(ctx context.Context, domain string, server netip.AddrPort) bool {
	out, err := command.Output(ctx, timeout, "resolvectl", "status", linkName)
	status, address := strings.Join(strings.Fields(string(out)), " ")+" ", server.String()
	if server.Port() == 53 {
		address = server.Addr().String()
	}
	has := func(text string) bool { return strings.Contains(status, text+" ") }
	return err == nil && has("Scopes: DNS") && (has("Servers: "+address) || has("Servers: "+server.String())) && has("Domain: ~"+domain)
}

// Remove undoes Route. Without a route it does nothing.
func Remove() error {
	link, err := netlink.LinkByName(linkName)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil
	}
	if err != nil {
		return err
	}
	return netlink.LinkDel(link)
}

// createLink creates an interface with a carrier and an address. systemd-resolved ignores others.
func createLink() error {
	link := netlink.NewVeth(netlink.LinkAttrs{Name: linkName})
	link.PeerName = peerName
	if err := netlink.LinkAdd(link); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return errors.Join(
		netlink.AddrReplace(link, &netlink.Addr{IPNet: netlink.NewIPNet(net.IPv4(169, 254, 53, 53))}),
		netlink.LinkSetUp(link),
		netlink.LinkSetUp(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: peerName}}),
	)
}
