package agent

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// withdrawTime is the time in which all machines and the caches of DNS clients learn that a unit is withdrawn. It limits
// the wait for a machine that does not confirm this.
const withdrawTime = 5 * time.Second

// servedCopies has the loaded units with Expose= or Host=. It is owned by the reconciler. A copy stops in
// these steps:
//
//  1. The agent publishes that it is withdrawn. Ports, proxies and DNS prefer other instances.
//  2. The agent waits until all machines have confirmed that.
//  3. The agent waits until the unit has no connections, or for its DrainTimeout.
//
// Meanwhile the units that it needs keep running, and the reconciler goes on with all others.
//
// Step 2 cannot help the clients of the last instance. That instance waits only until the proxies hold the requests
// for its Host=, and have none open. Step 3 then counts the connections of its other ports.
type servedCopies struct {
	machine         string
	connections     func(context.Context, uint16) (int, error)         // may be nil
	private         func(context.Context, netip.AddrPort) (int, error) // likewise
	awaitLast       func(context.Context, string, []unit.Route) error  // likewise
	awaitWithdrawal func(context.Context, string, []netip.Addr) error  // likewise
	earlier         recordstore.Assignment                             // of the last agent; nil after the first update
	health          *healthChecks
	chores          *chores
	alarm           *alarm
	changed         chan struct{} // gets an element if a copy is withdrawn or put back
	byUnit          map[string]*servedCopy
	behind          map[string]time.Time // the other units that are about to stop, and since when; see awaitSites
}

type servedCopy struct {
	desiredUnit           // as it was loaded
	isUnhealthy bool      // it stops without a drain
	withdrawn   time.Time // zero while it stays
	unused      time.Time // when step 2 has ended; zero before
}

// Withdraw takes the served units of the machine out of service without stopping them, or puts them back.
// Call it if the host is about to shut down.
func (a plumbing) Withdraw(on bool) {
	a.powerOff.announced.Store(on)
	wait.Notify(a.powerOff.wake)
}

// update adds the copies that are loaded, and forgets the others.
func (cs *servedCopies) update(desired map[string]desiredUnit, actual map[string]unit.State) {
	for name, s := range actual {
		u, c := desired[name], cs.byUnit[name]
		switch earlier := cs.earlier[name].Unit; {
		case u.Name != "" && s.Hash == u.Hash && u.Options.Routes == nil:
			delete(cs.byUnit, name)
		case u.Name != "" && s.Hash == u.Hash && c != nil:
			c.desiredUnit = u
		case u.Name != "" && s.Hash == u.Hash:
			cs.byUnit[name] = &servedCopy{desiredUnit: u}
		case c == nil && earlier.Options.Routes != nil: // its file has changed while no agent ran
			cs.byUnit[name] = &servedCopy{desiredUnit: desiredUnit{Unit: earlier}}
		}
		if c := cs.byUnit[name]; c != nil {
			c.Unit = cs.health.asServed(c.Unit, s)
		}
	}
	maps.DeleteFunc(cs.byUnit, func(name string, _ *servedCopy) bool { return actual[name].Name == "" })
	cs.earlier = nil
}

// report sets Run.Serving and Run.Routes.
func (cs *servedCopies) report(records map[string]unitReport, desired map[string]desiredUnit, actual map[string]unit.State) {
	for name, c := range cs.byUnit {
		rec, s := records[name], actual[name]
		if rec.health != "" || !s.IsActive() {
			mayAnswer := rec.health == record.Healthy || rec.isSlow
			c.isUnhealthy = !mayAnswer && s.IsActive()
		}
		isOnTrial := c.Move != nil && procedure.IsTrial(*c.Move, cs.machine) || c.RollingOut() && c.stored == c.Rollout.New && !c.Rollout.Stored.IsProven
		isSecondRun := c.Move != nil && c.Move.Phase == record.MoveOverlapping && c.Machine != cs.machine
		isUnproven := twin.IsStandIn(name) || isSecondRun
		switch {
		case !s.IsActive() || !s.Started || c.isUnhealthy:
			continue
		case !c.withdrawn.IsZero() || s.Hash != desired[name].Hash:
			rec.run.Serving = stored.ServingWithdrawn
		case rec.isUntried: // its port is often still closed, and the proxies would drop it again when it opens
			continue
		case rec.health == "" || rec.isSlow: // a slow answer is better than none
			rec.run.Serving = stored.ServingUnchecked
		case isUnproven, isOnTrial && !rec.run.Steady:
			rec.run.Serving = stored.ServingTrial
		default:
			rec.run.Serving = stored.ServingReady
		}
		rec.run.Routes = layout.FormatRoutes(c.Routes())
		records[name] = rec
	}
}

