package traffic

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// Cluster is the part of a registry.Cache that Holds reads.
type Cluster interface {
	Units() []registry.Unit
	States(unit string) []registry.UnitState
	Moves() []registry.Move
}

// HoldAfterWork is the time for which a hold outlasts its rollout or move. No record tells when the old version
// works again after a rollback.
const HoldAfterWork = time.Minute

// failingFor is the time for which the units must fail to end a hold. The state of a unit whose file has just
// been swapped can still tell of the other file.
const failingFor = 3 * time.Second

// Holds decides for which sites a proxy holds the requests. It reads no clock, and its zero value is ready.
//
//  1. A hold begins when planned work takes the last healthy instance of a site. A site that was down gets none.
//  2. It ends when an instance has passed its health check.
//  3. It also ends if the work is over, and the units have failed or HoldAfterWork has passed.
//
// A machine without the store has outdated records, so they count as work that is over.
type Holds struct {
	sites map[unit.Frontend]site // nil before the first Update
}

// site is a site that has backends, or a hold.
type site struct {
	backends []netip.AddrPort // the last ones
	local    []netip.AddrPort // those on this machine
	hold
}

// hold is zero for a site that is not held.
type hold struct {
	since, until time.Time
	hoped        time.Time // when the units were last on their way
}

// Targets is where the proxy of a machine sends the requests of a site.
type Targets struct {
	// Backends stay during a hold. A unit usually returns at the same address, and the proxy then needs no reload.
	Backends []netip.AddrPort
	// Local has the Backends on the machine itself.
	Local []netip.AddrPort
	// HeldSince is zero without a hold.
	HeldSince time.Time
}

// Of returns the targets of a site, as of the last Update.
func (h *Holds) Of(f unit.Frontend) Targets {
	s := h.sites[f]
	return Targets{Backends: s.backends, Local: s.local, HeldSince: s.since}
}

// IsHolding reports whether some site is held. The caller must then repeat Update, also if nothing changes.
func (h *Holds) IsHolding() bool {
	for _, s := range h.sites {
		if !s.until.IsZero() {
			return true
		}
	}
	return false
}

// Update takes the present services of a cluster, as the machine self sees them.
func (h *Holds) Update(now time.Time, self string, services []registry.Service, c Cluster, hasStore bool) {
	next := map[unit.Frontend]site{}
	for _, service := range services {
		if service.Host == "" || service.Redirect != "" {
			continue
		}
		last, wasUp := h.sites[service.Frontend]
		mayHaveBeenUp := wasUp || h.sites == nil // the daemon may have restarted during a hold
		s := site{}
		if !hasHealthyBackend(service, c) && mayHaveBeenUp {
			s.hold = last.next(now, replacementOf(service, c), hasStore)
		}
		for _, b := range Backends(service, "") {
			s.backends = append(s.backends, b.Addr)
			if b.Machine == self {
				s.local = append(s.local, b.Addr)
			}
		}
		isHeld := !s.until.IsZero()
		if isHeld && s.backends == nil {
			s.backends = last.backends
			s.local = last.local
		}
		if isHeld || s.backends != nil {
			next[service.Frontend] = s
		}
	}
	h.sites = next
}

// next returns the hold of a site without a healthy backend.
func (h hold) next(now time.Time, r replacement, hasStore bool) hold {
	isWorking := r.isPlanned || r.isRollback && h.since.IsZero()
	switch {
	case isWorking && hasStore:
		return hold{since: cmp.Or(h.since, now), until: now.Add(HoldAfterWork), hoped: now}
	case !now.Before(h.until):
		return hold{}
	case r.mayReturn:
		h.hoped = now
	case now.Sub(h.hoped) >= failingFor:
		return hold{}
	}
	return h
}

func hasHealthyBackend(s registry.Service, c Cluster) bool {
	return slices.ContainsFunc(s.Backends, func(b registry.Backend) bool {
		serving := stateOn(c, b.Unit, b.Machine).Run.Serving
		return serving == registry.ServingReady || serving == registry.ServingTrial
	})
}

func stateOn(c Cluster, name, machine string) registry.UnitState {
	for _, s := range c.States(name) {
		if s.Machine == machine {
			return s
		}
	}
	return registry.UnitState{Machine: machine}
}

// replacement tells why the launched units of a site do not serve it.
type replacement struct {
	isPlanned  bool // a rollout or a move concerns one of them
	isRollback bool // one is about to stop, and the last rollout that concerned it has failed
	mayReturn  bool // one has not failed
}

func replacementOf(s registry.Service, c Cluster) (r replacement) {
	units := c.Units()
	for _, u := range units {
		if unit.Name(u.Name).Prefix() != s.Owner || u.DesiredState != registry.Launched {
			continue
		}
		states := c.States(u.Name)
		isWithdrawn := slices.ContainsFunc(states, func(s registry.UnitState) bool { return s.Run.Serving == registry.ServingWithdrawn })
		for _, other := range units {
			if other.Rollout == nil || other.Name != u.Name && !slices.Contains(other.Rollout.Keeps, u.Name) {
				continue
			}
			r.isPlanned = r.isPlanned || other.RollingOut() && other.Rollout.State != registry.RolloutPending
			r.isRollback = r.isRollback || isWithdrawn && other.Rollout.State == registry.RolloutFailed
		}
		r.isPlanned = r.isPlanned || slices.ContainsFunc(c.Moves(), func(m registry.Move) bool { return stops(m, u.Name) })
		r.mayReturn = r.mayReturn || mayReturn(u, states)
	}
	return r
}

// stops reports whether a move has a unit down that has worked before.
func stops(m registry.Move, name string) bool {
	isRepair := m.Cause == registry.MoveFailover || m.Cause == registry.MoveHeal && !slices.Contains(m.Keeps, name)
	if isRepair || !slices.Contains(m.Keeps, name) && !slices.Contains(m.Units, name) {
		return false
	}
	switch m.Phase {
	case registry.MoveStopping, registry.MoveCopying, registry.MoveStarting, registry.MoveReturning, registry.MoveRestoring:
		return true
	}
	return false
}

// mayReturn reports whether a unit is on its way. A server that has just started fails its first checks.
func mayReturn(u registry.Unit, states []registry.UnitState) bool {
	if states == nil {
		return cmp.Or(u.Machine, u.Leaving) != "" || u.Global()
	}
	return slices.ContainsFunc(states, func(s registry.UnitState) bool {
		kind := registry.Judge(u, s, "").Kind
		return kind != registry.Failing && kind != registry.Stopped
	})
}
