//go:build linux

package floating

import (
	"bytes"
	"net/netip"
	"slices"
	"time"
)

const (
	interval = 100 * time.Millisecond // between rounds
	lifetime = 10 * time.Second       // of the address in the kernel
	renewal  = 2 * time.Second        // between renewals of the lifetime
	stall    = 700 * time.Millisecond // a pause between rounds in which a takeover may have happened
)

// These limits count rounds, not time. So a process that does not run observes no silence.
const (
	takeoverAfter = 10 // silent probes before the best candidate takes the address
	roundsPerRank = 3
	burstAfter    = 2  // silent probes before each probe becomes a burst
	askAfter      = 3  // rounds without contact before the machine asks a witness
	doubtAfter    = 8  // rounds without contact before doubt begins; less than takeoverAfter
	isolatedAfter = 30 // rounds without contact before a holder gives up
	doubtRounds   = 10 // rounds of contact that end the doubt
	strangerAfter = 20 // answers from a MAC address that no peer has
)

const (
	// With 30% loss in each direction, ten single probes in a row fail every three minutes.
	// With bursts it takes decades.
	burst         = 4
	announcements = 3
	maxRivals     = 16 // bounds the memory and the queries during a flood
)

// election decides whether this machine holds one address on one link. It does no I/O and reads no
// clock. The caller passes all received claims to hear, and then calls round.
//
//  1. Candidates and the holder probe the address in each round. The kernel of a holder answers.
//  2. A candidate takes the address after enough silent probes, and announces it.
//  3. Each MAC address that answers is a rival. The machine asks it for the addresses of the
//     peers. A rival that has none of them is a stranger, and the holder gives way to it.
//  4. A machine that hears nothing asks its witnesses: the gateway and the peers. If at least two
//     exist and none answers, the machine is in doubt, because it is probably cut off. With a
//     gateway it then takes nothing, and soon gives the address up. Without a gateway it goes on:
//     it may be the last machine alive.
//  5. Of two holders, the one with the better claim announces first: a planned handover, then a
//     machine without doubt, then the lesser MAC address. The other one gives way when it hears
//     the announcement.
//
// Step 5 does not simply let the greater MAC address give way. The clients may still send to that
// machine, and the process of the other one may be frozen and unable to redirect them.
type election struct {
	// The caller sets these fields, and may change them between rounds.
	Address
	mac     mac
	gateway netip.Addr // zero if the link has none

	held     bool
	reason   string        // why held last changed
	last     time.Duration // time of the last round
	renewed  time.Duration // time of the last write to the kernel
	announce int           // announcements left to send
	handover bool          // the announcements belong to a planned handover
	silent   int           // probes in a row without an answer
	rivals   []*rival

	lonely  int        // rounds since the last answer of a witness or a rival
	doubt   int        // rounds until the doubt ends
	witness netip.Addr // the witness that answered last
	cursor  int        // selects the next witness to ask
}

type mac [6]byte

// rival is another network interface that claims the address.
type rival struct {
	mac       mac
	peer      netip.Addr // zero until the rival answers for the address of a peer
	quiet     int        // rounds since its last claim
	answers   int        // rounds with a claim, since this machine last took the address
	announced int        // rounds with an announcement, likewise
	announces bool       // it has announced since the last round
	mutes     int        // rounds for which its last announcement suppresses ours
}

func (r *rival) isStranger() bool { return !r.peer.IsValid() && r.answers >= strangerAfter }

// claim is a received packet which says that an interface has an address.
type claim struct {
	addr      netip.Addr
	mac       mac
	announced bool // sent to all, not as an answer
}

// query asks which interface has an address.
type query struct {
	addr netip.Addr
	to   mac // zero asks the whole segment
}

// actions lists what the caller must do, in this order. The caller also deletes the address from
// the kernel if held is false.
type actions struct {
	write    bool // add the address to the kernel, or renew its lifetime
	announce bool
	queries  []query
}

