package traffic

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Cluster is the part of a recordstore.Cache that Holds reads.
type Cluster interface {
	Units() []record.Unit
	States(unit string) []record.UnitState
	Moves() []record.Move
}

const (
	// afterWork is the time for which a hold outlasts its rollout or move. No record tells when the old version
	// works again after a rollback.
	afterWork = time.Minute
	// failingFor is the time for which the units must fail to end a hold. The state of a unit whose file has just
	// been swapped can still tell of the other file.
	failingFor = 3 * time.Second
	// servableFor ends the hold of a site that has a healthy instance. Some of its pages may work, so its requests
	// must not wait until the proxy refuses them.
	servableFor = 45 * time.Second
)

// Holds decides for which sites a proxy holds the requests. It reads no clock, and its zero value is ready.
//
//  1. A hold begins when planned work takes the last healthy instance of a site, or of a unit behind it. A site or
//     a unit that was down gets none.
//  2. When all are back, the hold is unconfirmed: a web server is often up before the program behind it. The
//     caller asks the site, and calls Confirm.
//  3. A hold also ends if the work is over, and the units have failed or afterWork has passed.
//
// A machine without the store has outdated records, so they count as work that is over.
type Holds struct {
	sites map[unit.Frontend]site // nil before the first Update
}

// site is a site that has backends, or a hold.
type site struct {
	backends []netip.AddrPort // the last ones
	behind   []string         // see Targets
	hold
}

// hold is zero for a site that is not held.
type hold struct {
	since, until  time.Time
	hoped         time.Time // when the units were last on their way
	isUnconfirmed bool
	isReplaced    bool // it is for the instances of the site, and not for a unit behind them
}

func (h hold) isOn() bool { return !h.since.IsZero() }

// Targets is where the proxy of a machine sends the requests of a site.
type Targets struct {
	// Backends stay during a hold. A unit usually returns at the same address, and the proxy then needs no reload.
	Backends []netip.AddrPort
	// Behind has the units that the site depends on, if they work or the hold waits for them.
	Behind []string
	// HeldSince is zero without a hold.
	HeldSince time.Time
	// IsReplaced is true if the hold waits for the next instance of the site itself.
	IsReplaced bool
}

// Of returns the targets of a site, as of the last Update.
func (h *Holds) Of(f unit.Frontend) Targets {
	s := h.sites[f]
	return Targets{Backends: s.backends, Behind: s.behind, HeldSince: s.since, IsReplaced: s.isReplaced}
}

// IsHolding reports whether some site is held. The caller must then repeat Update, also if nothing changes.
func (h *Holds) IsHolding() bool {
	for _, s := range h.sites {
		if s.isOn() {
			return true
		}
	}
	return false
}

// Unconfirmed returns the sites in step 2.
func (h *Holds) Unconfirmed() (all []unit.Frontend) {
	for f, s := range h.sites {
		if s.isUnconfirmed {
			all = append(all, f)
		}
	}
	return all
}

// Confirm ends the hold of a site in step 2.
func (h *Holds) Confirm(f unit.Frontend) {
	s := h.sites[f]
	s.hold = hold{}
	h.sites[f] = s
}

// Update takes the present services of a cluster, as the machine self sees them.
func (h *Holds) Update(now time.Time, self string, services []record.Service, c Cluster, hasStore bool) {
	next := map[unit.Frontend]site{}
	v := &view{Cluster: c, now: now, hasStore: hasStore}
	for _, service := range services {
		if service.Host == "" || service.Redirect != "" || service.Stopped {
			continue
		}
		last, wasUp := h.sites[service.Frontend]
		if h.sites == nil { // the daemon may have restarted during a hold
			wasUp = true
			last.behind = namesOf(v.unitsBehind(service))
		}
		var s site
		switch {
		case v.hasHealthyBackend(service):
			s = v.withBackend(service, last)
		case wasUp:
			s.hold = v.continueHold(last.hold, v.unitsOf(service.Owner))
			s.isReplaced = s.isOn()
			s.behind = last.behind
		}
		for _, b := range Backends(service, "") {
			s.backends = append(s.backends, b.Addr)
		}
		if s.isOn() && s.backends == nil {
			s.backends = last.backends
		}
		if s.isOn() || s.backends != nil {
			next[service.Frontend] = s
		}
	}
	h.sites = next
}

// withBackend decides on a site that has a healthy instance.
func (v *view) withBackend(service record.Service, last site) (s site) {
	var awaited []record.Unit
	for _, u := range v.unitsBehind(service) {
		switch {
		case v.isAvailable(u):
			s.behind = append(s.behind, u.Name)
		case slices.Contains(last.behind, u.Name):
			awaited = append(awaited, u)
		}
	}
	switch {
	case last.isOn() && v.now.Sub(last.since) >= servableFor:
	case awaited != nil:
		s.hold = v.continueHold(last.hold, awaited)
	case last.isOn():
		s.hold = last.hold
		s.hoped = v.now
		s.isUnconfirmed = true
	}
	if s.isOn() {
		s.behind = append(s.behind, namesOf(awaited)...)
		s.isReplaced = false
	}
	return s
}

// continueHold returns the hold of a site that lacks some units.
func (v *view) continueHold(h hold, lacking []record.Unit) hold {
	h.isUnconfirmed = false
	beginsRollback := !h.isOn() && slices.ContainsFunc(lacking, v.isRolledBack)
	isPlanned := beginsRollback || slices.ContainsFunc(lacking, v.isReplaced)
	switch {
	case isPlanned && v.hasStore:
		return hold{since: cmp.Or(h.since, v.now), until: v.now.Add(afterWork), hoped: v.now}
	case !v.now.Before(h.until):
		return hold{}
	case slices.ContainsFunc(lacking, v.mayReturn):
		h.hoped = v.now
	case v.now.Sub(h.hoped) >= failingFor:
		return hold{}
	}
	return h
}
