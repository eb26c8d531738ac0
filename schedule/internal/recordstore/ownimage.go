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
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type loadedValue struct {
	record.LoadedImage
	// Used is a recent time at which a unit had the name. It counts only if IsDated, as in Update.
	Used    time.Time `json:"used"`
	IsDated bool      `json:"dated,omitempty"`
}

// loadedLife is the time for which a name stays that no unit has.
const loadedLife = 7 * 24 * time.Hour

func (r *Registry) loadedKey(name string) string {
	return r.keys.key(loadedDir, fmt.Sprintf("%.20x", sha256.Sum256([]byte(stored.PlainImageName(name)))))
}

// SetLoadedImage gives a name to an own image. It changes no unit.
func (r *Registry) SetLoadedImage(ctx context.Context, l record.LoadedImage) error {
	if l.Name == "" || !l.Image.IsOwn() {
		return invalid.Errorf("a loaded image needs a name and an ID")
	}
	_, err := r.set(ctx, r.loadedKey(l.Name), encode(loadedValue{LoadedImage: l, Used: l.Time}), 0)
	return err
}

// RemoveLoadedImage forgets a name. Units keep their image. An unknown name is an [*InvalidError].
func (r *Registry) RemoveLoadedImage(ctx context.Context, name string) error {
	exists, err := r.exists(ctx, r.loadedKey(name))
	if err != nil {
		return err
	}
	if !exists {
		return invalid.NotFoundf("no loaded image has the name %q, see: fleetctl image list", name)
	}
	return r.delete(ctx, r.loadedKey(name), kv.DeleteOptions{})
}

// LoadedImages returns the loaded images, sorted by name.
func (r *Registry) LoadedImages(ctx context.Context) (all []record.LoadedImage, _ error) {
	dir, err := r.read(ctx, r.keys.key(loadedDir), false)
	for _, n := range dir.Node.Nodes {
		var v loadedValue
		if json.Unmarshal([]byte(n.Value), &v) == nil && v.Image.IsOwn() { // Collect deletes a damaged record
			all = append(all, v.LoadedImage)
		}
	}
	slices.SortFunc(all, func(a, b record.LoadedImage) int { return strings.Compare(a.Name, b.Name) })
	return all, ignoreMissing(err)
}

// collectLoaded deletes the names that no unit has had for loadedLife. They all stay while the clocks differ.
func (r *Registry) collectLoaded(ctx context.Context) error {
	dir, err := r.read(ctx, r.keys.key(loadedDir), false)
	isRecent := func(n kv.Node) bool {
		v := decodeLoaded(n)
		return v.IsDated && r.Now().Sub(v.Used).Abs() < 24*time.Hour
	}
	due := slices.DeleteFunc(slices.Clone(dir.Node.Nodes), isRecent)
	if len(due) == 0 {
		return ignoreMissing(err)
	}
	now, err := r.AgreedTime(ctx)
	if errors.Is(err, ErrClocksDiffer) {
		return nil
	}
	if err != nil {
		return err
	}
	units, err := r.Units(ctx)
	if err != nil {
		return err
	}
	for _, n := range due {
		if err := r.ageLoaded(ctx, n, units, now); err != nil && !conditionFailed(err) {
			return err
		}
	}
	return nil
}

func decodeLoaded(n kv.Node) (v loadedValue) {
	_ = json.Unmarshal([]byte(n.Value), &v) // a damaged record has no image
	return v
}

// ageLoaded renews or deletes one name.
func (r *Registry) ageLoaded(ctx context.Context, n kv.Node, units []record.Unit, now stored.AgreedTime) error {
	v := decodeLoaded(n)
	isUsed := slices.ContainsFunc(units, func(u record.Unit) bool {
		return slices.ContainsFunc(u.Profile.Images, func(use unit.ImageUse) bool { return v.Matches(use.Name) })
	})
	unchanged := kv.Condition{PrevIndex: n.ModifiedIndex}
	switch {
	case !v.Image.IsOwn():
		return r.compareAndDelete(ctx, n.Key, unchanged)
	case isUsed || !v.IsDated || stored.IsInFuture(v.Used, now.Now):
		before := encode(v)
		v.Used = now.Now
		v.IsDated = true
		_, err := r.compareAndSwap(ctx, n.Key, level.KeepUnknownFields(n.Value, before, encode(v)), unchanged, 0)
		return err
	case now.Age(v.Used) <= loadedLife:
		return nil
	}
	text := "the loaded image " + v.Name + " is forgotten: no unit has had it for a week"
	if err := r.RecordEvent(ctx, record.Event{ID: fmt.Sprint("end of ", n.Key, n.ModifiedIndex), Kind: record.EventData, Text: text}); err != nil {
		return err
	}
	return r.compareAndDelete(ctx, n.Key, unchanged)
}

// pinOwnImages records the own images that a file names, so that the machines keep them even if no unit runs the file.
func (r *Registry) pinOwnImages(ctx context.Context, f *unit.File) error {
	own := f.Images()
	maps.DeleteFunc(own, func(_ string, image unit.Image) bool { return !image.IsOwn() })
	if len(own) == 0 {
		return nil
	}
	_, err := r.updateImages(ctx, f.Hash(), func(v imagesValue) (changed bool, _ error) {
		for name, image := range own {
			v.set("", name, image)
		}
		return true, nil // also if it is equal, to keep Collect away
	})
	return err
}
