//go:build linux

package machines_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/systemtest/providertest"
)

const (
	providerAddr = "198.51.100.1:8080"
	rentedAddr   = providertest.Address
)

// provider is the API of a hoster, with one floating address and one DNS record.
type provider struct {
	*rented
	address, record *providertest.API

	mu      sync.Mutex
	callers []string    // the names of the machines, in the order of their requests; guarded by mu
	moves   []time.Time // of the address; guarded by mu
}

func startProvider(r *rented) *provider {
	p := &provider{rented: r}
	p.address = &providertest.API{Dialect: providertest.HetznerCloud(), OnMove: p.route}
	p.record = &providertest.API{Dialect: providertest.Cloudflare()}
	mux := http.NewServeMux()
	mux.Handle("/v1/", p.address)
	mux.Handle("/client/", p.record)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		caller := netip.MustParseAddrPort(request.RemoteAddr).Addr().As4()
		p.mu.Lock()
		p.callers = append(p.callers, fmt.Sprint("m", caller[3]))
		p.mu.Unlock()
		mux.ServeHTTP(w, request)
	})}
	l, err := r.outside.Listen(r.Context(), "tcp", providerAddr)
	ok(r.T, err)
	go server.Serve(l)
	r.Cleanup(func() { server.Close() })
	return p
}

