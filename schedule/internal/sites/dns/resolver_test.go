package dns_test

import (
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/sites/dns"
)

func TestAKnownContainerGetsTheShortNamesOfItsNetworks(t *testing.T) {
	client := func(netip.Addr) ([]string, []netip.Addr) { return []string{"Blog", "systemd-shop"}, nil }
	c := newClusterFor(t, &dns.Resolver{Client: client})
	stranger := newCluster(t)
	for _, c := range []*cluster{c, stranger} {
		c.join("a", "10.0.0.1")
		c.create("db.container", "a", "[Container]\nNetwork=shop.network\nNetworkAlias=db\nNetworkAlias=sql.example")
		c.create("blog.container", "a", "[Container]\nNetwork=blog.network:alias=db")
		c.publish("db.container", "active", "10.244.1.2")
		c.publish("blog.container", "active", "10.244.1.3")
		c.await("A", "db.systemd-shop.net.x", "10.244.1.2")
	}
	c.await("A", "DB", "10.244.1.3")
	c.await("A", "sql.example", "10.244.1.2")
	c.await("AAAA", "db", "NOERROR")
	c.await("A", "other", "NXDOMAIN")
	stranger.await("A", "db", "REFUSED")
}
