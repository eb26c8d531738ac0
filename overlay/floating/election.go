//go:build linux

package floating

import (
	"bytes"
	"math"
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
	takeoverAfter = 10 // silent rounds before the best candidate takes the address
	roundsPerRank = 3
	probeRounds   = 5  // the last of these rounds, in which the candidate probes
	checkAfter    = 20 // rounds between the probes of a holder without rivals
	greetEvery    = 3  // rounds between the beacons of a candidate that hears the holder
	askAfter      = 5  // rounds without contact before the machine asks a witness
	doubtAfter    = 8  // rounds without contact before doubt begins; less than takeoverAfter
	isolatedAfter = 30 // rounds without contact before a holder gives up
	doubtRounds   = 10 // rounds of contact that end the doubt
	strangerAfter = 5  // rounds in which a rival stays unknown after the queries for all peers
)

const (
	burst         = 4 // copies of an NDP probe
	announcements = 3
	maxRivals     = 16 // bounds the memory and the queries during a flood
)

// election decides whether this machine holds one address on one link. It does no I/O and reads no
// clock. The caller passes all received claims to hear, and then calls round.
//
//  1. The holder claims the address in a beacon in each round. A beacon is not ARP, so switches do
//     not limit it. It also names the permanent addresses of its sender. Candidates send it less often.
//  2. A candidate that hears no claim probes the address. The kernel of a holder answers, also while
//     its program restarts. The candidate repeats the answer in its beacon, so that worse candidates
//     need not probe. After enough silence it takes the address, and announces it.
//  3. Each MAC address that claims the address is a rival. The machine asks an unknown one for the
//     addresses of the peers. A rival that has none of them is a stranger, and the holder gives way to it.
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
	budget  *budget    // shared by all elections

	held     bool
	reason   string        // why held last changed
	last     time.Duration // time of the last round
	renewed  time.Duration // time of the last write to the kernel
	announce int           // announcements left to send
	handover bool          // the announcements belong to a planned handover
	owed     int           // announcements that so far were only in beacons
	class    class         // of the next one; urgent if clients may send to another machine
	silent   int           // rounds without a claim
	probes   int           // sent in these rounds
	rounds   int
	rivals   []*rival
	macs     map[netip.Addr]mac // of the peers

	lonely  int        // rounds since the last claim of a witness or a rival
	asked   int        // witnesses asked in these rounds
	doubt   int        // rounds until the doubt ends
	witness netip.Addr // the witness that answered last
}

type mac [6]byte

// rival is another network interface that claims the address.
type rival struct {
	mac       mac
	peer      netip.Addr // zero until the rival answers for the address of a peer
	quiet     int        // rounds since its last claim
	absent    int        // rounds since its last claim of any address
	age       int        // rounds since its first claim
	queries   int        // for the addresses of peers
	relay     bool       // it has answered a probe since the last round
	answers   int        // rounds as a peer or after enough queries, since this machine last took the address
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
	beacon    bool // received in a beacon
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
	beacon   bool    // send a beacon, even without claims
	claims   []claim // for the beacon
}

// beaconCopies returns how often the caller sends a beacon. With 30% loss, ten single beacons and five
// probes in a row would fail about once a week.
func beaconCopies(claims []claim) int { return min(1+len(claims), 2) }

// resume continues an address that an earlier process has left in the kernel.
func (e *election) resume(now time.Duration) {
	e.held, e.reason = true, "found on the interface"
	e.last, e.renewed, e.doubt = now, now-renewal, doubtRounds
	e.countAnswers(now)
}

// countAnswers charges the budget for the probes that the kernel has answered without the process.
func (e *election) countAnswers(now time.Duration) {
	for range urgentLimit / 2 { // two addresses use it up
		e.budget.spend(now, query{addr: e.Addr, to: e.mac}, urgent)
	}
}

// take begins a planned handover to this machine.
func (e *election) take(now time.Duration) actions {
	e.acquire(now, "planned handover")
	e.handover, e.doubt, e.owed = true, 0, 1
	return actions{write: true, announce: e.tellsClients(now)}
}

func (e *election) acquire(now time.Duration, reason string) {
	e.held, e.reason = true, reason
	e.last, e.renewed, e.announce = now, now, announcements
	e.silent, e.probes, e.class = 0, 0, urgent
	for _, r := range e.rivals {
		*r = rival{mac: r.mac, peer: r.peer, quiet: r.quiet}
	}
}

