//go:build linux

package fleet

import (
	"context"
	"fmt"
	"iter"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// Journal implements [api.JournalSource] for all machines. It asks the API of the machine that has the
// journal.
func (f *Fleet) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	if machine == f.cfg.Machine.ID {
		return f.cfg.Runner.Journal(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		client, err := f.client(ctx, machine)
		if err != nil {
			yield(unit.JournalEntry{}, err)
			return
		}
		defer client.Close()
		for e, err := range client.Journal(ctx, machine, name, opts) {
			if !yield(e, err) {
				return
			}
		}
	}
}

func (f *Fleet) client(ctx context.Context, id string) (*api.Client, error) {
	machines, err := f.cfg.records().Machines(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range machines {
		switch {
		case m.ID != id:
		case m.Endpoint == "":
			return nil, fmt.Errorf("machine %s serves no API for other machines: set --listen there", id)
		default:
			return api.NewClient(api.ClientConfig{Endpoint: m.Endpoint, TLS: f.cfg.TLS, Token: f.cfg.Token, IsRelay: true})
		}
	}
	return nil, fmt.Errorf("machine %s is down, or is not in the cluster", id)
}
