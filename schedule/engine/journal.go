package engine

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/unit"
)

// JournalSource reads the journals of all machines of the cluster.
type JournalSource interface {
	// Journal returns the log lines of a unit on a machine, oldest first.
	Journal(ctx context.Context, machineID, unit string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error]
}

// journalTimeout limits reading the journal of a failed unit, because the read delays the rollback.
const journalTimeout = 5 * time.Second

// journals reads why a unit has failed.
type journals struct {
	source JournalSource // may be nil
	log    *slog.Logger
}

// lastLines returns the last log lines of a unit.
func (j journals) lastLines(ctx context.Context, cache *recordstore.Cache, machine, name string) []string {
	if j.source == nil || machine == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, journalTimeout)
	defer cancel()
	journal := j.source.Journal(ctx, machine, name, unit.JournalOptions{Lines: logs.SearchedLines})
	lines, err := logs.LastLines(journal, func(e unit.JournalEntry) string { return e.Message })
	if err != nil {
		j.log.Warn("journal of a failed unit cannot be read", "unit", name, "machine", cache.MachineName(machine), "err", err)
	}
	return lines
}
