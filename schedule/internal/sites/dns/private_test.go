package dns_test

import (
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

const private = "10.244.1.239"

func (c *cluster) joinWithTunnel(id, addr string) {
	m := record.Machine{ID: id, PublicIP: netip.MustParseAddr(addr), Facts: map[string]string{label.OverlayFact: "10.244.1.0"}}
	_, err := c.reg.Join(c.Context(), m, "1", time.Hour)
	c.ok(err)
}

// runPrivate runs a container that has a private address.
func (c *cluster) runPrivate(name, machine, lines string) {
	c.create(name, machine, "[Container]\nImage=a\n"+lines)
	stored, err := c.reg.Unit(c.Context(), name)
	c.ok(err)
	state := unit.State{Hash: stored.Hash, Active: "active", Private: netip.MustParseAddr(private)}
	c.ok(c.reg.PublishState(c.Context(), record.UnitState{Unit: name, Machine: machine, State: state}, time.Hour))
}

func TestTheNameOfAContainerLeadsThroughTheTunnel(t *testing.T) {
	c := newCluster(t)
	c.joinWithTunnel("lan", "10.0.0.1")
	c.joinWithTunnel("rented", "203.0.113.2")
	c.join("routed", "10.0.0.3")
	for _, u := range []struct{ name, machine, lines, want string }{
		{"closed", "lan", "", private},
		{"exposed", "lan", "ExposeHostPort=5432", private},
		{"loopback", "lan", "PublishPort=127.0.0.1:8080:80", private},
		{"mixed", "lan", "PublishPort=2222:22\nExposeHostPort=3000", private},
		{"published", "lan", "PublishPort=8081:80\nExposeHostPort=80", "10.0.0.1"},
		{"public", "rented", "PublishPort=8081:80", private},
		{"no-tunnel", "routed", "", "10.0.0.3"},
	} {
		c.runPrivate(u.name+".container", u.machine, u.lines)
		c.await("A", u.name+".x", u.want)
	}
	c.await("SRV", "mixed.x", "0 1 2222 10-244-1-239.mixed.x., 0 1 3000 10-244-1-239.mixed.x.")
	c.await("A", "10-244-1-239.mixed.x", private)
	c.await("A", "lan.mixed.x", private)
}

// fromAfar is a socket at an address of the machine, whose only client seems to be on another host.
type fromAfar struct {
	net.PacketConn
	client atomic.Value
}

func (*fromAfar) LocalAddr() net.Addr { return &net.UDPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 53} }

func (c *fromAfar) ReadFrom(p []byte) (int, net.Addr, error) {
	n, client, err := c.PacketConn.ReadFrom(p)
	if err == nil {
		c.client.Store(client)
	}
	return n, &net.UDPAddr{IP: net.IPv4(10, 0, 0, 77), Port: 1053}, err
}

func (c *fromAfar) WriteTo(p []byte, _ net.Addr) (int, error) {
	return c.PacketConn.WriteTo(p, c.client.Load().(net.Addr))
}

func TestAClientOutsideTheClusterGetsTheMachine(t *testing.T) {
	c := newCluster(t)
	c.joinWithTunnel("lan", "10.0.0.1")
	c.runPrivate("db.container", "lan", "ExposeHostPort=5432\nPublishPort=80:80")
	c.await("A", "db.x", private)

	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	c.ok(err)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	c.ok(err)
	ended := make(chan error)
	go func() {
		ended <- dns.Serve(t.Context(), dns.Config{Registry: (*registry.Registry)(c.reg), Domain: "x"}, &fromAfar{PacketConn: udp}, tcp)
	}()
	t.Cleanup(func() { c.ok(<-ended) })
	c.address["udp"] = udp.LocalAddr().String()
	c.await("A", "db.x", "10.0.0.1")
}
