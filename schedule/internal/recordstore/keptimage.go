package recordstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the rule for the end of an image. The cluster keeps an image while the store names it: in a release,
// under a loaded name, or in the record of a unit file. Collect decides how long these records stay.

// KeptImage is an image that the cluster keeps, for one architecture.
type KeptImage struct {
	ID    string
	Image unit.Image
	// Release is the latest release with the image, or the zero value.
	Release record.Release

	age       int  // counts the releases after Release
	isAwaited bool // a release that is under way, or a loaded name, may give it to a unit at any time
}

// unreleased is the age of an image that no release has.
const unreleased = math.MaxInt

// String returns "the image 3f2a1b9c0d12 of app", and adds the release.
func (k KeptImage) String() string {
	text := fmt.Sprintf("the image %.12s of %s", k.ID, k.Image.Repository)
	if k.Release.Number != 0 {
		text += " from " + k.Release.String()
	}
	return text
}

// ImageCache spares [Registry.KeptImages] all reads but one while the store is unchanged. The zero value is empty. It is
// safe for concurrent use.
type ImageCache struct {
	mu   sync.Mutex
	last imageRecords // guarded by mu
}

// imageRecords is all that the store says about images at one index. It is immutable.
type imageRecords struct {
	index    uint64
	kept     []KeptImage
	byFile   map[string][]unit.Image    // by hash
	contents map[string]release.Content // by ID; a content never changes
}

// KeptImages returns the images that the cluster keeps, those of the latest releases first. The result must not be modified.
func (r *Registry) KeptImages(ctx context.Context, c *ImageCache) ([]KeptImage, error) {
	all, err := r.readImageRecords(ctx, c)
	return all.kept, err
}

// ImagesOf returns the images without their IDs and releases.
func ImagesOf(kept []KeptImage) (all []unit.Image) {
	for _, k := range kept {
		all = append(all, k.Image)
	}
	return all
}

func (r *Registry) readImageRecords(ctx context.Context, c *ImageCache) (imageRecords, error) {
	c.mu.Lock()
	last := c.last
	c.mu.Unlock()
	loaded, err := r.read(ctx, r.keys.key(loadedDir), false) // first: a unit may take an image before its name goes
	if e, ok := errors.AsType[*kv.Error](err); ok && e.Code == kv.CodeKeyNotFound {
		loaded.Index = e.Index
		err = nil
	}
	isUnchanged := last.index != 0 && loaded.Index == last.index
	if err != nil || isUnchanged {
		return last, err
	}
	next := imageRecords{index: loaded.Index, contents: map[string]release.Content{}}
	found := keptByID{}
	for _, n := range loaded.Node.Nodes {
		found.add(KeptImage{age: unreleased, isAwaited: true}, decodeLoaded(n).Image)
	}
	if next.byFile, err = r.readImagesByFile(ctx); err != nil {
		return last, err
	}
	histories, err := r.read(ctx, r.keys.key(applicationsDir), false)
	if ignoreMissing(err) != nil {
		return last, err
	}
	for _, n := range histories.Node.Nodes {
		h := decodeHistory(&n)
		for _, e := range h.Entries {
			content, isKnown := last.contents[e.Content]
			if !isKnown {
				if content, err = r.contentOrNone(ctx, e); err != nil {
					return last, err
				}
			}
			next.contents[e.Content] = content
			found.addRelease(h.Present(), e, content, next.byFile)
		}
	}
	for _, hash := range slices.Sorted(maps.Keys(next.byFile)) {
		found.add(KeptImage{age: unreleased}, next.byFile[hash]...)
	}
	next.kept = slices.SortedFunc(maps.Values(found), func(a, b KeptImage) int { return cmp.Or(cmp.Compare(a.age, b.age), cmp.Compare(a.ID, b.ID)) })
	c.mu.Lock()
	c.last = next
	c.mu.Unlock()
	return next, nil
}

func (r *Registry) readImagesByFile(ctx context.Context) (map[string][]unit.Image, error) {
	dir, err := r.read(ctx, r.keys.key(imagesDir), false)
	byFile := map[string][]unit.Image{}
	for _, n := range dir.Node.Nodes {
		var v imagesValue
		if json.Unmarshal([]byte(n.Value), &v) == nil { // the machines fill a damaged record again
			byFile[kv.Base(n.Key)] = v.all()
		}
	}
	return byFile, ignoreMissing(err)
}

