package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
)

// Check returns an error that matches ErrLevel if a later version has written a part of the stopped
// member in cfg.Dir. It changes no file if cfg.Log is read-only. It does not look for damage.
//
// Open and Recover check the same before they change the content of the member. But they need an open
// log and state, and opening these may rewrite files.
//
// Check uses Dir, StateMachine, Levels, Log and FS of cfg, and closes StateMachine and Log.
func Check(ctx context.Context, cfg Config) error {
	cfg.fillSeams()
	err := checkDir(ctx, &cfg)
	if !errors.Is(err, ErrLevel) {
		err = ctx.Err()
	}
	return errors.Join(err, closeParts(&cfg))
}

func checkDir(ctx context.Context, cfg *Config) error {
	if _, err := readIdentity(cfg); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	cur, err := loadCurrent(cfg.FS, cfg.Dir)
	if err != nil {
		return err
	}
	var pos Position // stays zero if the state was never flushed
	if sm, ok := cfg.StateMachine.(Snapshotter); ok {
		if pos, err = sm.Check(ctx, filepath.Join(cfg.Dir, cur.Dir)); errors.Is(err, ErrLevel) {
			return err
		}
	}
	_, err = checkContent(ctx, cfg, pos)
	return err
}

// checkContent returns an error unless this version understands a state and all log entries after it.
// It returns their highest level.
func checkContent(ctx context.Context, cfg *Config, pos Position) (level int, err error) {
	if level, err = cfg.checkState(pos); err != nil || cfg.Log == nil {
		return level, err
	}
	st, err := cfg.Log.State()
	if err != nil {
		return 0, fmt.Errorf("raftstore: open log: %w", err)
	}
	for next := max(pos.Index, st.Base.Index) + 1; next <= st.Last && ctx.Err() == nil; {
		entries, err := cfg.Log.Entries(next, st.Last+1, maxEntryBytes)
		if err != nil {
			return 0, err
		}
		for _, e := range entries {
			var f entryData
			if e.Kind == EntryConfChange {
				_, f, _, err = cfg.changeOf(e.Index, e.Data)
			} else {
				f, err = cfg.commandsOf(e.Index, e.Data)
			}
			if err != nil {
				return 0, err
			}
			level = max(level, f.level)
		}
		next += uint64(len(entries))
	}
	return level, ctx.Err()
}

// checkState returns the level of a state, or an error if it is too high.
func (c *Config) checkState(pos Position) (int, error) {
	ms, _ := decodeMembership(pos.Membership) // a new state has none
	return ms.Level, c.checkLevel("the state", ms.Level)
}
