package dns_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestTheNameOfAContainerLeadsThroughTheTunnel(t *testing.T) {
	c := newCluster(t)
	for id, addr := range map[string]string{"lan": "10.0.0.1", "rented": "203.0.113.2"} {
		m := registry.Machine{ID: id, PublicIP: netip.MustParseAddr(addr), Facts: map[string]string{registry.OverlayFact: "10.244.1.0"}}
		_, err := c.reg.Join(c.Context(), m, "1", time.Hour)
		c.ok(err)
	}
	c.join("routed", "10.0.0.3")
	const private = "10.244.1.239"
	for _, u := range []struct{ name, machine, lines, want string }{
		{"closed", "lan", "", private},
		{"exposed", "lan", "ExposeHostPort=5432", private},
		{"loopback", "lan", "PublishPort=127.0.0.1:8080:80", private},
		{"mixed", "lan", "PublishPort=2222:22\nExposeHostPort=3000", private},
		{"published", "lan", "PublishPort=8081:80\nExposeHostPort=80", "10.0.0.1"},
		{"public", "rented", "PublishPort=8081:80", private},
		{"no-tunnel", "routed", "", "10.0.0.3"},
	} {
		name := u.name + ".container"
		c.create(name, u.machine, "[Container]\nImage=a\n"+u.lines)
		stored, err := c.reg.Unit(c.Context(), name)
		c.ok(err)
		state := unit.State{Hash: stored.Hash, Active: "active", Private: netip.MustParseAddr(private)}
		c.ok(c.reg.PublishState(c.Context(), registry.UnitState{Unit: name, Machine: u.machine, State: state}, time.Hour))
		c.await("A", u.name+".x", u.want)
	}
	c.await("SRV", "mixed.x", "0 1 2222 10-244-1-239.mixed.x., 0 1 3000 10-244-1-239.mixed.x.")
	c.await("A", "10-244-1-239.mixed.x", private)
	c.await("A", "lan.mixed.x", private)
}
