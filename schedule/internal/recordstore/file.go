package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// fileValue is the value of a unit file's key.
type fileValue struct {
	Raw string
}

func decodeFile(value string) (*unit.File, error) {
	var v fileValue
	if err := json.Unmarshal([]byte(value), &v); err != nil {
		return nil, fmt.Errorf("unit file: %w", err)
	}
	return unit.Parse([]byte(v.Raw))
}

// maxSingleReads is the largest number of unit files that are read one by one. For more files, one read
// of the whole directory is cheaper, although it also has the previous files.
const maxSingleReads = 500

// readFiles adds the unit files with the given hashes to files. It adds nil for a missing
// or invalid file, so that only the units with this file are unreadable.
func (r *Registry) readFiles(ctx context.Context, hashes []unit.Hash, files map[unit.Hash]*unit.File) error {
	var keys []string
	for _, h := range hashes {
		keys = append(keys, r.keys.file(h))
	}
	if len(keys) > maxSingleReads {
		keys = []string{r.keys.files()}
	}
	var values sync.Map
	reads, reading := errgroup.WithContext(ctx)
	reads.SetLimit(16)
	for _, key := range keys {
		reads.Go(func() error {
			ev, err := r.read(reading, key, false)
			for _, n := range append(ev.Node.Nodes, ev.Node) {
				values.Store(n.Key, n.Value)
			}
			return ignoreMissing(err)
		})
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for _, h := range hashes {
		value, _ := values.Load(r.keys.file(h))
		text, _ := value.(string)
		f, err := decodeFile(text)
		if err != nil {
			r.log.Warn("cannot read unit file", "key", r.keys.file(h), "err", err)
			f = nil
		}
		files[h] = f
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil
	}
	return err
}

// readRecords reads directories without the unit files.
func (r *Registry) readRecords(ctx context.Context, dirs ...string) (records, error) {
	all := newRecords()
	for _, dir := range dirs {
		ev, err := r.read(ctx, dir, true)
		if ignoreMissing(err) != nil {
			return all, err
		}
		all.addTree(r.keys, ev.Node)
	}
	return all, nil
}

// CollectDelay is the least time between two calls of Collect. A writer needs less between storing a file
// and referring to it.
const CollectDelay = 25 * time.Second

// Collect deletes the unit files that no unit, rollout, move, release or recovery point refers to, and the records of
// their images. So it does with the contents and the secrets of releases. It also forgets the loaded images whose names no unit has had for a week. Otherwise it
// deletes only the keys that its last call has returned, unless they were written since. Call it again
// until it returns none.
func (r *Registry) Collect(ctx context.Context, last map[string]uint64) (unused map[string]uint64, _ error) {
	// fleet 1.0 does not store a file again that exists, so it could refer to one that is about to go.
	if clusterLevel, err := r.Level(ctx); err != nil || clusterLevel < level.Base {
		return nil, err
	}
	if err := r.collectLoaded(ctx); err != nil {
		return last, err
	}
	unused = map[string]uint64{}
	contents := map[string]string{}
	for _, dir := range []string{filesDir, imagesDir, ownDir, secretVersionsDir, releasesDir} {
		// An earlier version may have left thousands of files.
		listing, cancel := context.WithTimeout(ctx, 5*time.Minute)
		ev, err := r.store.Get(listing, r.keys.key(dir), kv.GetOptions{Quorum: true})
		if cancel(); ignoreMissing(err) != nil {
			return last, err
		}
		for _, n := range ev.Node.Nodes {
			unused[n.Key] = n.ModifiedIndex
			if dir == releasesDir {
				contents[n.Key] = n.Value
			}
		}
	}
	all, err := r.readRecords(ctx, r.keys.units(), r.keys.key(movesDir), r.keys.key(groupsDir), r.keys.key(applicationsDir))
	if err != nil {
		return last, err
	}
	keep := func(hash string) {
		delete(unused, r.keys.key(filesDir, hash))
		delete(unused, r.keys.key(imagesDir, hash))
	}
	for _, rec := range all.units {
		if rec.corrupt != nil {
			return nil, fmt.Errorf("unit %s %w, so all files stay", rec.name, errCorrupt)
		}
		for _, h := range rec.hashes() {
			keep(h.String())
		}
	}
	if err := r.keepParts(ctx, all, contents, func(key string) { delete(unused, key) }, keep); err != nil {
		return nil, err
	}
	var versions []record.UnitVersion
	for _, m := range all.moves.byKey {
		if m.Finished() {
			continue
		}
		keep(m.Hash)
		if m.Group.Undo != nil {
			versions = append(versions, m.Group.Undo.Units...)
		}
	}
	for _, g := range all.groups.byID {
		versions = append(versions, versionsOf(g)...)
	}
	for _, v := range versions {
		keep(v.Hash)
	}
	for key, index := range unused {
		if last[key] != index {
			continue
		}
		if err := r.compareAndDelete(ctx, key, kv.Condition{PrevIndex: index}); err == nil {
			delete(unused, key)
		} else if !conditionFailed(err) {
			return unused, err
		}
	}
	return unused, nil
}

// hashes returns the files that a unit refers to.
func (u *unitRecord) hashes() (all []unit.Hash) {
	if u.object != nil {
		all = append(all, u.object.UnitHash)
	}
	if u.secondRun != nil {
		all = append(all, u.secondRun.Hash)
	}
	if r := u.rollout; r != nil {
		all = append(all, r.New, r.Old)
		for _, h := range r.Machines {
			all = append(all, h)
		}
	}
	return all
}