// resume continues an address that an earlier process has left in the kernel.
func (e *election) resume(now time.Duration) {
	e.held, e.reason = true, "found on the interface"
	e.last, e.renewed, e.doubt = now, now-renewal, doubtRounds
}

// take begins a planned handover to this machine.
func (e *election) take(now time.Duration) actions {
	e.acquire(now, "planned handover")
	e.handover, e.doubt = true, 0
	return actions{write: true, announce: true}
}

func (e *election) acquire(now time.Duration, reason string) {
	e.held, e.reason = true, reason
	e.last, e.renewed, e.announce = now, now, announcements
	for _, r := range e.rivals {
		*r = rival{mac: r.mac, peer: r.peer, quiet: r.quiet}
	}
}

func (e *election) release(reason string) {
	e.held, e.reason = false, reason
	e.silent, e.announce, e.handover = 0, 0, false
}

// active reports whether the election needs rounds.
func (e *election) active() bool { return e.held || !e.Standby }

// forget drops the observations, which become outdated while the election is not active.
func (e *election) forget() { e.rivals, e.silent, e.lonely = nil, 0, 0 }

// hear records a claim from another machine on the link.
func (e *election) hear(c claim) {
	i := slices.IndexFunc(e.rivals, func(r *rival) bool { return r.mac == c.mac })
	switch {
	case c.addr == e.Addr:
		e.silent, e.lonely = 0, 0
		if i < 0 {
			if i = len(e.rivals); i == maxRivals {
				return
			}
			e.rivals = append(e.rivals, &rival{mac: c.mac})
		}
		r := e.rivals[i]
		r.quiet, r.announces = 0, r.announces || c.announced
	case slices.Contains(e.Peers, c.addr):
		e.lonely, e.witness = 0, c.addr
		if i >= 0 {
			e.rivals[i].peer = c.addr
		}
	case c.addr == e.gateway:
		e.lonely, e.witness = 0, c.addr
	}
}

// round advances the election. present tells whether the kernel has the address.
func (e *election) round(now time.Duration, present bool) actions {
	var a actions
	stalled := now-e.last > stall
	e.last = now
	e.countClaims()

	switch {
	case e.cutOff(doubtAfter) || stalled && e.held:
		e.doubt = doubtRounds
	case e.doubt > 0 && (!e.held || len(e.rivals) == 0):
		e.doubt--
	}

	switch {
	case !e.held && e.gateway.IsValid() && e.cutOff(doubtAfter):
		e.silent = 0
	case !e.held:
		if !e.Standby && e.silent >= takeoverAfter+roundsPerRank*e.Rank {
			e.rivals = nil
			e.acquire(now, "no other machine answers")
			a.write = true
		}
	case now-e.renewed >= lifetime || !present && stalled:
		e.release("the address expired or was deleted while the process did not run")
	case e.isolated():
		e.release("neither the gateway nor a peer answers")
	case slices.ContainsFunc(e.rivals, e.losesTo):
		e.release("another machine has the address")
	case !present || now-e.renewed >= renewal:
		a.write, e.renewed = true, now
		// The repeated announcement corrects clients that have missed the first ones.
		if e.doubt == 0 && len(e.rivals) == 0 {
			e.announce = max(e.announce, 1)
		}
	}

	if e.held {
		a.announce = e.announces()
	}
	if !e.active() {
		e.forget()
		return a
	}
	a.queries = e.queries()
	e.silent++
	e.lonely++
	for _, r := range e.rivals {
		r.quiet++
	}
	return a
}

// countClaims adds the claims since the last round to the counters of the rivals.
func (e *election) countClaims() {
	e.rivals = slices.DeleteFunc(e.rivals, func(r *rival) bool { return r.quiet >= takeoverAfter })
	for _, r := range e.rivals {
		if r.quiet == 0 {
			r.answers++
		}
		r.mutes = max(r.mutes-1, 0)
		if r.announces {
			// Two rounds, because the rounds of two machines drift against each other.
			r.announces, r.mutes = false, 2
			r.announced++
		}
	}
}

