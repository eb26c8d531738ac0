//go:build linux

package parts

import (
	"context"
	"iter"

	"github.com/strakeproject/strake/unit"
)

// Journal implements [api.JournalSource] for all machines. It asks the API of the machine that has the
// journal.
func (f *Set) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	if machine == f.cfg.Machine.ID {
		return f.cfg.Runner.Journal(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		client, err := f.client(ctx, machine)
		if err != nil {
			yield(unit.JournalEntry{}, err)
			return
		}
		for e, err := range client.Journal(ctx, machine, name, opts) {
			if !yield(e, err) {
				return
			}
		}
	}
}
