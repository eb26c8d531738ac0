package recordstore

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file reads and writes the records of releases. See package release.

func historyName(application record.ApplicationName) string {
	return fmt.Sprintf("%.20x", sha256.Sum256([]byte(application)))
}

func (r *Registry) historyKey(application record.ApplicationName) string {
	return r.keys.key(applicationsDir, historyName(application))
}

// decodeHistory returns a history without releases for a damaged value. The next write replaces it.
func decodeHistory(n *kv.Node) (h release.History) {
	if json.Unmarshal([]byte(n.Value), &h) != nil {
		h = release.History{}
	}
	h.Stored = keyOf(n)
	return h
}

// History reads the releases of an application, which may have none.
func (r *Registry) History(ctx context.Context, application record.ApplicationName) (release.History, error) {
	ev, err := r.read(ctx, r.historyKey(application), false)
	h := decodeHistory(&ev.Node)
	h.Application = application
	return h, ignoreMissing(err)
}

// Histories returns the releases of all applications that have some, sorted by application. The cache must have no
// Scope.Machine.
func (c *Cache) Histories() []release.History {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := slices.DeleteFunc(slices.Collect(maps.Values(c.records.histories)), func(h release.History) bool { return len(h.Entries) == 0 })
	slices.SortFunc(all, func(a, b release.History) int { return strings.Compare(string(a.Application), string(b.Application)) })
	return all
}

// History is like [Registry.History].
func (c *Cache) History(application record.ApplicationName) release.History {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.records.histories[historyName(application)]
	h.Application = application
	return h
}

// SetHistory stores a changed copy of a history, and deletes one without releases. It fails with
// record.ErrStaleRelease if another process has written since the read.
func (r *Registry) SetHistory(ctx context.Context, h release.History) (err error) {
	key := r.historyKey(h.Application)
	unchanged := kv.Condition{PrevIndex: h.Stored.Index}
	switch {
	case h.Stored.Index == 0:
		_, err = r.create(ctx, key, encode(h), 0)
	case len(h.Entries) == 0:
		err = r.compareAndDelete(ctx, key, unchanged)
	default:
		before := encode(decodeHistory(&kv.Node{Value: h.Stored.Value}))
		_, err = r.compareAndSwap(ctx, key, level.KeepUnknownFields(h.Stored.Value, before, encode(h), "number"), unchanged, 0)
	}
	if conditionFailed(err) || errors.Is(err, kv.ErrKeyExists) {
		return record.ErrStaleRelease
	}
	return err
}

// Content reads the content of a release. That of the zero Entry is empty.
func (r *Registry) Content(ctx context.Context, e release.Entry) (c release.Content, _ error) {
	if e.Content == "" {
		return c, nil
	}
	ev, err := r.read(ctx, r.keys.key(releasesDir, e.Content), false)
	if err == nil {
		err = json.Unmarshal([]byte(ev.Node.Value), &c)
	}
	return c, about(e.String(), err)
}

// keepContent also writes a content that exists, to keep Collect away.
func (r *Registry) keepContent(ctx context.Context, c release.Content) error {
	_, err := r.set(ctx, r.keys.key(releasesDir, c.ID()), encode(c), 0)
	return err
}

// UnitsOf returns the units of a content with their files and their desired states.
func (r *Registry) UnitsOf(ctx context.Context, application record.ApplicationName, c release.Content) ([]record.Unit, error) {
	units := make([]record.Unit, len(c.Units))
	for i, m := range c.Units {
		hash, err := unit.ParseHash(m.Hash)
		if err != nil {
			return nil, about("unit "+m.Name, err)
		}
		units[i] = record.Unit{Name: m.Name, Hash: hash, DesiredState: m.State, Application: application}
		if !m.Inherits {
			units[i].OwnApplication = application
		}
	}
	return units, r.addFiles(ctx, units)
}

// addFiles completes the units that have only a Hash. An invalid option is no error: a unit may be older than the option.
func (r *Registry) addFiles(ctx context.Context, units []record.Unit) error {
	missing := map[unit.Hash]bool{}
	for _, u := range units {
		if u.File == nil {
			missing[u.Hash] = true
		}
	}
	files := map[unit.Hash]*unit.File{}
	if err := r.readFiles(ctx, slices.Collect(maps.Keys(missing)), files); err != nil {
		return err
	}
	for i, u := range units {
		switch {
		case u.File != nil:
		case files[u.Hash] == nil:
			return invalid.Errorf("unit %s: the cluster lacks its file %s", u.Name, u.Hash.Short())
		default:
			units[i], _ = u.WithFile(files[u.Hash])
		}
	}
	return nil
}

// withImages adds the images that the units of a content have now.
func (r *Registry) withImages(ctx context.Context, c release.Content, units []record.Unit) (release.Content, error) {
	c.Images = nil
	for _, u := range units {
		images, err := r.Images(ctx, u, "")
		if err != nil {
			return c, err
		}
		c.SetImages(u.Name, images)
	}
	return c, nil
}

// keepParts takes the parts of the kept releases out of the unused keys of Collect, which has listed some contents.
func (r *Registry) keepParts(ctx context.Context, all records, listed map[string]string, keepKey func(key string), keepFile func(hash string)) error {
	for _, h := range all.histories {
		for _, e := range h.Entries {
			key := r.keys.key(releasesDir, e.Content)
			var c release.Content
			err := json.Unmarshal([]byte(listed[key]), &c)
			if listed[key] == "" { // it is newer than the list
				c, err = r.Content(ctx, e)
			}
			if err != nil {
				return fmt.Errorf("all files stay: %w", about(e.String(), err))
			}
			keepKey(key)
			for _, m := range c.Units {
				keepFile(m.Hash)
			}
			for name, fingerprint := range c.Secrets {
				keepKey(r.secretVersionKey(name, fingerprint))
			}
		}
	}
	return nil
}

// TrimHistory drops the releases of an application that need not stay. Collect then deletes their parts.
func (r *Registry) TrimHistory(ctx context.Context, application record.ApplicationName) error {
	h, err := r.History(ctx, application) // first: the units of an ended release exist
	if err != nil {
		return err
	}
	units, errUnits := r.Units(ctx)
	groups, errGroups := r.VolumeGroups(ctx)
	if err := errors.Join(errUnits, errGroups); err != nil {
		return err
	}
	trimmed := h.Trimmed(groups, len(release.MembersOf(units, application)) > 0)
	if len(trimmed.Entries) == len(h.Entries) {
		return nil
	}
	if len(trimmed.Entries) == 0 {
		return r.endWithNote(ctx, h)
	}
	return r.SetHistory(ctx, trimmed)
}
