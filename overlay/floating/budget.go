//go:build linux

package floating

import (
	"slices"
	"time"
)

// budget limits the ARP packets of all elections of a machine. A switch with dynamic ARP
// inspection shuts a port that sends more than 15 in a second.
type budget struct {
	sent     []expense // in the last window
	reserved int       // for takeovers; before each round, the caller sets the sum of election.reserve
}

type expense struct {
	query // an announcement counts as a query to the own MAC address
	at    time.Duration
	class class
}

type class int

const (
	routine class = iota // can wait, and leaves room for a takeover
	urgent               // leaves room for witnesses
	witness
)

const (
	routineLimit, urgentLimit, totalLimit = 6, 10, 12
	window                                = time.Second + interval
)

func (b *budget) allows(now time.Duration, c class) bool {
	b.sent = slices.DeleteFunc(b.sent, func(x expense) bool { return now-x.at >= window })
	left := urgentLimit
	for _, x := range b.sent {
		if x.class != witness {
			left--
		}
	}
	if c == routine {
		return len(b.sent) < routineLimit && left > b.reserved
	}
	return len(b.sent) < totalLimit && (left > 0 || c == witness)
}

// spend reports whether a packet may be sent, and then counts it. NDP is free.
func (b *budget) spend(now time.Duration, q query, c class) bool {
	ok := q.addr.Is6() || b.allows(now, c)
	if ok && q.addr.Is4() {
		b.sent = append(b.sent, expense{q, now, c})
	}
	return ok
}

// has reports whether another election has sent a query in this round. All elections hear the answer.
func (b *budget) has(now time.Duration, q query) bool {
	return slices.ContainsFunc(b.sent, func(x expense) bool { return x.query == q && now-x.at < interval/2 })
}