// withdraw withdraws the copies that have a task in stops, or all, and puts the others back. It returns the
// copies that must not stop yet.
func (cs *servedCopies) withdraw(ctx context.Context, stops []task, all bool, actual map[string]unit.State) (draining []*servedCopy) {
	for name, c := range cs.byUnit {
		s := actual[name]
		stopping := slices.ContainsFunc(stops, func(t task) bool { return t.unit == name })
		if isLeaving := (stopping || all) && s.IsActive() && s.Started && !c.isUnhealthy; isLeaving == c.withdrawn.IsZero() {
			if c.withdrawn = (time.Time{}); isLeaving {
				c.withdrawn = time.Now()
			}
			c.unused = time.Time{}
			wait.Notify(cs.changed)
		}
		if stopping && !c.withdrawn.IsZero() && !failsOver(c.Unit) && !cs.isDrained(ctx, c, actual) {
			draining = append(draining, c)
		}
	}
	return draining
}

// failsOver reports whether a unit must stop at once. Its machine may be back only for a moment, and must give up its leases.
func failsOver(u record.Unit) bool { return u.Move != nil && u.Move.Cause == record.MoveFailover }

// isDrained reports whether steps 2 and 3 are over.
func (cs *servedCopies) isDrained(ctx context.Context, c *servedCopy, actual map[string]unit.State) bool {
	routes := c.Routes()
	private := actual[c.Name].Private
	isLast := cs.isLast(ctx, c.Name, routes, c.withdrawn)
	if isLast {
		routes = withoutSites(routes)
	} else if !cs.isConfirmed(ctx, c, actual) && !cs.alarm.isPast(c.withdrawn.Add(withdrawTime)) {
		return false
	}
	c.unused = cmp.Or(c.unused, time.Now())
	hasNoneToCount := cs.connections == nil || len(routes) == 0
	if hasNoneToCount || cs.alarm.isPast(c.unused.Add(c.Options.DrainTimeout)) {
		return true
	}
	done, _ := cs.chores.result(ctx, fmt.Sprint(c.Name, c.withdrawn, isLast), func(ctx context.Context) error {
		return wait.Until(ctx, func() error {
			for _, route := range routes {
				if n, err := cs.count(ctx, route, private); n > 0 || err != nil {
					return fmt.Errorf("%d connections: %w", n, err)
				}
			}
			return nil
		})
	})
	return done
}

// isConfirmed reports whether Config.Host.AwaitWithdrawal has returned. The clients of a global unit or of a floating
// address may come through a balancer or a router, which confirms nothing.
func (cs *servedCopies) isConfirmed(ctx context.Context, c *servedCopy, actual map[string]unit.State) bool {
	isFloating := slices.ContainsFunc(c.Routes(), func(r unit.Route) bool { return r.Addr.IsValid() })
	if cs.awaitWithdrawal == nil || c.Global() || isFloating {
		return false
	}
	s := actual[c.Name]
	addresses := []netip.Addr{s.Private, s.Address, cs.health.machine.Load().PublicIP}
	if actual[twin.StandIn(c.Name)].IsActive() { // DNS has no other instance to give
		addresses = nil
	}
	name := c.Name
	done, err := cs.chores.result(ctx, fmt.Sprint("withdrawal ", name, c.withdrawn), func(ctx context.Context) error {
		return cs.awaitWithdrawal(ctx, name, addresses)
	})
	return done && err == nil
}

