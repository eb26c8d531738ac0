//go:build linux

// Package floating keeps IPv4 and IPv6 addresses on one machine of an Ethernet segment, and moves
// them when that machine fails. It needs no store and no quorum. Each machine runs a [Keeper]:
//
//	keeper := floating.New(floating.Config{})
//	fmt.Println(keeper.Set([]floating.Address{{Addr: netip.MustParseAddr("192.0.2.10")}}))
//
// [Keeper.Run] then takes part in the choice of a holder for each address.
// The holder broadcasts a beacon with the EtherType 0x88B5 ten times a second. If it stops, the candidates
// probe the address with ARP or NDP, and the kernel of the holder answers. So a restart of the program
// moves nothing. After a second of silence the best candidate takes the address. A holder keeps it
// when a better candidate appears.
//
// A Keeper sends at most 12 ARP packets a second, because some switches shut a port at more than 15.
// So a takeover of more than five IPv4 addresses takes longer. On a segment that drops the beacons,
// the kernel of a holder answers the probes of all candidates, and may exceed that rate.
//
// The address has a lifetime of 10 seconds in the kernel, which the Keeper renews. So a machine loses
// the address if its program is frozen or has ended.
//
// A machine that has a default gateway on the link and at least one peer holds nothing while none
// of them answers. A machine without a gateway cannot tell whether it is cut off or the last one
// alive, and holds the address.
//
// A floating address is no lock: a split segment can have a holder on each side. One of them gives
// way within about a second after the split ends. ARP and NDP have no authentication. A holder also
// gives way to a stranger, which is any other device that answers for the address.
//
// The program needs CAP_NET_ADMIN and CAP_NET_RAW. The network must let a machine answer for an
// additional address, which most clouds do not.
package floating

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/wait"
)

// Keeper holds floating addresses on this machine. All methods are safe for concurrent use. Only one
// Keeper in a network namespace may list an address.
//
// The goroutine that calls Run owns the elections, and opens all sockets:
//
//	Set ------------- updated --.
//	Take, Release -- requests --+--> Run --> status --> Status, Changes
//	netlink, timer -------------'
type Keeper struct {
	logger   *slog.Logger
	running  atomic.Bool
	requests chan request
	updated  chan struct{} // capacity 1
	changes  chan struct{} // capacity 1

	mu     sync.Mutex
	listed []Address // guarded by mu; sorted; replaced, never changed
	status []Status  // likewise
}

// Config configures a Keeper.
type Config struct {
	// Logger receives a line for each change of a holder or a problem. The default discards them.
	Logger *slog.Logger
}

// Address is a floating address and the role of this machine for it.
type Address struct {
	// Addr must be in a subnet of the machine, see [Subnets].
	Addr netip.Addr
	// Rank is the place of this machine among the candidates, from 0, the best, to 1000. The machine
	// takes the address after 10 + 3*Rank tenths of a second of silence.
	Rank int
	// Standby means that the machine gets the address only by Take. It sends no probes unless it
	// holds the address, and keeps a held address until Release.
	Standby bool
	// Peers are the permanent addresses of the other machines that may hold Addr. They tell these
	// machines from strangers, and their answers prove that the network works. They should be on
	// the same segment as Addr, and may be of the other IP version. Addresses of this machine are
	// ignored.
	Peers []netip.Addr
}

const maxRank = 1000

// Status is the state of an address on this machine.
type Status struct {
	Addr netip.Addr
	// Held is true if this machine holds the address.
	Held bool
	// Holder is the peer that answers for the address. It is zero if Held is true, and on a
	// machine in standby.
	Holder netip.Addr
	// Stranger is a device that answers for the address and is no peer, or nil.
	Stranger net.HardwareAddr
	// Interface is the link in the subnet of the address, or empty.
	Interface string
	// Problem tells an administrator why the machine cannot hold the address, or is empty.
	Problem string
}

// request is a call of Take or Release.
type request struct {
	addr   netip.Addr
	take   bool
	result chan error // capacity 1
}

// New returns a Keeper without addresses. It does no I/O.
func New(c Config) *Keeper {
	return &Keeper{
		logger:   cmp.Or(c.Logger, slog.New(slog.DiscardHandler)),
		requests: make(chan request),
		updated:  make(chan struct{}, 1),
		changes:  make(chan struct{}, 1),
	}
}

