package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// Salvage is like RestoreDir, for the data directory of a stopped member that is damaged. Use it if no other
// member and no recent backup has the data. It changes no data in `from`.
//
// The new member has each key that is still readable. A key whose latest value is unreadable has an earlier
// one, or is missing. Salvage returns a sentence for each such loss. The new member has no history, and its
// index and revision skip at least a billion.
func Salvage(ctx context.Context, from string, to Config) (losses []string, err error) {
	source := Config{DataDir: from}
	if !hasFiles(source.memberDir()) {
		return nil, fmt.Errorf("%s holds no member", from)
	}
	if err := errors.Join(source.fill(), source.checkFormats(ctx), to.fillNew()); err != nil {
		return nil, err
	}
	defer undoMkdir(to.DataDir)()
	losses, err = to.salvage(ctx, &source)
	if err == nil {
		err = plumbing{}.SkipIndexes(ctx, to, 1_000_000_000)
	}
	return losses, to.completeRestore(ctx, err)
}

// Remains rates the data directory of a stopped member as a source for Salvage. Of the damaged members of one
// cluster, take the one with the highest result. Each key that a member has lost, and each log entry that it lacks,
// costs one point. Remains reads all files, and changes none.
func (plumbing) Remains(ctx context.Context, dataDir string) (points uint64, err error) {
	source := Config{DataDir: dataDir}
	var records, last uint64
	if dir, err := source.damagedStateDir(); err == nil {
		records, last, _ = state.CountReadable(ctx, dir) // the log may be readable without the state
	}
	entries, _ := seglog.Salvage(ctx, seglog.Config{Dir: filepath.Join(source.memberDir(), logName)}) // and the state without the log
	if len(entries) > 0 {
		last = max(last, entries[len(entries)-1].Index)
	}
	return records + last, ctx.Err()
}

// damagedStateDir returns the directory of the state, even if the file that names it is damaged.
func (c *Config) damagedStateDir() (string, error) {
	dir, err := raftstore.StateDir(c.memberDir())
	if all, _ := filepath.Glob(filepath.Join(c.memberDir(), "state-*")); err != nil && len(all) == 1 {
		return all[0], nil
	}
	return dir, err
}

// logStart is the position before the first entry of a cluster that has begun empty.
var logStart = raftstore.LogPosition{Index: 1, Term: 1}

// salvage makes a new cluster of what is left of the state and the log of a member.
func (c *Config) salvage(ctx context.Context, source *Config) (losses []string, err error) {
	entries, err := seglog.Salvage(ctx, seglog.Config{Dir: source.LogDir})
	if err != nil {
		return nil, err
	}
	pos, losses, err := c.salvageState(ctx, source)
	if err != nil {
		return nil, err
	}
	base := raftstore.LogPosition{Index: pos.Index, Term: pos.Term}
	rest := entriesAfter(entries, base)
	whole := entriesAfter(entries, logStart)
	isLogWhole := len(whole) > 0 && len(whole) == len(entries) && logStart.Index+uint64(len(whole)) >= base.Index
	switch {
	case isLogWhole: // the log alone gives the state without a loss
		base = logStart
		rest = whole
		losses = nil
		if err := os.RemoveAll(c.memberDir()); err != nil {
			return nil, err
		}
	case base.Index == 0 && len(losses) == 0:
		return nil, fmt.Errorf("%w: no key in %s is readable", raftstore.ErrCorrupt, source.DataDir)
	case base.Index == 0:
		rest = nil
	}
	if last := base.Index + uint64(len(rest)); base.Index > 0 && !source.logEndsBy(ctx, last) {
		losses = append(losses, fmt.Sprintf("any writes after log entry %d are missing, because the log cannot go on there", last))
	}
	offline, err := c.offlineConfig(ctx)
	if err != nil {
		return nil, err
	}
	if len(rest) > 0 {
		err = offline.Log.Append(raftstore.LogGroup{Base: &base, Entries: rest}, true)
	}
	return losses, errors.Join(err, raftstore.Recover(ctx, offline)) // Recover closes the log
}

// salvageState fills the state of the new member.
func (c *Config) salvageState(ctx context.Context, source *Config) (pos raftstore.Position, losses []string, err error) {
	from, err := source.damagedStateDir()
	if err != nil {
		return pos, nil, err
	}
	to, err := raftstore.StateDir(c.memberDir())
	if err != nil {
		return pos, nil, err
	}
	if !hasFiles(from) {
		return pos, nil, nil
	}
	machine, _ := c.newState(nil)
	if _, err = machine.Open(ctx, to); err == nil {
		pos, losses, err = machine.Salvage(ctx, from)
	}
	return pos, losses, errors.Join(err, machine.Close())
}

// entriesAfter returns the entries that follow a position without a gap.
func entriesAfter(entries []raftstore.LogEntry, base raftstore.LogPosition) []raftstore.LogEntry {
	byIndex := func(e raftstore.LogEntry, index uint64) int { return cmp.Compare(e.Index, index) }
	first, _ := slices.BinarySearchFunc(entries, base.Index+1, byIndex)
	count := 0
	for first+count < len(entries) && entries[first+count].Index == base.Index+1+uint64(count) {
		count++
	}
	return entries[first : first+count]
}

// logEndsBy reports whether the log is undamaged, and has no entry after an index.
func (c *Config) logEndsBy(ctx context.Context, index uint64) bool {
	log, err := seglog.Open(ctx, seglog.Config{Dir: c.LogDir, ReadOnly: true})
	if err != nil {
		return false
	}
	defer log.Close()
	state, err := log.State()
	if err != nil || log.WasTorn() {
		return false
	}
	return state.Last > 0 && state.Last <= index
}