// isLast reports whether Config.Host.AwaitLastInstance has returned for a unit that has been about to stop since a time.
func (cs *servedCopies) isLast(ctx context.Context, name string, routes []unit.Route, since time.Time) bool {
	if cs.awaitLast == nil {
		return false
	}
	done, err := cs.chores.result(ctx, fmt.Sprint("last ", name, since), func(ctx context.Context) error {
		return cs.awaitLast(ctx, name, routes)
	})
	return done && err == nil
}

// withoutSites returns the routes whose target is no target of Host=. The connections that are left at such a
// target are idle ones and WebSockets, and the held requests must not wait for them.
func withoutSites(routes []unit.Route) []unit.Route {
	return slices.DeleteFunc(slices.Clone(routes), func(r unit.Route) bool {
		return slices.ContainsFunc(routes, func(site unit.Route) bool { return site.Host != "" && site.Target == r.Target })
	})
}

// count returns the number of open connections to the target of a route.
func (cs *servedCopies) count(ctx context.Context, route unit.Route, private netip.Addr) (int, error) {
	switch {
	case !route.Private:
		return cs.connections(ctx, route.Target)
	case cs.private == nil || !private.IsValid():
		return 0, nil
	}
	return cs.private(ctx, netip.AddrPortFrom(private, route.Target))
}

// withdraw withdraws the served units that the tasks would stop. It returns the units whose tasks must wait.
func (r *reconciler) withdraw(ctx context.Context, tasks []task, actual map[string]unit.State) (waiting map[string]bool) {
	stops := slices.DeleteFunc(slices.Clone(tasks), func(t task) bool { return t.op != unload && t.op != stop })
	waiting = r.awaitSites(ctx, stops, actual)
	if len(r.copies.byUnit) == 0 {
		return waiting
	}
	stops = append(stops, r.dependents(stops, actual)...)
	for _, c := range r.copies.withdraw(ctx, stops, r.powerOff.announced.Load(), actual) {
		r.keepFor(c, waiting)
	}
	return waiting
}

// awaitSites returns the Compose services that are not served, and must not stop yet: a site that depends on them may
// have open requests. Only a rollout, its rollback and a move make the proxies hold a site.
func (r *reconciler) awaitSites(ctx context.Context, stops []task, actual map[string]unit.State) (waiting map[string]bool) {
	cs := r.copies
	waiting = map[string]bool{}
	behind := map[string]time.Time{}
	for _, t := range stops {
		u := r.desired[t.unit]
		s := actual[t.unit]
		getsOtherFile := u.Rollout != nil && s.Hash != u.Hash
		isReplaced := getsOtherFile || u.Move != nil && !failsOver(u.Unit)
		mayBeBehindSite := u.Profile.Compose.IsSet() && cs.byUnit[t.unit] == nil && s.IsActive()
		if cs.awaitLast == nil || !isReplaced || !mayBeBehindSite {
			continue
		}
		since := cmp.Or(cs.behind[t.unit], behind[t.unit], time.Now())
		behind[t.unit] = since
		waiting[t.unit] = !cs.isLast(ctx, t.unit, nil, since) && !cs.alarm.isPast(since.Add(withdrawTime))
	}
	cs.behind = behind
	return waiting
}

// keepFor adds to waiting: a copy, the units that it needs or moves with, and those that want its ports.
func (r *reconciler) keepFor(c *servedCopy, waiting map[string]bool) {
	names := append(r.needed(c.desiredUnit), c.Name)
	if c.Move != nil {
		names = append(names, c.Move.Units...)
	}
	for i := 0; i < len(names); i++ {
		if !waiting[names[i]] {
			waiting[names[i]], names = true, append(names, r.needed(r.desired[names[i]])...)
		}
	}
	for name, u := range r.desired {
		isTaken := func(p uint16) bool { return slices.Contains(c.Ports, p) }
		if slices.ContainsFunc(u.Ports, isTaken) || slices.ContainsFunc(u.Options.Ports, func(p unit.Port) bool { return slices.Contains(c.Options.Ports, p) }) {
			waiting[name] = true
		}
	}
}
