//go:build linux

package router

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

func TestAMachineIsReadyUnlessAnotherOneServesBetter(t *testing.T) {
	const (
		hasStore = iota
		justLost
		longLost
	)
	for _, c := range []struct {
		name   string
		state  schedule.MachineState
		store  int
		others []string // "fit", "unfit" or "silent"
		want   readiness
	}{
		{"all is well", schedule.Open, hasStore, []string{"fit", "fit"}, ready},
		{"a drain", schedule.Draining, hasStore, nil, notReady},
		{"a restart of the daemon", schedule.Open, justLost, []string{"fit", "silent"}, undecided},
		{"an election", schedule.Open, justLost, []string{"unfit", "silent"}, undecided},
		{"only its store is gone", schedule.Open, longLost, []string{"fit", "silent"}, notReady},
		{"the store is gone everywhere", schedule.Open, longLost, []string{"unfit", "silent"}, ready},
		{"cut off", schedule.Open, justLost, []string{"silent", "silent"}, notReady},
		{"one of two", schedule.Open, longLost, []string{"silent"}, notReady},
		{"the only machine", schedule.Open, longLost, nil, ready},
	} {
		table := traffic.Table{Machines: []traffic.Machine{{ID: "self", State: c.state}}}
		for _, id := range c.others {
			table.Machines = append(table.Machines, traffic.Machine{ID: id})
		}
		r := New(Config{
			Self:    trust.Machine{ID: "self"},
			Machine: func(id string) trust.Machine { return trust.Machine{ID: id} },
			Timeout: func() time.Duration { return time.Minute },
			StoreErr: func() error {
				if c.store == hasStore {
					return nil
				}
				return errors.New("no quorum")
			},
			ReportOf: func(_ context.Context, m trust.Machine) (*Report, error) {
				if m.ID == "silent" {
					return nil, errors.New("timeout")
				}
				return &Report{Fit: m.ID == "fit"}, nil
			},
		})
		r.table.Store(&table)
		if got := r.readiness(t.Context(), c.store == longLost); got != c.want {
			t.Errorf("%s: got the readiness %d, want %d", c.name, got, c.want)
		}
	}
}
