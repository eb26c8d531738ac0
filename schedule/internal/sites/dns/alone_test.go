package dns_test

import (
	"context"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestNamesSurviveARestartWithoutTheStore(t *testing.T) {
	store := memory.New()
	c := &cluster{T: t, reg: recordstore.New(store, recordstore.Config{})}
	active := []record.Unit{{Name: "web@1.service"}}
	fallback := &dns.Fallback{
		File: t.TempDir() + "/names", Machine: record.Machine{ID: "a", PublicIP: netip.MustParseAddr("10.0.0.1")},
		Units: func(context.Context) ([]record.Unit, error) { return active, nil },
		States: func(context.Context) ([]unit.State, error) {
			return []unit.State{{Name: "near.container", Address: netip.MustParseAddr("10.244.1.3")}}, nil
		},
	}
	limited, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	serve := func() (stop func()) {
		udp, err := net.ListenPacket("udp", "127.0.0.1:0")
		c.ok(err)
		tcp, err := net.Listen("tcp", "127.0.0.1:0")
		c.ok(err)
		c.address = map[string]string{"udp": udp.LocalAddr().String()}
		ctx, cancel := context.WithCancel(limited)
		ended := make(chan error, 1)
		go func() {
			ended <- dns.Serve(ctx, dns.Config{Registry: (*registry.Registry)(c.reg), Domain: "x", Fallback: fallback}, udp, tcp)
		}()
		return func() { cancel(); c.ok(<-ended) }
	}
	c.join("a", "10.0.0.1")
	c.join("b", "10.0.0.2")
	for name, machine := range map[string]string{"web@1.service": "a", "web@2.service": "b", "down.service": "a", "db.service": "b"} {
		c.run(name, machine, "Ports=80", "active", "")
	}
	c.create("near.container", "a", "[Container]\nNetwork=blog.network")
	c.create("far.container", "b", "[Container]\nNetwork=blog.network")
	c.publish("near.container", "active", "10.244.1.2")
	c.publish("far.container", "active", "10.244.2.2")
	near, err := c.reg.Unit(limited, "near.container")
	c.ok(err)
	active = append(active, near)
	stop := serve()
	c.await("A", "web.x", "10.0.0.1, 10.0.0.2")
	c.ok(wait.Until(limited, func() error { _, err := os.Stat(fallback.File); return err }))
	stop()
	store.Close()

	defer serve()()
	c.await("A", "web.x", "10.0.0.1")
	c.await("A", "2.web.x", "10.0.0.2")
	c.await("SRV", "db.x", "0 1 80 b.db.x.")
	c.await("A", "down.x", "NXDOMAIN")
	c.await("A", "systemd-near.blog.net.x", "10.244.1.3")
	c.await("A", "systemd-far.blog.net.x", "10.244.2.2")
}