// losesTo reports whether the holder must give way to a rival.
func (e *election) losesTo(r *rival) bool {
	if r.quiet > 0 {
		return false
	}
	if !r.peer.IsValid() {
		// The limits differ, so that one holder remains of two that do not list each other.
		return r.answers >= strangerAfter && !e.precedes(r) || r.answers >= strangerAfter+takeoverAfter
	}
	// Announcements can cross. The better claim then tolerates more of them.
	tolerated := 0
	if e.precedes(r) && e.doubt == 0 {
		tolerated += 4
	}
	if e.handover {
		tolerated += 8
	}
	return r.mutes > 0 && r.announced > tolerated
}

// announces reports whether the holder announces the address in this round.
func (e *election) announces() bool {
	muted := false
	for _, r := range e.rivals {
		wait := 2 // the time to identify the rival
		if !e.precedes(r) {
			wait += 3
		}
		if e.doubt > 0 {
			wait += 6
		}
		defend := r.quiet == 0 && r.peer.IsValid() && (e.handover || r.answers >= wait)
		gone := r.quiet == 2 && r.answers > 0 // clients may still send to it
		if defend || gone {
			e.announce = announcements
		}
		muted = muted || r.mutes > 0
	}
	if e.announce == 0 {
		e.handover = false
		return false
	}
	if muted && !e.handover {
		return false
	}
	e.announce--
	return true
}

func (e *election) precedes(r *rival) bool { return bytes.Compare(e.mac[:], r.mac[:]) < 0 }

// queries returns the questions of one round.
func (e *election) queries() []query {
	var all []query
	if witnesses := e.witnesses(); e.lonely >= askAfter && len(witnesses) > 0 {
		// One witness is enough as long as it answers. So the traffic does not grow with the peers.
		if !slices.Contains(witnesses, e.witness) {
			e.witness = witnesses[0]
		}
		all = append(all, query{addr: e.witness})
		if e.lonely > askAfter {
			for range min(len(witnesses), burst) {
				e.cursor = (e.cursor + 1) % len(witnesses)
				all = append(all, query{addr: witnesses[e.cursor]})
			}
		}
	}
	for _, r := range e.rivals {
		// A stranger is asked again from time to time, because the list of peers may be late.
		if r.quiet == 0 && !r.peer.IsValid() && (!r.isStranger() || r.answers%strangerAfter == 0) {
			for _, peer := range e.Peers {
				all = append(all, query{addr: peer, to: r.mac})
			}
		}
	}
	probes := 1
	if e.held && len(e.rivals) > 0 || !e.held && e.silent >= burstAfter {
		probes = burst
	}
	return append(all, slices.Repeat([]query{{addr: e.Addr}}, probes)...)
}

func (e *election) witnesses() []netip.Addr {
	if !e.gateway.IsValid() || slices.Contains(e.Peers, e.gateway) {
		return e.Peers
	}
	return append([]netip.Addr{e.gateway}, e.Peers...)
}

// cutOff reports whether all witnesses have been silent for some rounds. The silence of a single
// witness proves nothing: it may be dead.
func (e *election) cutOff(rounds int) bool { return e.lonely >= rounds && len(e.witnesses()) >= 2 }

// isolated reports whether the machine must hold nothing.
func (e *election) isolated() bool { return e.gateway.IsValid() && e.cutOff(isolatedAfter) }

// others returns the peer that has answered last, and a stranger. Each is zero if there is none.
func (e *election) others() (holder netip.Addr, stranger mac) {
	quiet := takeoverAfter + 1
	for _, r := range e.rivals {
		if r.isStranger() {
			stranger = r.mac
		} else if r.peer.IsValid() && r.quiet < quiet {
			holder, quiet = r.peer, r.quiet
		}
	}
	return holder, stranger
}
