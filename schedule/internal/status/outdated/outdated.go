// Package outdated keeps old states from counting as proof that a unit works.
//
// The store keeps the states of a machine until they expire. After an outage, they describe the time before it.
// Only the machine knows whether it has published its states since, so a reader asks the machine.
package outdated

import (
	"context"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
)

// The values of record.UnitState.Outdated.
const (
	Silent = "is out of reach"
	Behind = "has no current state"
)

// patience covers the usual time from the start of an agent to its first states.
const patience = time.Second

// Await calls ask until it no longer returns Behind, for at most a second. It returns the last answer.
func Await(ctx context.Context, ask func() string) string {
	end := time.Now().Add(patience)
	for {
		reason := ask()
		if reason != Behind || time.Now().After(end) {
			return reason
		}
		if wait.Sleep(ctx, patience/10) != nil {
			return reason
		}
	}
}

// Source asks machines whether the store has their current states. It returns a [record.UnitState.Outdated] for each
// machine that does not confirm them, by ID.
type Source func(context.Context) (map[string]string, error)

// Machines has the reason for each machine with outdated states, by ID.
type Machines map[string]string

// Mark returns a copy of the states with the field Outdated.
func (m Machines) Mark(states []record.UnitState) []record.UnitState {
	marked := slices.Clone(states)
	for i, s := range marked {
		marked[i].Outdated = m[s.Machine]
	}
	return marked
}

// Judge marks the states of an overview, and lets the registry judge the units again. The services
// stay as they are, because the balancers still use the stored states.
func (m Machines) Judge(o status.Overview) status.Overview {
	if len(m) == 0 {
		return o
	}
	o.States = m.Mark(o.States)
	judged := map[string]record.UnitSummary{}
	for _, u := range status.New(o.Layout, o.States, time.Now()).Units {
		judged[u.Name] = u
	}
	o.Units = slices.Clone(o.Units)
	for i, u := range o.Units {
		if again, isReadable := judged[u.Name]; isReadable {
			o.Units[i] = again
		}
	}
	return o
}
