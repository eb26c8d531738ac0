//go:build linux

package parts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// No registry has an own image, and a registry may lose the image of a release. So neither must depend on one machine.
// Each such image has keepers, whether or not a unit runs it. The machine that makes an own image hands it to a keeper
// at once. Later the keepers look for themselves, and so replace a lost one.
const (
	keeperCount    = 2
	keeperInterval = 5 * time.Minute
	// noRoomPause follows a copy that has not fit the disk. Each try fills that disk for a moment.
	noRoomPause = time.Hour
)

// keepImages runs until ctx ends.
func (f *Set) keepImages(ctx context.Context) {
	var pausedUntil time.Time
	for wait.Sleep(ctx, keeperInterval) == nil {
		if err := f.makeRoom(ctx); err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("failed to remove old images from a full disk, retrying", "err", err)
		}
		if f.peers == nil || time.Now().Before(pausedUntil) {
			continue
		}
		err := f.copyKeptImages(ctx)
		if err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("failed to keep a spare copy of an image, retrying", "err", err)
		}
		if errors.Is(err, imagearchive.ErrNoSpace) {
			pausedUntil = time.Now().Add(noRoomPause)
		}
	}
}

// makeRoom gives up the cache of builds before any image of a release.
func (f *Set) makeRoom(ctx context.Context) error {
	if !f.images.IsDiskLow() {
		return nil
	}
	return errors.Join(f.images.SweepBuilds(ctx), f.images.MakeRoom(ctx))
}

// copyKeptImages gets the images of which this machine is a keeper. A low disk gets none that it may give up again.
func (f *Set) copyKeptImages(ctx context.Context) (failures error) {
	kept, err := f.cfg.records().KeptImages(ctx, &f.imageCache)
	if len(kept) == 0 || err != nil {
		return err
	}
	machines, err := f.imageMachines(ctx)
	if err != nil {
		return err
	}
	var spare []string
	for _, k := range kept {
		rank := slices.IndexFunc(rankKeepers(machines, k.Image), f.isSelf)
		isKeeper := rank >= 0 && rank < keeperCount
		hasKeepers := k.Image.IsOwn() || k.Release.Number != 0
		if !isKeeper || !hasKeepers {
			continue
		}
		if spare == nil && f.images.IsDiskLow() {
			if spare, err = f.spareImages(ctx); err != nil {
				return errors.Join(failures, err)
			}
		}
		if slices.Contains(spare, k.ID) {
			continue
		}
		err := f.images.KeepCopy(ctx, k.Image, k.ID)
		if err != nil && !errors.Is(err, imagearchive.ErrNoSource) { // the unit or the backup that needs it reports that
			failures = errors.Join(failures, fmt.Errorf("copy %s: %w", k, err))
		}
		if errors.Is(err, imagearchive.ErrNoSpace) {
			break
		}
	}
	return failures
}

// spareImages returns the IDs of the images that this machine may give up, in that order. The result is not nil.
func (f *Set) spareImages(ctx context.Context) ([]string, error) {
	spare, err := f.cfg.records().SpareImages(ctx, &f.imageCache, f.cfg.Machine.ID)
	ids := make([]string, len(spare))
	for i, k := range spare {
		ids[i] = k.ID
	}
	return ids, err
}

// reportLostImage records that a full disk has given up an image.
func (f *Set) reportLostImage(ctx context.Context, id string) {
	kept, _ := f.cfg.records().KeptImages(ctx, &f.imageCache) // after an error, these are the last known ones
	at := slices.IndexFunc(kept, func(k recordstore.KeptImage) bool { return k.ID == id })
	if at < 0 {
		return
	}
	f.reportImage(ctx, fmt.Sprintf("has deleted its copy of %s: its disk is full", kept[at]))
}

func (f *Set) reportMendedImage(ctx context.Context, name string, damage error) {
	f.cfg.Logger.Warn("a damaged image is mended", "image", name, "damage", damage)
	f.reportImage(ctx, "has fetched the image "+name+" again, because its files were damaged; check its disk unless it has lost power")
}

// reportImage records a sentence about this machine.
func (f *Set) reportImage(ctx context.Context, text string) {
	names, _ := f.cfg.records().Names(ctx) // without them, it is the short ID
	e := record.Event{Kind: record.EventData, Machine: f.cfg.Machine.ID, MachineName: names.Of(f.cfg.Machine.ID)}
	e.Text = e.MachineName + " " + text
	if err := f.cfg.records().RecordEvent(ctx, e); err != nil {
		f.cfg.Logger.Warn("failed to record an event", "event", e.Text, "err", err)
	}
}

var _ backend.ImageChecker = puller{}

// CheckImages returns a *unit.LackError if the cluster cannot get one of the images of a unit. It asks the machines
// first, and then the backups or the registry. If it cannot ask the machines, it leaves the answer to the rollout.
func (f puller) CheckImages(ctx context.Context, u unit.Unit, images unit.Images) error {
	if f.podman == nil || f.peers == nil {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(images)) {
		image := images[name]
		ids := recordstore.IDsOf(image)
		if image.IsLocal() || slices.ContainsFunc(ids, func(id string) bool { return f.hasImage(ctx, id) }) {
			continue
		}
		var reason string
		if image.IsOwn() {
			reason = f.whyNotInBackups(ctx, ids)
		} else {
			reason = f.whyNotInRegistry(ctx, u, name, image)
		}
		if reason != "" && ctx.Err() == nil {
			return &unit.LackError{Reason: fmt.Sprintf("no machine that is up has the image %s (%.12s), and %s", name, cmp.Or(ids...), reason)}
		}
	}
	return ctx.Err()
}

// whyNotInBackups returns "" if the backups have an image for any of its architectures.
func (f *Set) whyNotInBackups(ctx context.Context, ids []string) string {
	err := imagearchive.ErrNoSource
	for _, id := range ids {
		if f.keeper != nil && errors.Is(err, imagearchive.ErrNoSource) {
			err = f.keeper.FindImage(ctx, id)
		}
	}
	switch {
	case err == nil:
		return ""
	case errors.Is(err, imagearchive.ErrNoSource):
		return "no backup has it"
	}
	return "the backups cannot be read: " + err.Error()
}

// whyNotInRegistry pulls an image, and returns "" if that works, or if this machine cannot tell.
func (f *Set) whyNotInRegistry(ctx context.Context, u unit.Unit, name string, image unit.Image) string {
	if len(image.IDs) > 0 && image.IDs[runtime.GOARCH] == "" {
		return ""
	}
	login, _ := f.cfg.records().Login(ctx) // a pull may work without it
	err := friend.Of(f.podman).GetImage(ctx, u, name, unit.SupplyOptions{Images: unit.Images{name: image}, Login: login, Retry: true})
	if lack, isLack := errors.AsType[*unit.LackError](err); isLack {
		return "its registry does not give it: " + lack.Reason
	}
	return ""
}
