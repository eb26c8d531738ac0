package agent

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// leftoverRetry is the time after which a container that had to stay gets another look.
const leftoverRetry = time.Minute

// leftovers removes the containers that the Runner keeps for units that have left the machine, see
// unit.Containers. It looks at the start of the agent, and when a Compose service has gone. An unload proves
// nothing: each restart has one, and the engine unschedules the units of a machine that reboots.
//
// It is owned by the reconciler.
type leftovers struct {
	services map[string]uint64 // Unit.Created of the Compose services that were desired, until their container has gone
	round    *leftoverRound    // nil unless a look is running
	isDone   bool              // no look is needed until a service goes
	retry    time.Time
}

// leftoverRound is one look. It is also the key of its chore.
type leftoverRound struct {
	gone      map[string]uint64 // a part of leftovers.services; immutable
	desired   []string          // immutable
	isPartial bool              // a container had to stay; written by the chore
}

func (r *reconciler) removeLeftovers(ctx context.Context, actual map[string]unit.State) {
	if r.containers == nil || r.alone || r.machine.Facts["podman"] == "" {
		return
	}
	l := &r.leftovers
	gone := l.follow(r.desired, actual)
	if l.round == nil {
		isDue := len(gone) > 0 || !l.isDone && r.isPast(l.retry)
		if !isDue {
			return
		}
		l.round = &leftoverRound{gone: gone, desired: slices.Collect(maps.Keys(r.desired))}
		maps.DeleteFunc(l.services, func(name string, _ uint64) bool { _, ok := gone[name]; return ok })
	}
	round := l.round
	machine := r.machine.ID
	done, err := r.chores.result(ctx, round, func(ctx context.Context) error {
		return r.containers.RemoveContainers(ctx, func(name string) bool { return round.hasLeft(ctx, r.registry, name, machine) })
	})
	if !done {
		return
	}
	if err != nil && !errors.Is(err, unit.ErrInProgress) && ctx.Err() == nil {
		r.log.Warn("failed to remove the container of a former unit, retrying", "err", err)
	}
	l.round = nil
	l.isDone = err == nil && !round.isPartial
	l.retry = time.Now().Add(leftoverRetry)
	r.removeLeftovers(ctx, actual) // further services may have gone meanwhile
}

// follow notes the desired Compose services, and returns the former ones that are no longer loaded.
func (l *leftovers) follow(desired map[string]desiredUnit, actual map[string]unit.State) map[string]uint64 {
	if l.services == nil {
		l.services = map[string]uint64{}
	}
	for name, u := range desired {
		if l.services[name] != u.Created && unit.Name(name).IsQuadlet() && composefile.HasService(u.File) {
			l.services[name] = u.Created
		}
	}
	gone := maps.Clone(l.services)
	maps.DeleteFunc(gone, func(name string, _ uint64) bool { return desired[name].Name != "" || actual[name].Name != "" })
	return gone
}

// hasLeft reports whether a unit is destroyed, is unloaded by a user, or has another machine.
func (round *leftoverRound) hasLeft(ctx context.Context, reg *recordstore.Registry, name, machine string) bool {
	if slices.Contains(round.desired, name) {
		return false
	}
	now, err := reg.Unit(ctx, name)
	created, wasHere := round.gone[name]
	switch {
	case errors.Is(err, recordstore.ErrUnitNotFound):
		return true
	case err != nil:
	case wasHere && created != now.Created, now.DesiredState == record.Inactive, now.Global():
		return true
	case now.Machine != "" && now.Machine != machine && now.Move == nil: // a move may go back
		return true
	}
	round.isPartial = true
	return false
}
