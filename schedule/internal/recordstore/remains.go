package recordstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/remains"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
	"github.com/strakeproject/strake/schedule/record"
)

// This file reads what package remains decides on.

// tracesLife ends the note of a destroyed application that has left no volume.
const tracesLife = 30 * 24 * time.Hour

func (r *Registry) tracesKey(application record.ApplicationName) string {
	return r.keys.key(tracesDir, historyName(application))
}

// Remains lists all that the cluster has of an application, which may be destroyed already.
func (r *Registry) Remains(ctx context.Context, application record.ApplicationName) (record.Remains, error) {
	c, found, err := r.readRemains(ctx, application)
	if err != nil {
		return record.Remains{}, err
	}
	all := record.Remains{Application: application, Releases: len(c.History(application).Entries), Items: found.Items()}
	for _, u := range c.Units() {
		if remains.IsOf(u, application) {
			all.Units = append(all.Units, u.Name)
		}
	}
	return all, nil
}

func (r *Registry) readRemains(ctx context.Context, application record.ApplicationName) (c *Cache, found remains.Cluster, err error) {
	if application == "" {
		return nil, found, invalid.Errorf("name an application")
	}
	if err := r.checkBaseLevel(ctx); err != nil {
		return nil, found, err
	}
	if c, err = r.snapshot(ctx); err != nil {
		return nil, found, err
	}
	found = remains.Cluster{Volumes: c.Volumes(), Groups: c.VolumeGroups()}
	if err := r.readTraces(ctx, c, application, &found); err != nil {
		return nil, found, err
	}
	loaded, err := r.LoadedImages(ctx)
	for _, l := range loaded {
		found.LoadedImages = append(found.LoadedImages, IDsOf(l.Image)...)
	}
	return c, found, cmp.Or(err, r.readSecretNames(ctx, &found))
}

// readTraces reads the notes after the snapshot, because the engine writes a note before it ends the releases.
func (r *Registry) readTraces(ctx context.Context, c *Cache, application record.ApplicationName, found *remains.Cluster) error {
	notes, err := r.read(ctx, r.keys.key(tracesDir), false)
	if ignoreMissing(err) != nil {
		return err
	}
	all := map[record.ApplicationName]*remains.Traces{}
	of := func(name record.ApplicationName) *remains.Traces {
		all[name] = cmp.Or(all[name], &remains.Traces{Application: name})
		return all[name]
	}
	for _, n := range notes.Node.Nodes {
		if t := new(remains.Traces); json.Unmarshal([]byte(n.Value), t) == nil { // without a note, less is deleted
			all[t.Application] = t
		}
	}
	for _, h := range c.Histories() {
		if err := r.addReleases(ctx, of(h.Application), h); err != nil {
			return err
		}
	}
	for _, u := range c.Units() {
		switch {
		case remains.IsOf(u, application):
			of(application).Add(u)
		case u.Application != "":
			of(u.Application).Add(u)
		default:
			found.Others = append(found.Others, remains.Traces{})
			found.Others[len(found.Others)-1].Add(u)
		}
	}
	found.Own = *of(application)
	delete(all, application)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		found.Others = append(found.Others, *all[name])
	}
	return nil
}

// addReleases adds the units of all releases whose files the store still has.
func (r *Registry) addReleases(ctx context.Context, t *remains.Traces, h release.History) error {
	for _, e := range h.Entries {
		content, err := r.contentOrNone(ctx, e)
		if err != nil {
			return err
		}
		units, err := r.UnitsOf(ctx, h.Application, content)
		if err == nil {
			t.Add(units...)
		} else if !errors.As(err, new(*record.InvalidError)) {
			return err
		}
	}
	return nil
}

// endWithNote deletes a history, and first notes what its releases name. A removal may delete both meanwhile, so a new
// note stays only if the history was still there.
func (r *Registry) endWithNote(ctx context.Context, h release.History) error {
	key := r.tracesKey(h.Application)
	old, errNote := r.read(ctx, key, false)
	volumes, errVolumes := r.Volumes(ctx)
	t := remains.Traces{Application: h.Application}
	_ = json.Unmarshal([]byte(old.Node.Value), &t) // it may be missing
	err := cmp.Or(ignoreMissing(errNote), errVolumes, r.addReleases(ctx, &t, h))
	life := tracesLife
	if slices.ContainsFunc(volumes, func(v record.Volume) bool { return v.Application == h.Application && !v.Forgotten }) {
		life = 0
	}
	var created kv.Event
	switch {
	case err != nil || t.IsEmpty():
	case errNote != nil:
		created, err = r.create(ctx, key, encode(t), life)
	default:
		_, err = r.compareAndSwap(ctx, key, encode(t), kv.Condition{PrevIndex: old.Node.ModifiedIndex}, life)
	}
	if conditionFailed(err) || errors.Is(err, kv.ErrKeyExists) {
		return record.ErrStaleRelease
	}
	if err != nil {
		return err
	}
	h.Entries = nil
	err = r.SetHistory(ctx, h)
	if errors.Is(err, record.ErrStaleRelease) && created.Node.ModifiedIndex != 0 {
		_ = r.compareAndDelete(ctx, key, kv.Condition{PrevIndex: created.Node.ModifiedIndex}) // a surplus note only keeps more
	}
	return err
}

// readSecretNames sets Secrets and Certificates.
func (r *Registry) readSecretNames(ctx context.Context, found *remains.Cluster) error {
	dir, err := r.read(ctx, r.keys.key(secretsDir), false)
	found.Certificates = map[string][]string{}
	for _, n := range dir.Node.Nodes {
		switch name := kv.Base(n.Key); {
		case name == LoginSecret, name == "acme-account", strings.HasPrefix(name, "strake-"):
		case strings.HasPrefix(name, hostcert.SecretPrefix):
			values, err := r.readSecrets(ctx, []string{name})
			if err != nil {
				return err
			}
			if leaf, _, err := hostcert.ParsePEM(values[name]); err == nil {
				found.Certificates[name] = leaf.DNSNames
			}
		default:
			found.Secrets = append(found.Secrets, name)
		}
	}
	return ignoreMissing(err)
}

// UnneededImages returns those of some IDs that no unit, no release and no loaded name has.
func (r *Registry) UnneededImages(ctx context.Context, ids []string) ([]string, error) {
	all, errImages := r.readImageRecords(ctx, &ImageCache{})
	units, errUnits := r.Units(ctx)
	if err := cmp.Or(errImages, errUnits); err != nil {
		return nil, err
	}
	needed := keptByID{}
	for _, k := range all.kept {
		if k.age != unreleased || k.isAwaited {
			needed[k.ID] = k
		}
	}
	for _, u := range units {
		needed.add(KeptImage{}, slices.Collect(maps.Values(u.File.Images()))...)
		for _, hash := range filesInUse(u) {
			needed.add(KeptImage{}, all.byFile[hash]...)
		}
		if u.Rollout != nil {
			needed.add(KeptImage{}, all.byFile[u.Rollout.Old.String()]...)
		}
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return needed[id].ID != "" }), nil
}
