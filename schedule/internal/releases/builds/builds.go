// Package builds records what each image was built from. That is no part of a unit, because a change of the context
// that leaves the image as it is must restart nothing.
package builds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/unit"
)

const (
	// dir has a key for each image, named by its ID.
	dir        = "/_coreos.com/strake/builds"
	maxSources = 16
	// unusedLife is the time for which the record of an image stays that no unit names.
	unusedLife = 24 * time.Hour
)

type record struct {
	// Sources has each unit.Build.Source that has given the image, the latest first.
	Sources []string `json:"sources"`
	// Time is the end of the last build.
	Time time.Time `json:"time"`
}

func decode(n kv.Node) (r record) {
	_ = json.Unmarshal([]byte(n.Value), &r) // a damaged record costs one build
	return r
}

func (r record) encode() string {
	text, _ := json.Marshal(r) // cannot fail for this type
	return string(text)
}

// read returns the zero Node for a missing key.
func read(ctx context.Context, store kv.Store, key string) (kv.Node, error) {
	ev, err := store.Get(ctx, key, kv.GetOptions{Quorum: true})
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return kv.Node{}, fmt.Errorf("read the records of builds: %w", err)
	}
	return ev.Node, nil
}

// isRace reports whether another machine has changed a record since it was read.
func isRace(err error) bool {
	return errors.Is(err, kv.ErrCompareFailed) || errors.Is(err, kv.ErrKeyExists) || errors.Is(err, kv.ErrKeyNotFound)
}

// Sources returns each [unit.Build.Source] that has lately given the image with an ID, or nil.
func Sources(ctx context.Context, store kv.Store, id string) ([]string, error) {
	n, err := read(ctx, store, kv.Join(dir, id))
	return decode(n).Sources, err
}

// AddSource records that a source has given the image with an ID.
func AddSource(ctx context.Context, store kv.Store, id, source string) error {
	key := kv.Join(dir, id)
	for {
		stored, err := read(ctx, store, key)
		if err != nil {
			return err
		}
		r := decode(stored)
		before := r.encode()
		others := slices.DeleteFunc(r.Sources, func(other string) bool { return other == source })
		r.Sources = append([]string{source}, others[:min(len(others), maxSources-1)]...)
		r.Time = time.Now().UTC()
		if stored.Key == "" {
			_, err = store.Create(ctx, key, r.encode(), kv.CreateOptions{})
		} else {
			value := level.KeepUnknownFields(stored.Value, before, r.encode())
			_, err = store.CompareAndSwap(ctx, key, value, kv.Condition{PrevIndex: stored.ModifiedIndex}, kv.UpdateOptions{})
		}
		if err == nil {
			return nil
		}
		if !isRace(err) {
			return fmt.Errorf("record the build of image %s: %w", id, err)
		}
	}
}

// Collect deletes the old records of the images that the cluster no longer needs. It calls needed only if there
// is a record.
func Collect(ctx context.Context, store kv.Store, needed func(context.Context) ([]unit.Image, error)) error {
	all, err := read(ctx, store, dir)
	if len(all.Nodes) == 0 {
		return err
	}
	images, err := needed(ctx)
	if err != nil {
		return err
	}
	isNeeded := map[string]bool{}
	for _, image := range images {
		for _, id := range image.IDs {
			isNeeded[id] = true
		}
	}
	for _, n := range all.Nodes {
		if isNeeded[path.Base(n.Key)] || time.Since(decode(n).Time) < unusedLife {
			continue
		}
		_, err := store.CompareAndDelete(ctx, n.Key, kv.Condition{PrevIndex: n.ModifiedIndex})
		if err != nil && !isRace(err) {
			return fmt.Errorf("delete the record of a build: %w", err)
		}
	}
	return nil
}