func (e *election) release(reason string) {
	e.held, e.reason = false, reason
	e.silent, e.probes, e.announce, e.owed, e.handover = 0, 0, 0, 0, false
}

// active reports whether the election needs rounds.
func (e *election) active() bool { return e.held || !e.Standby }

// forget drops the observations, which become outdated while the election is not active.
func (e *election) forget() { e.rivals, e.silent, e.probes, e.lonely = nil, 0, 0, 0 }

// hear records a claim from another machine on the link.
func (e *election) hear(c claim) {
	i := slices.IndexFunc(e.rivals, func(r *rival) bool { return r.mac == c.mac })
	if i >= 0 {
		e.rivals[i].absent = 0
	}
	switch {
	case c.addr == e.Addr:
		e.silent, e.probes, e.lonely = 0, 0, 0
		if i < 0 {
			if i = len(e.rivals); i == maxRivals {
				return
			}
			e.rivals = append(e.rivals, &rival{mac: c.mac})
			if !e.handover {
				e.class = urgent
			}
		}
		r := e.rivals[i]
		r.quiet, r.announces, r.relay = 0, r.announces || c.announced, r.relay || !c.beacon && !c.announced
	case slices.Contains(e.Peers, c.addr) || c.addr == e.gateway:
		e.lonely = 0
		if !c.beacon {
			e.witness = c.addr
		}
		if e.macs == nil {
			e.macs = map[netip.Addr]mac{}
		}
		e.macs[c.addr] = c.mac
		if i >= 0 && slices.Contains(e.Peers, c.addr) {
			e.rivals[i].peer = c.addr
		}
	}
}

