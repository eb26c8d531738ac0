package registry

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/unit"
)

// buildValue records what an image was built from. It is no part of a unit, because a change of the context that
// leaves the image as it is must restart nothing.
type buildValue struct {
	// Sources has each unit.Build.Source that has given the image, the latest first.
	Sources []string `json:"sources"`
	// Time is that of the last build.
	Time time.Time `json:"time"`
}

const (
	maxSources = 16
	// unusedBuildLife is the time for which the record of an image stays that no unit names.
	unusedBuildLife = 24 * time.Hour
)

// BuildSources returns each [unit.Build.Source] that has lately given the image with an ID, or nil.
func (r *Registry) BuildSources(ctx context.Context, id string) ([]string, error) {
	v, _, err := r.readBuild(ctx, id)
	return v.Sources, err
}

// AddBuildSource records that a source has given the image with an ID.
func (r *Registry) AddBuildSource(ctx context.Context, id, source string) error {
	for {
		v, stored, err := r.readBuild(ctx, id)
		if err != nil {
			return err
		}
		before := encode(v)
		others := slices.DeleteFunc(v.Sources, func(other string) bool { return other == source })
		v.Sources = append([]string{source}, others[:min(len(others), maxSources-1)]...)
		v.Time = time.Now().UTC()
		if key := r.keys.key(buildsDir, id); stored.Key == "" {
			_, err = r.create(ctx, key, encode(v), 0)
		} else {
			_, err = r.compareAndSwap(ctx, key, kv.KeepUnknownFields(stored.Value, before, encode(v)), kv.Condition{PrevIndex: stored.ModifiedIndex}, 0)
		}
		if !conditionFailed(err) && !errors.Is(err, kv.ErrKeyExists) {
			return about("build of image "+id, err)
		}
	}
}

func (r *Registry) readBuild(ctx context.Context, id string) (v buildValue, stored kv.Node, _ error) {
	ev, err := r.read(ctx, r.keys.key(buildsDir, id), false)
	if err != nil {
		return v, stored, about("build of image "+id, ignoreMissing(err))
	}
	_ = json.Unmarshal([]byte(ev.Node.Value), &v) // a damaged record costs one build
	return v, ev.Node, nil
}

// collectBuilds deletes the old records of the images that the cluster no longer needs.
func (r *Registry) collectBuilds(ctx context.Context) error {
	dir, err := r.read(ctx, r.keys.key(buildsDir), false)
	if err != nil || len(dir.Node.Nodes) == 0 {
		return ignoreMissing(err)
	}
	needed, err := r.OwnImages(ctx)
	if err != nil {
		return err
	}
	for _, n := range dir.Node.Nodes {
		var v buildValue
		_ = json.Unmarshal([]byte(n.Value), &v) // a damaged record is old
		isNeeded := slices.ContainsFunc(needed, func(image unit.Image) bool {
			return slices.ContainsFunc(slices.Collect(maps.Values(image.IDs)), func(id string) bool { return r.keys.key(buildsDir, id) == n.Key })
		})
		if isNeeded || time.Since(v.Time) < unusedBuildLife {
			continue
		}
		if err := r.compareAndDelete(ctx, n.Key, kv.Condition{PrevIndex: n.ModifiedIndex}); err != nil && !conditionFailed(err) {
			return err
		}
	}
	return nil
}
