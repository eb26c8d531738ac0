package dns

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// Answers has the addresses that clients may have in their caches. The zero value is ready.
type Answers struct {
	mu      sync.Mutex
	expires map[netip.Addr]time.Time
	swept   time.Time
}

// Cached returns these addresses.
func (a *Answers) Cached() []netip.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sweep()
	return slices.SortedFunc(maps.Keys(a.expires), netip.Addr.Compare)
}

func (a *Answers) sweep() {
	a.swept = time.Now()
	maps.DeleteFunc(a.expires, func(_ netip.Addr, expiry time.Time) bool { return a.swept.After(expiry) })
}

// note adds the addresses of some records. A nil receiver notes nothing.
func (a *Answers) note(records []dns.RR) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.expires == nil {
		a.expires = map[netip.Addr]time.Time{}
	}
	if time.Since(a.swept) > time.Minute {
		a.sweep()
	}
	for _, r := range records {
		var ip []byte
		switch r := r.(type) {
		case *dns.A:
			ip = r.A
		case *dns.AAAA:
			ip = r.AAAA
		}
		if addr, isAddress := netip.AddrFromSlice(ip); isAddress {
			a.expires[addr.Unmap()] = time.Now().Add(ttl * time.Second)
		}
	}
}
