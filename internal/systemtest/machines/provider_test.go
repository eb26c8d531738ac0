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
)

const (
	providerAddr = "198.51.100.1:8080"
	rentedAddr   = "203.0.113.100"
)

// provider is the API of a hoster, with one floating address and one DNS record.
type provider struct {
	*rented
	mu     sync.Mutex
	claims []string // the names of the machines, in the order of their requests; guarded by mu
	holder int      // index of the machine that has the address; guarded by mu
	record string   // guarded by mu

	moves []time.Time // of the address; guarded by mu
}

func startProvider(r *rented) *provider {
	p := &provider{rented: r}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /floating-ips/"+rentedAddr+"/assign", func(w http.ResponseWriter, request *http.Request) {
		name := request.FormValue("server")
		i := slices.Index([]string{"m1", "m2", "m3"}, name)
		if i < 0 || r.internet.Route(netip.MustParseAddr(rentedAddr), r.hosts[i]) != nil {
			http.Error(w, "no such server", http.StatusNotFound)
			return
		}
		p.claims = append(p.claims, name)
		if p.holder != i {
			p.moves = append(p.moves, time.Now())
		}
		p.holder = i
	})
	mux.HandleFunc("PUT /records/"+shopName, func(_ http.ResponseWriter, request *http.Request) {
		p.record = request.FormValue("value")
		p.claims = append(p.claims, "m"+strings.TrimPrefix(p.record, "203.0.113."))
	})
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if request.Header.Get("Authorization") != "Bearer sesame" {
			http.Error(w, "wrong token", http.StatusUnauthorized)
			return
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		mux.ServeHTTP(w, request)
	})}
	l, err := r.outside.Listen(r.Context(), "tcp", providerAddr)
	ok(r.T, err)
	go server.Serve(l)
	r.Cleanup(func() { server.Close() })
	return p
}

func (p *provider) resolve() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.record
}

func (p *provider) currentHolder() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.holder
}

// takeClaims returns the machines that have sent requests since the last call, without repetitions in a row.
func (p *provider) takeClaims() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.Compact(p.claims)
	p.claims = nil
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
	for _, name := range []string{"floating-address.service", "claim-address.service", "dns-record.service"} {
		text := example(t, "units/rented/"+name)
		write(t, m, "/root/rented/"+name, strings.ReplaceAll(text, "https://api.provider.example", "http://"+providerAddr))
	}
	for _, m := range p.machines { // as behind 1:1 NAT, until the next boot
		run(t, m, "ip address add 192.168.9.9/32 dev lo && ip route add 192.0.2.1 dev eth0 src 192.168.9.9")
	}
	transcript(t, m, `
$ ! strake https `+rentedAddr+`
--all-machines
docs/rented.md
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
	p.takeClaims()
	p.gatherOn(leader)
	if got := p.takeClaims(); len(got) == 0 || got[len(got)-1] != leader || p.resolve() != p.hosts[first].Addr().String() {
		t.Errorf("after the drain of the others: got the claims %v and the record %s, want %s", got, p.resolve(), leader)
	}
	p.wantOnlyResets(l, "drain")

	// This machine reaches the provider and the clients, but no other machine.
	run(t, p.machines[first], `nft 'table inet lab { chain in { type filter hook input priority 0; iifname eth0 ip saddr 203.0.113.0/24 drop; }; }'`)
	time.Sleep(time.Minute) // the lease, and then more than the time between two claims
	got := p.takeClaims()
	taken := slices.IndexFunc(got, func(name string) bool { return name != leader })
	if taken < 0 || slices.Contains(got[taken:], leader) {
		t.Errorf("%s is cut off: got the claims %v, want the last ones only from others", leader, got)
	}
	p.awaitShop("cut", time.Now())
	l.take("cut")
	run(t, p.machines[first], "nft delete table inet lab")
	transcript(t, p.machines[first], "\n$ eventually strake status")
	if got := p.takeClaims(); slices.Contains(got, leader) {
		t.Errorf("%s is back: got the claims %v, want none of it", leader, got)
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