// contentOrNone takes a lost or damaged content for an empty one. Collect then deletes no file, so the images stay.
func (r *Registry) contentOrNone(ctx context.Context, e release.Entry) (c release.Content, _ error) {
	ev, err := r.read(ctx, r.keys.key(releasesDir, e.Content), false)
	if json.Unmarshal([]byte(ev.Node.Value), &c) != nil {
		return release.Content{}, ignoreMissing(err)
	}
	return c, nil
}

// keptByID merges the reasons to keep each image.
type keptByID map[string]KeptImage

func (all keptByID) add(reason KeptImage, images ...unit.Image) {
	for _, image := range images {
		for _, id := range IDsOf(image) {
			k, isKnown := all[id]
			if !isKnown || reason.age < k.age {
				k.Release = reason.Release
				k.age = reason.age
			}
			if !isKnown || image.IsOwn() {
				k.Image = image
			}
			k.ID = id
			k.isAwaited = k.isAwaited || reason.isAwaited
			all[id] = k
		}
	}
}

// addRelease also takes the records of the files, because a content gets its images only when its release has succeeded.
func (all keptByID) addRelease(present, e release.Entry, c release.Content, byFile map[string][]unit.Image) {
	reason := KeptImage{Release: e.Release, age: present.Number - e.Number}
	reason.isAwaited = present.IsUnderWay() && slices.Contains([]int{present.Number, present.Base, present.Like}, e.Number)
	for _, images := range c.Images {
		all.add(reason, slices.Collect(maps.Values(images))...)
	}
	for _, m := range c.Units {
		all.add(reason, byFile[m.Hash]...)
	}
}

// IDsOf returns the sorted IDs of an image on all its known architectures.
func IDsOf(image unit.Image) []string {
	ids := slices.Collect(maps.Values(image.IDs))
	if image.ID != "" && !image.IsOwn() && !image.IsLocal() {
		ids = append(ids, image.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// SpareImages returns the kept images that a machine with a full disk may give up, in that order: those of the oldest
// releases first, and last those from a registry that only other machines run. No own image is spare while a unit
// or a present release has it. SpareImages reads all units.
func (r *Registry) SpareImages(ctx context.Context, c *ImageCache, machine string) ([]KeptImage, error) {
	all, err := r.readImageRecords(ctx, c)
	if err != nil {
		return nil, err
	}
	units, err := r.Units(ctx)
	if err != nil {
		return nil, err
	}
	const needed, present, previous = -1, 0, 1
	ages := map[string]int{} // by ID
	limit := func(age int, images []unit.Image) {
		for _, image := range images {
			for _, id := range IDsOf(image) {
				if old, isKnown := ages[id]; !isKnown || age < old {
					ages[id] = age
				}
			}
		}
	}
	for _, u := range units {
		images := slices.Collect(maps.Values(u.File.Images()))
		for _, hash := range filesInUse(u) {
			images = append(images, all.byFile[hash]...)
		}
		limit(present, images)
		if mayRunOn(u, machine) {
			limit(needed, images)
		}
		if u.Application == "" && u.Rollout != nil {
			limit(previous, all.byFile[u.Rollout.Old.String()])
		}
	}
	var spare []KeptImage
	for _, k := range all.kept {
		if age, isLimited := ages[k.ID]; isLimited {
			k.age = min(k.age, age)
		}
		isIrreplaceable := k.age == present && k.Image.IsOwn()
		if k.age != needed && !k.isAwaited && !isIrreplaceable {
			spare = append(spare, k)
		}
	}
	slices.SortStableFunc(spare, func(a, b KeptImage) int { return cmp.Compare(b.age, a.age) })
	return spare, nil
}

// filesInUse returns the hashes of the files that a unit runs, or is about to run.
func filesInUse(u record.Unit) []string {
	hashes := []string{u.Hash.String()}
	if u.RollingOut() {
		hashes = append(hashes, u.Rollout.New.String(), u.Rollout.Old.String())
	}
	if u.Move != nil && u.Move.Group.Undo != nil {
		for _, v := range u.Move.Group.Undo.Units {
			hashes = append(hashes, v.Hash)
		}
	}
	return hashes
}

// mayRunOn reports whether a machine has a unit, is its standby, or may be about to get it.
func mayRunOn(u record.Unit, machine string) bool {
	_, isAsked := u.Stored.Supplies[machine]
	isHere := u.Global() || u.RunsOn(machine) || isAsked
	isUnplaced := u.Machine == "" || u.Move != nil
	return u.DesiredState != record.Inactive && (isHere || isUnplaced)
}
