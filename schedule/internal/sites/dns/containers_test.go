package dns_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// create stores a unit on a machine, with two networks that span the machines.
func (c *cluster) create(name, machine, text string) {
	f, err := unit.Parse([]byte(text + "\n"))
	c.ok(err)
	f, err = f.WithFiles(map[string]string{"shop.network": "[Network]\nDriver=overlay\n", "blog.network": "[Network]\nDriver=overlay\nNetworkName=Blog\n"})
	c.ok(err)
	c.ok(c.reg.CreateUnit(c.Context(), name, f, record.Launched))
	c.ok(c.reg.Schedule(c.Context(), name, machine))
}

func (c *cluster) publish(name, active, addr string) {
	u, err := c.reg.Unit(c.Context(), name)
	c.ok(err)
	state := unit.State{Hash: u.Hash, Active: active, Address: netip.MustParseAddr(addr)}
	c.ok(c.reg.PublishState(c.Context(), record.UnitState{Unit: name, Machine: u.Machine, State: state}, time.Hour))
}

func TestEachNetworkHasTheNamesOfItsContainers(t *testing.T) {
	c := newCluster(t)
	c.join("a", "10.0.0.1")
	b := c.join("b", "10.0.0.2")
	c.create("db.container", "a", "[Container]\nNetwork=shop.network\nNetworkAlias=db\nHostName=sql")
	c.create("blog.pod", "b", "[Pod]\nNetwork=blog.network:alias=DB")
	c.create("web@1.container", "a", "[Container]\nNetwork=shop.network\nNetwork=blog.network\nPodmanArgs=--network-alias=web")
	c.create("web@2.container", "b", "[Container]\nNetwork=systemd-shop\nContainerName=web-%i\nNetworkAlias=web")
	c.publish("db.container", "active", "10.244.1.2")
	c.publish("blog.pod", "active", "10.244.2.2")
	c.publish("web@1.container", "active", "10.244.1.3")
	c.publish("web@2.container", "activating", "10.244.2.3")
	for name, want := range map[string]string{
		"db.systemd-shop": "10.244.1.2", "systemd-db.systemd-shop": "10.244.1.2", "sql.systemd-shop": "10.244.1.2",
		"db.blog": "10.244.2.2", "systemd-blog.blog": "10.244.2.2", "systemd-db.blog": "NXDOMAIN",
		"systemd-web_1.blog": "10.244.1.3", "web.systemd-shop": "10.244.1.3", "web-2.systemd-shop": "10.244.2.3",
	} {
		c.await("A", name+".net.x", want)
	}
	c.await("AAAA", "db.blog.net.x", "NOERROR")

	c.publish("web@2.container", "active", "10.244.2.4")
	c.await("A", "web.systemd-shop.net.x", "10.244.1.3, 10.244.2.4")
	c.ok(b.Leave(t.Context()))
	c.await("A", "db.blog.net.x", "NXDOMAIN")
}