// Set replaces the list of addresses. It does not wait for Run, which gives up the addresses that are
// no longer listed. If an element is invalid, Set returns an error and changes nothing.
func (k *Keeper) Set(addresses []Address) error {
	var listed []Address
	for _, a := range addresses {
		a.Addr = a.Addr.Unmap()
		switch {
		case !a.Addr.IsGlobalUnicast() || a.Addr.Zone() != "":
			return fmt.Errorf("floating: address %s: not a global or private unicast address", a.Addr)
		case a.Rank < 0 || a.Rank > maxRank:
			return fmt.Errorf("floating: address %s: rank %d is not between 0 and %d", a.Addr, a.Rank, maxRank)
		case slices.ContainsFunc(listed, func(b Address) bool { return b.Addr == a.Addr }):
			return fmt.Errorf("floating: address %s: listed twice", a.Addr)
		}
		var peers []netip.Addr
		for _, peer := range a.Peers {
			if !peer.IsGlobalUnicast() && !peer.IsLinkLocalUnicast() {
				return fmt.Errorf("floating: address %s: peer %s is not a unicast address of a network", a.Addr, peer)
			}
			peers = append(peers, peer.Unmap().WithZone(""))
		}
		slices.SortFunc(peers, netip.Addr.Compare)
		a.Peers = slices.Compact(peers)
		listed = append(listed, a)
	}
	slices.SortFunc(listed, func(a, b Address) int { return a.Addr.Compare(b.Addr) })
	k.mu.Lock()
	defer k.mu.Unlock()
	k.listed = listed
	wait.Notify(k.updated)
	return nil
}

// Take adds a listed address to this machine and announces it, although another machine holds it.
// The old holder does not defend the address. It should call Release next, and otherwise gives the
// address up within about a second.
//
// Take waits for Run, and up to a second for the limit on ARP. It fails if the address has a problem, see [Status]. A retry is safe.
func (k *Keeper) Take(ctx context.Context, addr netip.Addr) error {
	if err := k.call(ctx, addr, true); err != nil {
		return fmt.Errorf("floating: take %s: %w", addr, err)
	}
	return nil
}

// Release deletes an address from this machine, if it holds it. Unless the machine is in standby, it
// takes the address again if no other machine does.
//
// Release waits for Run. A retry is safe.
func (k *Keeper) Release(ctx context.Context, addr netip.Addr) error {
	if err := k.call(ctx, addr, false); err != nil {
		return fmt.Errorf("floating: release %s: %w", addr, err)
	}
	return nil
}

