package engine

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file decides how the last instance of a served unit gets its new file.

// order is the next step for such a unit. Without a move and a wait, the unit is replaced in place now.
type order struct {
	move    *record.Move // starts the new file first
	waits   bool
	message string // for the rollout
}

// chooseOrder takes the first way that is open:
//
//  1. A file that only reroutes the unit needs no restart.
//  2. A unit without ties starts on another machine, and stays there.
//  3. A container gets a stand-in on its own machine.
//  4. A unit starts on another machine with its group.
//  5. The unit stops first, and the proxies hold its requests.
func (r *rollouts) chooseOrder(ctx context.Context, u, f record.Unit, awaited depends.Obstacle) (order, error) {
	next, _ := u.WithFile(f.File) // r.file has checked it
	switch {
	case planned.OnlyReroutes(u.Name, u.File, next.File):
		return order{}, nil
	case r.mover.hasProvenStandIn(u):
		return order{message: "the new version serves, and the old one finishes its requests"}, nil
	}
	if obstacle := planned.WhyOneRun(r.units, u, next); obstacle != "" {
		return r.stopFirst(u, obstacle), nil
	}
	elsewhere, obstacle, err := r.moveForRollout(ctx, u)
	if err != nil {
		return order{}, err
	}
	prefersElsewhere := obstacle == "" && r.layout.Group(u.Name) == nil
	way := order{move: &elsewhere}
	if !prefersElsewhere {
		switch whyNot := r.whyNoStandIn(u, next); {
		case whyNot == "" && u.Stored.SecondRun != nil && u.Stored.SecondRun.Hash == next.Hash: // its move has just ended
			return order{waits: true, message: u.Rollout.Message}, nil
		case whyNot == "" && len(r.cache.States(twin.StandIn(u.Name))) > 0:
			return order{waits: true, message: "waits for the last requests of the update before"}, nil
		case whyNot == "":
			way = order{move: standInMove(next), message: "starts beside the old version"}
			obstacle = ""
		case obstacle != "" && unit.Name(u.Name).Suffix() == ".container":
			obstacle = whyNot
		}
	}
	switch {
	case obstacle != "":
		return r.stopFirst(u, obstacle), nil
	case awaited.IsSet(): // the old version serves meanwhile
		return order{waits: true, message: awaited.String()}, nil
	}
	return way, nil
}

// startFirst stores the message of a pending rollout, and its move.
func (r *rollouts) startFirst(ctx context.Context, next record.Rollout, m record.Move) error {
	if u, _ := r.cache.Unit(next.Unit); next.Message != "" && u.Rollout.Message != next.Message {
		if err := r.reg.SetRollout(ctx, next); err != nil {
			return err
		}
	}
	return r.reg.AddMove(ctx, m)
}

func (r *rollouts) stopFirst(u record.Unit, obstacle string) order {
	hasPort := slices.ContainsFunc(u.Options.Routes, func(route unit.Route) bool { return route.Host == "" })
	switch waits := r.awaitsLongRequests(u); {
	case waits && r.lulls[u.Name].hasSeenOne:
		return order{waits: true, message: "serves on until its long requests have ended, for at most " + u.Options.DrainTimeout.String()}
	case waits:
		return order{waits: true, message: u.Rollout.Message}
	case hasPort:
		return order{message: "requests fail until it works again, because " + obstacle}
	}
	return order{message: "the proxy holds its requests until it works again, each for up to 60 s, because " + obstacle}
}

// lull is the wait for a moment at which a unit has no long request. It is kept only in the leader's memory.
type lull struct {
	begin, asked time.Time
	counting     *look[int]
	hasSeenOne   bool
	hasCome      bool
}

// lullLife is the time after which a lull goes that nothing has asked for.
const lullLife = 2 * time.Second

// awaitsLongRequests reports whether some units must go on, because their stop would cut a download. Their sites get
// new requests meanwhile, so no visitor waits. The limit is DrainTimeout=.
func (ob *observer) awaitsLongRequests(units ...record.Unit) bool {
	var sites []unit.Frontend
	var limit time.Duration
	for _, site := range ob.sitesOf(units) {
		if len(site.Backends) == 1 {
			sites = append(sites, site.Frontend)
			limit = max(limit, site.DrainTimeout)
		}
	}
	source := ob.sites.visits
	if source == nil || sites == nil {
		return false
	}
	l := ob.lulls[units[0].Name]
	if l == nil {
		l = &lull{begin: ob.now}
		ob.lulls[units[0].Name] = l
	}
	l.asked = ob.now
	if l.counting != nil && l.counting.isDone() {
		l.hasCome = l.counting.result == 0
		l.hasSeenOne = !l.hasCome
		l.counting = nil
	}
	if l.hasCome || ob.isPast(l.begin.Add(limit)) {
		return false
	}
	if l.counting == nil {
		l.counting = startLook(&ob.sites, func(ctx context.Context) int { return source.LongRequests(ctx, sites) })
	}
	ob.continueAt(time.Now().Add(20 * time.Millisecond))
	return true
}

func (r *rollouts) forgetLulls() {
	maps.DeleteFunc(r.lulls, func(_ string, l *lull) bool { return r.now.Sub(l.asked) > lullLife })
}