// route sends the floating address to the machine with a number.
func (p *provider) route(machine int) {
	if err := p.internet.Route(netip.MustParseAddr(rentedAddr), p.hosts[machine-1]); err != nil {
		p.Error(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.moves = append(p.moves, time.Now())
}

// copyUnits writes examples into the folder /root/rented of m1.
func (p *provider) copyUnits(names ...string) {
	for _, name := range names {
		text := example(p.T, "units/rented/"+name)
		for _, api := range []*providertest.API{p.address, p.record} {
			text = api.FillIn(text, "http://"+providerAddr)
		}
		write(p.T, p.machines[0], "/root/rented/"+name, text)
	}
}

func (p *provider) resolve() string { return fmt.Sprint("203.0.113.", p.record.Holder()) }

// currentHolder returns the index of the machine that has the address.
func (p *provider) currentHolder() int { return p.address.Holder() - 1 }

// takeCallers returns the machines that have sent requests since the last call, without repetitions in a row.
func (p *provider) takeCallers() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.Compact(p.callers)
	p.callers = nil
	return all
}

// wantOnlyResets allows one kind of loss: the reset of a connection that was open when the address moved.
func (p *provider) wantOnlyResets(l *load, event string) {
	p.Helper()
	lost := l.take(event)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, req := range lost {
		wasOpen := slices.ContainsFunc(p.moves, func(move time.Time) bool {
			return req.sent.Before(move) && move.Before(req.sent.Add(req.took+routeDelay))
		})
		isReset := errors.Is(req.err, syscall.ECONNRESET) || errors.Is(req.err, syscall.EPIPE)
		if !wasOpen || !isReset {
			p.Errorf("%s: a loss at %s: %v", event, req.sent.Format(time.StampMilli), req.err)
		}
	}
}

// routeDelay is the time from the effect of a new route until the provider notes it.
const routeDelay = 500 * time.Millisecond

// gatherOn moves all units to a machine.
func (p *provider) gatherOn(name string) {
	others := slices.DeleteFunc([]string{"m1", "m2", "m3"}, func(other string) bool { return other == name })
	transcript(p.T, p.machines[0], fmt.Sprintf(`
$ fleetctl cordon %[1]s %[2]s && fleetctl drain %[1]s && fleetctl drain %[2]s && fleetctl uncordon %[1]s %[2]s
$ eventually strake status`, others[0], others[1]))
}

// awaitShop returns when the shop answers at the floating address and at that of the record.
func (p *provider) awaitShop(event string, since time.Time) {
	for way, resolve := range map[string]func() string{"floating address": func() string { return rentedAddr }, "record": p.resolve} {
		for client := p.shopClient(time.Second, resolve); post(client, byName) != nil; time.Sleep(100 * time.Millisecond) {
			if time.Since(since) > enough {
				p.Fatalf("%s: %s: %v", event, way, post(client, byName))
			}
		}
	}
	p.Logf("%s: the site answers after %.1f s", event, time.Since(since).Seconds())
}

func TestASiteSurvivesItsMachineWithTheAPIOfAProvider(t *testing.T) {
	t.Parallel()
	p := startProvider(openRentedShop(t))
	m := p.machines[0]
	p.copyUnits("floating-address.service", "claim-address.service", "dns-record.service")
	for _, m := range p.machines { // as behind 1:1 NAT, until the next boot
		run(t, m, "ip address add 192.168.9.9/32 dev lo && ip route add 192.0.2.1 dev eth0 src 192.168.9.9")
	}
	transcript(t, m, `
$ ! strake https `+rentedAddr+`
--all-machines
docs/sites.md
$ for s in provider dns; do echo 'Authorization: Bearer sesame' | fleetctl secret set $s-header; done
$ fleetctl apply rented
$ eventually strake status`)
	p.awaitShop("start", time.Now())
	run(t, p.machines[p.currentHolder()], "ip address delete "+rentedAddr+"/32 dev lo")
	p.awaitShop("loss of the address", time.Now())

	// The worst case: the machine also has the site, and leads the store. The lease of its claim then starts again.
	leader := strings.TrimSpace(run(t, m, `etcdctl member list | sed -n 's/.*name=\(m.\).*isLeader=true/\1/p'`))
	first := int(leader[1] - '1')
	p.gatherOn(leader)
	crash := time.Now()
	p.powerOff(first)
	if p.awaitShop("power cut", crash); time.Since(crash) > 30*time.Second {
		t.Error("want at most 30 s")
	}
	p.powerOn(first)
	transcript(t, p.machines[first], "\n$ eventually strake status")

	// A drain moves both. The old machine serves meanwhile.
	l := p.startRequests(p.shopClient(10*time.Second, func() string { return rentedAddr }), byName)
	p.takeCallers()
	p.gatherOn(leader)
	if got := p.takeCallers(); len(got) == 0 || got[len(got)-1] != leader || p.resolve() != p.hosts[first].Addr().String() {
		t.Errorf("after the drain of the others: got requests from %v and the record %s, want %s", got, p.resolve(), leader)
	}
	p.wantOnlyResets(l, "drain")

	// This machine reaches the provider and the clients, but no other machine.
	run(t, p.machines[first], `nft 'table inet lab { chain in { type filter hook input priority 0; iifname eth0 ip saddr 203.0.113.0/24 drop; }; }'`)
	time.Sleep(time.Minute) // the lease, and then time for a wrong request
	run(t, p.machines[first], "! systemctl is-active claim-address dns-record")
	got := p.takeCallers()
	taken := slices.IndexFunc(got, func(name string) bool { return name != leader })
	if taken < 0 || slices.Contains(got[taken:], leader) {
		t.Errorf("%s is cut off: got requests from %v, want the last ones only from others", leader, got)
	}
	p.awaitShop("cut", time.Now())
	l.take("cut")
	run(t, p.machines[first], "nft delete table inet lab")
	transcript(t, p.machines[first], "\n$ eventually strake status")
	if got := p.takeCallers(); slices.Contains(got, leader) {
		t.Errorf("%s is back: got requests from %v, want none of it", leader, got)
	}
	p.wantOnlyResets(l, "return")

	// The holder has the store, but no tunnel to the site.
	run(t, m, "echo Require=hostname="+leader+" >>/root/shop/web.service && fleetctl apply /root/shop")
	holder, broken := p.currentHolder(), time.Now()
	run(t, p.machines[holder], `nft 'table inet lab { chain in { type filter hook input priority 0; ip saddr `+p.hosts[first].Addr().String()+` udp dport 51820 drop; }; }'`)
	for p.currentHolder() == holder && time.Since(broken) < enough {
		time.Sleep(100 * time.Millisecond)
	}
	took := time.Since(broken)
	if t.Logf("the address leaves a machine that cannot serve after %.1f s", took.Seconds()); took > 35*time.Second {
		t.Error("want at most 35 s")
	}
	p.awaitShop("broken tunnel", broken)
}