func (k *Keeper) call(ctx context.Context, addr netip.Addr, take bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r := request{addr.Unmap(), take, make(chan error, 1)}
	select {
	case k.requests <- r:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-r.result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Status returns the state of the addresses that Run works on, sorted by address.
func (k *Keeper) Status() []Status {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := slices.Clone(k.status)
	for i := range all {
		all[i].Stranger = slices.Clone(all[i].Stranger)
	}
	return all
}

// Changes returns a channel that receives a value after the result of Status has changed. Several
// changes may cause one value. The channel is for one reader, and is never closed.
func (k *Keeper) Changes() <-chan struct{} { return k.changes }

// Run keeps the addresses until ctx ends, and then returns nil. It retries after errors, and reports
// them in [Status]. It fails only if the Keeper is already running.
//
// Held addresses stay in the kernel for 8 to 10 seconds after Run returns. A Keeper that lists them
// within this time continues them, also in a new process.
//
// Without addresses, Run has no socket and no timer. In standby it only watches the interfaces.
func (k *Keeper) Run(ctx context.Context) error {
	if !k.running.CompareAndSwap(false, true) {
		return errors.New("floating: the keeper is already running")
	}
	defer k.running.Store(false)
	l := &loop{logger: k.logger, start: time.Now()}
	defer l.close()
	var (
		timer <-chan time.Time // nil while no round is planned
		next  time.Duration    // when the timer fires
		due   bool
		call  request
	)
	for {
		k.mu.Lock()
		listed := k.listed
		k.mu.Unlock()
		l.update(listed)
		var result error
		waits := call.take && call.addr.Is4() && !l.budget.allows(l.now(), urgent) // for its announcement
		if call.result != nil && !waits {
			result = l.serve(call)
		}
		if due {
			l.round()
		}
		k.publish(l.status())
		var requests <-chan request // nil while a call waits
		if !waits {
			if call.result != nil {
				call.result <- result
			}
			call, requests = request{}, k.requests
		}

		busy := l.err != nil || waits
		if slices.ContainsFunc(l.entries, (*entry).active) {
			busy = true
		} else {
			l.disconnect()
		}
		if timer == nil && busy {
			// Small delays do not add up. But after a stall, a probe still has time for its answer.
			next = max(next+interval, l.now()+interval/2)
			timer = time.After(next - l.now())
		}
		var changed <-chan struct{}
		if timer == nil && l.watcher != nil {
			changed = l.watcher.Changed()
		}
		due = false
		select {
		case <-ctx.Done():
			return nil
		case <-k.updated:
		case <-changed:
			l.stale = true
		case call = <-requests:
		case <-timer:
			timer, due = nil, true
		}
	}
}

func (k *Keeper) publish(status []Status) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !reflect.DeepEqual(k.status, status) {
		k.status = status
		wait.Notify(k.changes)
	}
}

// loop is the state of one call of Run.
type loop struct {
	logger  *slog.Logger
	start   time.Time
	entries []*entry        // sorted by address
	watcher *kernel.Watcher // nil without entries
	wire    *wire           // nil while no election is active
	host    *host           // nil until it was read
	stale   bool            // host must be read again
	err     error           // stops all rounds until the next update
	budget  budget
}

// entry is a listed address.
type entry struct {
	addr     netip.Addr
	link     *link     // nil if the machine cannot hold the address
	election *election // nil if link is nil
	unfit    error     // why link is nil
	sendErr  error     // of the last round
	placeErr error     // of the last change in the kernel
	logged   Status
}

func (e *entry) held() bool   { return e.election != nil && e.election.held }
func (e *entry) active() bool { return e.election != nil && e.election.active() }

func (l *loop) now() time.Duration { return time.Since(l.start) }

// update adapts the entries to the listed addresses and to the configuration of the machine.
func (l *loop) update(listed []Address) {
	old := l.entries
	l.entries = nil
	for _, a := range listed {
		e := &entry{addr: a.Addr}
		if i := slices.IndexFunc(old, func(e *entry) bool { return e.addr == a.Addr }); i >= 0 {
			e = old[i]
			old = slices.Delete(old, i, i+1)
		}
		l.entries = append(l.entries, e)
	}
	for _, e := range old {
		if e.held() {
			l.logger.Info("floating address released", "address", e.addr, "reason", "no longer listed")
			if err := l.host.place(e.addr, nil, false); err != nil {
				l.logger.Warn("floating address stays until it expires", "address", e.addr, "error", err)
			}
		}
	}
	if len(listed) == 0 {
		l.close()
		return
	}
	if l.err = l.refresh(); l.err != nil {
		return
	}
	for i, e := range l.entries {
		l.configure(e, listed[i])
	}
	if slices.ContainsFunc(l.entries, (*entry).active) {
		l.err = l.connect()
	}
}

// refresh reads the configuration of the machine if it has changed.
func (l *loop) refresh() error {
	if l.watcher == nil {
		const groups = unix.RTMGRP_LINK | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_IFADDR | unix.RTMGRP_IPV6_ROUTE
		watcher := kernel.NewWatcher()
		if err := watcher.Subscribe(unix.NETLINK_ROUTE, groups, func(uint16, []byte) bool { return true }); err != nil {
			watcher.Close()
			return err
		}
		l.watcher, l.stale = watcher, true
	}
	select {
	case <-l.watcher.Changed():
		l.stale = true
	default:
	}
	if l.stale {
		h, err := readHost()
		if err != nil {
			return err
		}
		l.host, l.stale = h, false
	}
	return nil
}

func (l *loop) connect() (err error) {
	if l.wire == nil {
		l.wire, err = openWire()
	}
	return err
}

// configure chooses the link of an entry. A new link begins a new election.
func (l *loop) configure(e *entry, a Address) {
	previous := e.link
	if e.link, e.unfit = l.host.linkFor(a.Addr); e.unfit == nil && slices.Contains(a.Peers, a.Addr) {
		e.link, e.unfit = nil, errors.New("the address is a permanent address of another machine")
	}
	if e.link == nil {
		e.election, e.sendErr = nil, nil
		l.apply(e, actions{})
		return
	}
	if previous == nil || previous.index != e.link.index {
		e.election = &election{budget: &l.budget}
		if l.host.holds(e.link, e.addr) {
			e.election.resume(l.now())
		}
	}
	a.Peers = slices.DeleteFunc(slices.Clone(a.Peers), l.host.isPermanent)
	e.election.Address, e.election.mac, e.election.gateway = a, e.link.mac, e.link.gateway4
	if a.Addr.Is6() {
		e.election.gateway = e.link.gateway6
	}
	if !e.active() {
		e.election.forget()
	}
}

// receive passes the queued claims of other machines to the elections.
func (l *loop) receive() error {
	return l.wire.receive(func(link int, c claim) {
		// Linux also answers on a second interface in the same segment.
		if slices.Contains(l.host.macs, c.mac) {
			return
		}
		for _, e := range l.entries {
			if e.active() && e.link.index == link {
				e.election.hear(c)
			}
		}
	})
}

func (l *loop) round() {
	if l.err == nil && l.wire != nil {
		l.err = l.receive()
	}
	if l.err != nil {
		return
	}
	l.budget.reserved = 0
	for _, e := range l.entries {
		l.budget.reserved += e.election.reserve()
	}
	beacons := map[*link][]claim{}
	for _, i := range rand.Perm(len(l.entries)) { // no address is always last at the budget
		if e := l.entries[i]; e.election != nil {
			a := e.election.round(l.now(), l.host.holds(e.link, e.addr))
			l.apply(e, a)
			if a.beacon && e.placeErr == nil {
				beacons[e.link] = append(beacons[e.link], a.claims...)
			}
		}
	}
	for _, e := range l.entries {
		if claims, ok := beacons[e.link]; ok {
			delete(beacons, e.link)
			for range beaconCopies(claims) {
				e.sendErr = cmp.Or(e.sendErr, l.wire.sendBeacon(e.link, slices.Concat(e.link.own, claims)))
			}
		}
	}
}

func (l *loop) serve(r request) error {
	i := slices.IndexFunc(l.entries, func(e *entry) bool { return e.addr == r.addr })
	switch {
	case i < 0 && r.take:
		return errors.New("the address is not listed")
	case i < 0:
		return nil
	}
	e := l.entries[i]
	if !r.take {
		if e.held() {
			e.election.release("planned release")
		}
		if l.host == nil {
			return l.err
		}
		e.placeErr = l.host.place(e.addr, nil, false)
		return e.placeErr
	}
	if err := cmp.Or(l.err, e.obstacle()); err != nil {
		return err
	}
	if err := l.connect(); err != nil {
		return err
	}
	// Older announcements must not count against the handover.
	if err := l.receive(); err != nil {
		return err
	}
	l.apply(e, e.election.take(l.now()))
	return cmp.Or(e.placeErr, e.sendErr)
}

// apply carries out the actions of an election, and deletes the address where it is not held.
func (l *loop) apply(e *entry, a actions) {
	var keep *link
	if e.held() {
		keep = e.link
	}
	surplus := slices.ContainsFunc(l.host.addrs, func(a hostAddr) bool {
		return a.floating && a.prefix.Addr() == e.addr && (keep == nil || a.link != keep.index)
	})
	if a.write || surplus {
		e.placeErr = l.host.place(e.addr, keep, a.write)
		if e.placeErr != nil && keep != nil && !l.host.holds(keep, e.addr) {
			e.election.release(e.placeErr.Error())
			return
		}
	}
	e.sendErr = nil
	if a.announce {
		e.sendErr = l.wire.announce(e.link, e.addr)
	}
	for _, q := range a.queries {
		e.sendErr = cmp.Or(e.sendErr, l.wire.ask(e.link, q))
	}
	if e.sendErr != nil {
		e.election.silent, e.election.probes = 0, 0 // a probe that was not sent proves nothing
	}
}

// obstacle returns the reason why the machine must not take the address, or nil.
func (e *entry) obstacle() error {
	if e.election == nil {
		return e.unfit
	}
	if _, stranger := e.election.others(); stranger != (mac{}) {
		return fmt.Errorf("the address is in use by the device with MAC address %s", net.HardwareAddr(stranger[:]))
	}
	if e.election.isolated() {
		return fmt.Errorf("this machine reaches neither its gateway %s nor a peer on %s", e.election.gateway, e.link.name)
	}
	return nil
}

// status returns the state of all entries, and logs the changes.
func (l *loop) status() []Status {
	var all []Status
	for _, e := range l.entries {
		s := Status{Addr: e.addr, Held: e.held()}
		reason := "the interface or its addresses have changed"
		if e.election != nil {
			holder, stranger := e.election.others()
			if !s.Held {
				s.Holder = holder
			}
			if stranger != (mac{}) {
				s.Stranger = stranger[:]
			}
			s.Interface, reason = e.link.name, cmp.Or(e.election.reason, reason)
		}
		if s.Holder.IsValid() {
			e.placeErr = nil // the machine has no reason to try again
		}
		if err := cmp.Or(l.err, e.obstacle(), e.placeErr, e.sendErr); err != nil {
			s.Problem = err.Error()
		}
		if s.Held && !e.logged.Held {
			l.logger.Info("floating address taken", "address", e.addr, "interface", s.Interface, "reason", reason)
		} else if !s.Held && e.logged.Held {
			l.logger.Info("floating address released", "address", e.addr, "reason", reason)
		}
		if s.Problem != "" && s.Problem != e.logged.Problem {
			l.logger.Warn("floating address failed", "address", e.addr, "error", s.Problem)
		}
		e.logged = s
		all = append(all, s)
	}
	return all
}

func (l *loop) disconnect() {
	if l.wire != nil {
		if err := l.wire.close(); err != nil {
			l.logger.Warn("failed to close packet sockets", "error", err)
		}
		l.wire = nil
	}
}

func (l *loop) close() {
	l.disconnect()
	if l.watcher != nil {
		l.watcher.Close()
	}
	l.watcher, l.err = nil, nil
}
