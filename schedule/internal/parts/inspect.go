//go:build linux

package parts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// lookLimit is the time for a look at the disks of a machine.
const lookLimit = 20 * time.Second

var _ interface {
	backend.VolumeInspector
	backend.CheckInspector
} = puller{}

// ImageCheck implements [backend.CheckInspector].
func (f puller) ImageCheck(ctx context.Context, machine string, u unit.Unit, defaulted []string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookLimit)
	defer cancel()
	chosen, client, runner, err := f.inspector(ctx, machine)
	if err != nil {
		return nil, err
	}
	if client != nil {
		return client.ImageCheck(ctx, chosen.ID, u, defaulted)
	}
	stored, err := f.cfg.records().Unit(ctx, u.Name)
	if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
		return nil, err
	}
	images, err := f.nextImages(ctx, u, stored.Hash != u.File.Hash())
	if err != nil {
		return nil, err
	}
	return friend.Of(runner).ImageCheck(ctx, u, unit.SupplyOptions{Images: images}, defaulted)
}

// ImageVolumes implements [backend.VolumeInspector].
func (f puller) ImageVolumes(ctx context.Context, machine string, u unit.Unit, prepare bool) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, pullLimit)
	defer cancel()
	chosen, client, runner, err := f.inspector(ctx, machine)
	if err != nil {
		return nil, err
	}
	if client != nil {
		return client.ImageVolumes(ctx, chosen.ID, u, prepare)
	}
	o := unit.SupplyOptions{Retry: true}
	if o.Images, err = f.nextImages(ctx, u, prepare); err != nil {
		return nil, err
	}
	if !prepare {
		targets, _, err := friend.Of(runner).ImageVolumes(ctx, u, o, false)
		return targets, err
	}
	o.Login, err = f.cfg.records().Login(ctx)
	if _, isInvalid := errors.AsType[*record.InvalidError](err); err != nil && !isInvalid { // a pull may work without the login
		return nil, err
	}
	targets, fetched, err := friend.Of(runner).ImageVolumes(ctx, u, o, true)
	if err != nil {
		return nil, err
	}
	next, err := record.Unit{Name: u.Name, DesiredState: record.Launched}.WithFile(proposal.WithVolumes(u.File, targets))
	if err != nil {
		return nil, err
	}
	// The unit must run the image that these paths are from. Its machine can then copy it from this one.
	maps.DeleteFunc(fetched, func(name string, image unit.Image) bool { return image.IsLocal() || !o.Images[name].IsLocal() })
	if _, err := f.cfg.records().PinImages(ctx, next, chosen.ID, fetched, false); err != nil {
		return nil, err
	}
	return targets, f.adopt(ctx, runner, next, chosen)
}

// inspector chooses a machine with Podman. It returns the runner if that is this machine, and else a client.
func (f puller) inspector(ctx context.Context, machine string) (record.Machine, *api.Client, *quadlet.Runner, error) {
	chosen, err := f.choose(ctx, machine)
	if errors.Is(err, errNoPodman) {
		err = fmt.Errorf("%w: %w", err, errors.ErrUnsupported)
	}
	if err != nil {
		return chosen, nil, nil, err
	}
	if chosen.ID != f.cfg.Machine.ID {
		client, err := f.client(ctx, chosen.ID)
		return chosen, client, nil, err
	}
	if f.podman == nil {
		return chosen, nil, nil, errors.ErrUnsupported
	}
	return chosen, nil, f.podman, nil
}

// nextImages returns the images that a file would have as the next version of its unit.
func (f puller) nextImages(ctx context.Context, u unit.Unit, mayRefresh bool) (unit.Images, error) {
	images := u.File.Images()
	stored, err := f.cfg.records().Unit(ctx, u.Name)
	if errors.Is(err, recordstore.ErrUnitNotFound) {
		return images, nil
	}
	if err != nil {
		return nil, err
	}
	present, err := f.cfg.records().Images(ctx, stored, f.cfg.Machine.ID)
	for _, use := range unit.ProfileOf(u.Name, u.File).Images {
		image, isPinned := present[use.Name]
		isRefreshed := use.Refresh && mayRefresh
		if isPinned && !isRefreshed && images[use.Name].IsLocal() {
			images[use.Name] = image
		}
	}
	return images, err
}

// adopt saves the anonymous volumes of a unit. Their records keep its next version on this machine.
func (f puller) adopt(ctx context.Context, runner *quadlet.Runner, next record.Unit, self record.Machine) error {
	names, err := friend.Of(runner).AdoptVolumes(ctx, unit.Unit{Name: next.Name, File: next.File})
	if err != nil || len(names) == 0 {
		return err
	}
	records, err := f.cfg.records().Volumes(ctx)
	if err != nil {
		return err
	}
	next.Profile.Volumes = slices.DeleteFunc(slices.Clone(next.Profile.Volumes), func(v unit.Volume) bool {
		isRecorded := slices.ContainsFunc(records, func(r record.Volume) bool { return r.Name == v.Name })
		return isRecorded || !slices.Contains(names, v.Name)
	})
	layout := layout.New([]record.Unit{next}, []record.Machine{self}, records)
	return f.cfg.records().RecordVolumes(ctx, layout, next.Name, self.ID)
}

// FindVolumes implements [backend.VolumeInspector].
func (f puller) FindVolumes(ctx context.Context, machine string, names []string) (map[string]unit.VolumePresence, error) {
	ctx, cancel := context.WithTimeout(ctx, lookLimit)
	defer cancel()
	if machine != f.cfg.Machine.ID {
		client, err := f.client(ctx, machine)
		if err != nil {
			return nil, err
		}
		return client.FindVolumes(ctx, machine, names)
	}
	if f.podman == nil {
		return nil, errors.ErrUnsupported
	}
	var found map[string]unit.VolumePresence
	done := make(chan error, 1)
	go func() { // a call that hangs on a disk cannot be interrupted
		var err error
		found, err = findVolumes(ctx, f.podman, names)
		done <- err
	}()
	select {
	case err := <-done:
		return found, err
	case <-ctx.Done():
		return nil, errors.New("its disk or Podman does not answer")
	}
}

// findVolumes adds the marks to the answers about absolute paths, and volumes of Podman.
func findVolumes(ctx context.Context, runner *quadlet.Runner, places []string) (map[string]unit.VolumePresence, error) {
	all, err := friend.Of(runner).FindVolumes(ctx, places)
	for place, found := range all {
		if !found.Exists || found.IsEmpty {
			continue
		}
		v := unit.Volume{Name: place, Source: place}
		if name, isFolder := strings.CutPrefix(place, quadlet.DefaultDataDir+"/"); isFolder {
			v = unit.Volume{Name: name, Source: "./" + name}
		}
		found.Mark, _ = runner.VolumeMark(ctx, v) // many files have none
		all[place] = found
	}
	return all, err
}
