package engine_test

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// runUnits publishes the states of the launched units of a machine, as an agent does. A unit stops
// at once and starts within a second. Then its HealthCheck determines its state:
//
//	HealthCheck=sick       active but not healthy
//	HealthCheck=busy       the same, but it still gets requests
//	HealthCheck=crash      failed
//	HealthCheck=loop       restarted every two seconds
//	HealthCheck=typo       not loaded, because its file is invalid
//	any other              active and healthy
func (w *world) runUnits(id string) error {
	cache, err := w.reg.Follow(w.ctx, recordstore.Scope{Machine: id})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(w.ctx)
	before := w.machines[id].die
	w.machines[id].die = func() { before(); stop() }
	w.running.Go(func() {
		defer cache.Close()
		running := map[string]unit.Hash{}
		for ctx.Err() == nil {
			desired := map[string]record.Unit{}
			for _, u := range cache.Units() {
				if u.DesiredState == record.Launched && (u.Global() || u.Machine == id) {
					desired[u.Name] = u
				}
			}
			for name, hash := range running {
				if desired[name].Hash != hash {
					w.check(id, w.reg.RemoveState(ctx, name, id))
					delete(running, name)
				}
			}
			sleepUntilNextSecond()
			for name, u := range desired {
				if running[name] != u.Hash || u.Options.HealthCheck == "loop" && time.Now().Unix()%2 == 0 {
					w.check(id, w.reg.PublishState(ctx, stateOf(u, id), time.Hour))
					_, err := w.store.Set(ctx, recordstore.DefaultPrefix+"job/"+name+"/job-state", id, kv.SetOptions{TTL: time.Hour})
					w.check(id, err)
				}
				running[name] = u.Hash
			}
			cache.TakeChanges()
		}
	})
	return nil
}

func sleepUntilNextSecond() {
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
}

func (w *world) check(who string, err error) {
	if err != nil && w.ctx.Err() == nil {
		w.addLog(who, err.Error())
	}
}

func stateOf(u record.Unit, machine string) record.UnitState {
	s := record.UnitState{Unit: u.Name, Machine: machine, State: unit.State{
		Name: u.Name, Hash: u.Hash, Load: "loaded", Active: "active", Sub: "running", Result: "success", Since: time.Now(),
	}}
	switch u.Options.HealthCheck {
	case "":
	case "sick":
		s.Health = "status 503 Service Unavailable"
	case "busy":
		s.Health, s.Run.Serving = "does not answer", stored.ServingUnchecked
	case "crash":
		s.State.Active, s.State.Sub, s.State.Result = "failed", "failed", "exit-code"
	case "typo":
		s.State.Load, s.State.Active, s.State.Sub, s.State.Error = "error", "inactive", "dead", "unknown section"
	default:
		s.Health = record.Healthy
	}
	return s
}

// journal has one line for each unit and machine.
type journal struct{}

func (journal) Journal(_ context.Context, machine, name string, _ unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		yield(unit.JournalEntry{Message: "last words of " + name + " on " + machine}, nil)
	}
}

// rollouts prints the rollouts and the files of the units.
func (w *world) rollouts() (string, error) {
	list, err := w.reg.Rollouts(w.ctx)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	for _, r := range list {
		u, err := w.reg.Unit(w.ctx, r.Unit)
		if err != nil {
			return "", err
		}
		file := map[unit.Hash]string{r.Old: "old", r.New: "new"}[u.Hash]
		fmt.Fprintf(&b, "%s %s, has its %s file", r.Unit, r.State, file)
		if r.Message != "" {
			fmt.Fprintf(&b, ": %s", r.Message)
		}
		if r.Machine != "" {
			fmt.Fprintf(&b, " on %s, journal: %s", r.Machine, strings.Join(r.Journal, "; "))
		}
		b.WriteString("\n")
		if len(r.Machines) > 0 {
			fmt.Fprintf(&b, "  %d machines have another file\n", len(r.Machines))
		}
	}
	return b.String(), nil
}
