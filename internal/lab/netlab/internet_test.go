//go:build linux

package netlab_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/labtest"
)

func internet(t *testing.T, access ...netlab.Access) (*netlab.Internet, []*netlab.Host) {
	t.Helper()
	labtest.Require(t, "ip", "nft")
	n, err := netlab.NewInternet(1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	var hosts []*netlab.Host
	for i, a := range access {
		h, err := n.AddHost(fmt.Sprint("m", i+1), a)
		if err != nil {
			t.Fatal(err)
		}
		hosts = append(hosts, h)
	}
	return n, hosts
}

// sourceSeen connects to an address of a host, and returns the address of the client as this host sees it.
// It returns "" if there is no connection.
func sourceSeen(t *testing.T, from, to *netlab.Host, addr string) string {
	t.Helper()
	network := "tcp4"
	if netip.MustParseAddr(addr).Is6() {
		network = "tcp6"
	}
	l, err := to.Listen(t.Context(), network, ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	client, err := from.DialContext(ctx, network, net.JoinHostPort(addr, fmt.Sprint(l.Addr().(*net.TCPAddr).Port)))
	if err != nil {
		return ""
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	return server.RemoteAddr().(*net.TCPAddr).IP.String()
}

func TestEachAccessAdmitsItsConnections(t *testing.T) {
	n, hosts := internet(t, netlab.Private, netlab.Private, netlab.OneToOneNAT, netlab.NAT)
	outside := n.Outside()
	for name, c := range map[string]struct {
		from, to   *netlab.Host
		addr, want string
	}{
		"public":                  {hosts[0], hosts[1], "203.0.113.2", "203.0.113.1"},
		"IPv6":                    {hosts[0], hosts[1], "2001:db8:2::1", "2001:db8:1::1"},
		"private":                 {hosts[0], hosts[1], "10.0.0.2", "10.0.0.1"},
		"outside to public":       {outside, hosts[0], "203.0.113.1", "198.51.100.1"},
		"outside to IPv6":         {outside, hosts[0], "2001:db8:1::1", "2001:db8:ff::1"},
		"outside to private":      {outside, hosts[0], "10.0.0.1", ""},
		"to 1:1 NAT":              {hosts[0], hosts[2], "203.0.113.3", "203.0.113.1"},
		"outside to 1:1 NAT":      {outside, hosts[2], "203.0.113.3", "198.51.100.1"},
		"1:1 NAT to outside":      {hosts[2], outside, "198.51.100.1", "203.0.113.3"},
		"1:1 NAT to itself":       {hosts[2], hosts[2], "203.0.113.3", ""},
		"to the inner address":    {hosts[0], hosts[2], "192.168.3.2", ""},
		"from NAT to 1:1 NAT":     {hosts[3], hosts[2], "203.0.113.3", "203.0.113.4"},
		"to the outside of a NAT": {hosts[0], hosts[3], "203.0.113.4", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := sourceSeen(t, c.from, c.to, c.addr); got != c.want {
				t.Errorf("a connection to %s comes from %q, want %q", c.addr, got, c.want)
			}
		})
	}
}

func TestAFloatingAddressFollowsItsRoute(t *testing.T) {
	n, hosts := internet(t, netlab.Public, netlab.Public)
	const floating = "203.0.113.100"
	for _, h := range hosts {
		if err := h.Do(exec.Command("ip", "address", "add", floating, "dev", "lo").Run); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range hosts {
		if err := n.Route(netip.MustParseAddr(floating), h); err != nil {
			t.Fatal(err)
		}
		if sourceSeen(t, n.Outside(), h, floating) == "" {
			t.Errorf("%s does not lead to %s", floating, h.Addr())
		}
	}
	n.Set(hosts[1], netlab.Link{Cut: true})
	if sourceSeen(t, n.Outside(), hosts[1], floating) != "" {
		t.Error("a host answers over a cut link")
	}
}

func TestACaptureHasOnlyForwardedPackets(t *testing.T) {
	n, hosts := internet(t, netlab.Public, netlab.Public)
	stop := n.Capture()
	for text, to := range map[string]*netlab.Host{"forwarded": hosts[1], "received": n.Outside()} {
		client, server := connect(t, hosts[0], to)
		send(t, client, text)
		receive(t, server, text)
	}
	all := bytes.Join(stop(), nil)
	if !bytes.Contains(all, []byte("forwarded")) || bytes.Contains(all, []byte("received")) {
		t.Errorf("got the packets %q, want only the text between the hosts", all)
	}
}

func TestANarrowLinkDropsOnlyLargeUDPPackets(t *testing.T) {
	n, hosts := internet(t, netlab.Public, netlab.Public)
	n.Set(hosts[1], netlab.Link{MaxUDP: 1400})
	var server net.PacketConn
	err := hosts[1].Do(func() (err error) {
		server, err = net.ListenPacket("udp4", ":7")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	client, err := hosts[0].DialContext(t.Context(), "udp", "203.0.113.2:7")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	const largest = 1400 - 28 // without the headers
	send(t, client, string(make([]byte, largest+1)))
	send(t, client, string(make([]byte, largest)))
	if size, _, err := server.ReadFrom(make([]byte, 1500)); size != largest {
		t.Errorf("the first packet has %d bytes (%v), want %d", size, err, largest)
	}
	from, to := connect(t, hosts[0], hosts[1])
	send(t, from, string(make([]byte, 5000)))
	receive(t, to, string(make([]byte, 5000)))
}
