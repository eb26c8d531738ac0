package dns_test

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// cluster is a registry with a DNS server.
type cluster struct {
	*testing.T
	reg     *recordstore.Registry
	address map[string]string // by network
	answers dns.Answers
}

func newCluster(t *testing.T) *cluster { return newClusterFor(t, nil) }

func newClusterFor(t *testing.T, resolver *dns.Resolver) *cluster {
	store := memory.New()
	c := &cluster{T: t, reg: recordstore.New(store, recordstore.Config{})}
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	c.ok(err)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	c.ok(err)
	c.address = map[string]string{"udp": udp.LocalAddr().String(), "tcp": tcp.Addr().String()}
	ended := make(chan error)
	go func() {
		ended <- dns.Serve(t.Context(), dns.Config{Registry: (*registry.Registry)(c.reg), Domain: "x", Resolver: resolver, Answers: &c.answers}, udp, tcp)
	}()
	t.Cleanup(func() { c.ok(<-ended); store.Close() })
	return c
}

func (c *cluster) ok(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) join(id, ip string) *recordstore.Registration {
	r, err := c.reg.Join(c.Context(), record.Machine{ID: id, PublicIP: netip.MustParseAddr(ip)}, "1", time.Hour)
	c.ok(err)
	return r
}

func (c *cluster) run(name, machine, options, active, health string) {
	f, err := unit.Parse([]byte("[X-Fleet]\n" + options + "\n"))
	c.ok(err)
	c.ok(c.reg.CreateUnit(c.Context(), name, f, record.Launched))
	if options != "Global=true" {
		c.ok(c.reg.Schedule(c.Context(), name, machine))
	}
	state := record.UnitState{Unit: name, Machine: machine, State: unit.State{Hash: f.Hash(), Active: active}, Health: health}
	c.ok(c.reg.PublishState(c.Context(), state, time.Hour))
}

func (c *cluster) ask(network, kind, name string) *wire.Msg {
	client := wire.Client{Net: network, Timeout: time.Minute}
	reply, _, err := client.Exchange(new(wire.Msg).SetQuestion(name+".", wire.StringToType[kind]), c.address[network])
	c.ok(err)
	return reply
}

// await waits for an answer. An answer without records is the name of its status.
func (c *cluster) await(kind, name, want string) {
	c.Helper()
	for start := time.Now(); ; time.Sleep(time.Millisecond) {
		reply := c.ask("udp", kind, name)
		var got []string
		for _, r := range reply.Answer {
			_, data, _ := strings.Cut(r.String(), "\t5\tIN\t"+kind+"\t")
			got = append(got, data)
		}
		if slices.Sort(got); got == nil {
			got = []string{wire.RcodeToString[reply.Rcode]}
		}
		if strings.Join(got, ", ") == want {
			return
		}
		if time.Since(start) > 10*time.Second {
			c.Fatalf("%s %s: got %v, want %s with TTL 5", kind, name, reply, want)
		}
	}
}

func TestNamesFollowTheHealthyUnits(t *testing.T) {
	c := newCluster(t)
	c.join("a", "10.0.0.1")
	b := c.join("b", "10.0.0.2")
	c.join("c", "10.0.0.3")
	c.join("d", "fd00::4")
	c.run("web@1.service", "a", "Ports=80", "active", "")
	c.run("web@2.service", "a", "Ports=443/udp", "active", "")
	c.run("web@3.service", "b", "Ports=dynamic:1\nHealthCheck=true", "active", record.Healthy)
	c.ok(c.reg.SetPorts(t.Context(), "web@3.service", "b", []uint16{20000}))
	c.run("web@failed.service", "c", "Ports=1", "failed", "")
	c.run("web@unhealthy.service", "c", "HealthCheck=false", "active", "exit status 1")
	c.run("web@unchecked.service", "c", "HealthCheck=true", "active", "")
	c.run("DB.container", "c", "[Container]\nImage=db\nPublishPort=5432:1", "active", "")
	c.run("node.service", "d", "Global=true", "active", "")

	c.await("AAAA", "node.x", "fd00::4")
	c.await("A", "WEB.X", "10.0.0.1, 10.0.0.2")
	c.await("A", "3.web.x", "10.0.0.2")
	c.await("SRV", "web.x", "0 1 20000 b.web.x., 0 1 443 a.web.x., 0 1 80 a.web.x.")
	c.await("SRV", "_web._tcp.x", "0 1 20000 b.web.x., 0 1 80 a.web.x.")
	c.await("A", "b.web.x", "10.0.0.2")
	c.await("SRV", "db.x", "0 1 5432 c.DB.x.")
	c.await("AAAA", "web.x", "NOERROR")
	c.await("A", "failed.web.x", "NXDOMAIN")
	c.await("A", "example.org", "REFUSED")

	// The states of these units stay in the registry.
	c.ok(b.Leave(t.Context()))
	c.await("A", "web.x", "10.0.0.1")
	c.ok(c.reg.SetDesiredState(t.Context(), "web@1.service", record.Loaded))
	c.ok(c.reg.Reschedule(t.Context(), "web@2.service", "a", "c"))
	c.await("A", "web.x", "NXDOMAIN")
}

func TestALongAnswerNeedsTCPAndVariesItsOrder(t *testing.T) {
	c := newCluster(t)
	for i := range 50 {
		c.join(fmt.Sprint("m", i), fmt.Sprint("10.0.0.", i))
		c.run(fmt.Sprintf("web@%d.service", i), fmt.Sprint("m", i), "Ports=80", "active", "")
	}
	c.await("A", "49.web.x", "10.0.0.49")
	if !c.ask("udp", "A", "web.x").Truncated {
		t.Error("the answer over UDP is not marked as truncated")
	}
	first := map[string]bool{}
	for range 20 {
		answer := c.ask("tcp", "A", "web.x").Answer
		if len(answer) != 50 {
			t.Fatalf("got %d addresses over TCP, want 50", len(answer))
		}
		first[answer[0].String()] = true
	}
	if len(first) == 1 {
		t.Errorf("all answers begin with %v", first)
	}
}

func TestTheServerKnowsWhichAddressesItsClientsHave(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for i, name := range []string{"web", "db", "idle"} {
		c.join(name, fmt.Sprint("10.0.0.", i+1))
		c.run(name+".service", name, "Ports=80", "active", "")
	}
	c.await("A", "web.x", "10.0.0.1")
	c.await("SRV", "db.x", "0 1 80 db.db.x.")
	if got := fmt.Sprint(c.answers.Cached()); got != "[10.0.0.1 10.0.0.2]" {
		t.Errorf("got %s, want the addresses of web and db", got)
	}
}