// round advances the election. present tells whether the kernel has the address.
func (e *election) round(now time.Duration, present bool) actions {
	var a actions
	stalled := now-e.last > stall
	e.last = now
	e.countClaims()
	if stalled && e.held {
		e.countAnswers(now)
	}

	switch {
	case e.cutOff(doubtAfter) || stalled && e.held:
		e.doubt = doubtRounds
	case e.doubt > 0 && (!e.held || len(e.rivals) == 0):
		e.doubt--
	}

	switch {
	case !e.held && e.gateway.IsValid() && e.cutOff(doubtAfter):
		e.silent, e.probes = 0, 0
	case !e.held:
		if !e.Standby && e.silent >= e.patience() && e.probes >= e.probesNeeded() {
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
		announced := e.announces()
		a.announce = e.tellsClients(now)
		// A holder that hears nothing may be unable to receive. The probes of the candidates decide.
		if e.lonely < doubtAfter {
			// A rival must not give way before the clients know.
			a.claims = append(a.claims, claim{addr: e.Addr, mac: e.mac, announced: announced && e.class == routine && (e.handover || len(e.rivals) > 0)})
		}
	}
	if !e.active() {
		e.forget()
		return a
	}
	a.queries = e.queries(now)
	for _, r := range e.rivals {
		if r.relay {
			a.claims = append(a.claims, claim{addr: e.Addr, mac: r.mac})
		}
		r.quiet, r.absent, r.age, r.relay = r.quiet+1, r.absent+1, r.age+1, false
	}
	a.beacon = len(a.claims) > 0 || e.silent > 1 || e.rounds%greetEvery == 0
	e.silent, e.lonely, e.rounds = e.silent+1, e.lonely+1, e.rounds+1
	return a
}

// patience returns the silent rounds after which the machine counts the last claim as ended.
func (e *election) patience() int {
	if e.held {
		return takeoverAfter
	}
	return takeoverAfter + roundsPerRank*e.Rank
}

// probesNeeded returns the unanswered probes before a takeover. If the holder is silent for all its
// addresses, one for each must do, because the budget has no room for more.
func (e *election) probesNeeded() int {
	lives := func(r *rival) bool { return r.absent < min(r.quiet, takeoverAfter) }
	if e.held || len(e.rivals) > 0 && !slices.ContainsFunc(e.rivals, lives) {
		return 1
	}
	return probeRounds
}

// reserve returns the ARP packets that a takeover which may be near still needs: a probe and an announcement.
func (e *election) reserve() int {
	if e == nil || e.held || e.Addr.Is6() || e.silent < probeRounds {
		return 0
	}
	return 2 - min(e.probes, 1)
}

// countClaims adds the claims since the last round to the counters of the rivals.
func (e *election) countClaims() {
	// A candidate keeps the rival that it heard last.
	e.rivals = slices.DeleteFunc(e.rivals, func(r *rival) bool { return r.quiet >= takeoverAfter && (e.held || r.quiet > e.silent) })
	for _, r := range e.rivals {
		if i := slices.IndexFunc(e.Peers, func(peer netip.Addr) bool { return e.macs[peer] == r.mac }); i >= 0 {
			r.peer = e.Peers[i]
		}
		if r.peer.IsValid() && r.quiet == 0 || !r.peer.IsValid() && r.queries >= e.queriesNeeded() {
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

// queriesNeeded returns the unanswered queries before a rival can be a stranger: one for each peer,
// and more for few peers, because some may be lost.
func (e *election) queriesNeeded() int { return max(len(e.Peers), min(4*len(e.Peers), 12)) }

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
		// Clients may still send to a rival that has ended its beacons, or its answers.
		gone := r.answers > 0 && (r.quiet == 2 && r.peer.IsValid() || r.quiet == takeoverAfter-1)
		if defend || gone {
			if e.announce == 0 || gone || r.mutes > 0 {
				e.class = urgent
			}
			e.announce = announcements
		}
		muted = muted || r.mutes > 0
	}
	if e.announce == 0 {
		e.handover = false
	}
	if muted && !e.handover {
		e.owed = 0
		return false
	}
	if e.announce == 0 {
		return false
	}
	e.announce, e.owed = e.announce-1, min(e.owed+1, announcements)
	return true
}

// tellsClients reports whether the holder sends an announcement with ARP or NDP now.
func (e *election) tellsClients(now time.Duration) bool {
	if e.owed == 0 || !e.budget.spend(now, query{addr: e.Addr, to: e.mac}, e.class) {
		return false
	}
	e.owed, e.class = e.owed-1, routine
	return true
}

func (e *election) precedes(r *rival) bool { return bytes.Compare(e.mac[:], r.mac[:]) < 0 }

// queries returns the questions of one round that the budget allows.
func (e *election) queries(now time.Duration) (all []query) {
	// ask counts a query that is sent. The first ones have the class c.
	ask := func(q query, count *int, first int, c class) {
		if *count >= first {
			c = routine
		}
		if e.budget.has(now, q) {
			*count++
		} else if e.budget.spend(now, q, c) {
			all, *count = append(all, q), *count+1
		}
	}
	switch alone := e.held && len(e.rivals) == 0; {
	case alone && e.silent >= checkAfter*(e.probes+1):
		ask(query{addr: e.Addr}, &e.probes, 0, routine)
	case !alone && e.silent >= e.patience()-probeRounds:
		ask(query{addr: e.Addr}, &e.probes, e.probesNeeded(), urgent)
	}
	if e.Addr.Is6() {
		all = slices.Repeat(all, burst)
	}
	if witnesses := e.witnesses(); e.lonely >= askAfter && len(witnesses) >= 2 {
		// One witness is enough as long as it answers. So the traffic does not grow with the peers.
		i := max(slices.Index(witnesses, e.witness), 0)
		if e.asked%3 > 0 {
			i = (e.asked - e.asked/3 - 1) % len(witnesses)
		}
		ask(query{addr: witnesses[i]}, &e.asked, 2, witness)
	} else {
		e.asked = 0
	}
	for _, r := range e.rivals {
		// The beacon of a peer usually comes first. A stranger is asked again from time to time,
		// because the list of peers may be late.
		if len(e.Peers) > 0 && !r.peer.IsValid() && r.age >= 2 && r.answers%takeoverAfter == 0 {
			ask(query{addr: e.Peers[r.queries%len(e.Peers)], to: r.mac}, &r.queries, e.queriesNeeded(), urgent)
		}
	}
	return all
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
	quiet := math.MaxInt
	for _, r := range e.rivals {
		if r.isStranger() {
			stranger = r.mac
		} else if r.peer.IsValid() && r.quiet < quiet {
			holder, quiet = r.peer, r.quiet
		}
	}
	return holder, stranger
}
