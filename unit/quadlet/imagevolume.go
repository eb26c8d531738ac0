package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file is about the VOLUME of an image that a Compose file does not list.
//
// A plan asks ImageVolumes for such paths, and adds them to the unit, see composefile.Completion. From then on they
// are volumes like any other. A container without that addition has its data in an anonymous volume of Podman, which
// ends with the container. Before such a container is replaced, AdoptVolumes saves the data:
//
//  1. Create the named volume, and move the folder of the anonymous one into its place. The container notices
//     nothing, because its mount follows the folder. So the writes of its shutdown arrive, too.
//  2. Leave a link behind. Podman later removes only the link.
//  3. Note the volume in adoptedDir, and load the unit again. A service of an earlier release makes a new container at
//     each start, and must find its data if the rollout is late or fails.

// adoptedDir is in Config.DataDir. It has a file for each unit, with the names of the volumes by their targets as JSON.
// RemoveContainers removes the file.
const adoptedDir = ".adopted"

// ImageVolumes returns the paths at which the image of a container has a VOLUME, and the unit mounts nothing. A name
// stands for its image in o.Images, if there is one. If the machine lacks the image, the error is a [*unit.LackError].
// With fetch, ImageVolumes first gets the image as Supply does, and returns it.
func (r plumbing) ImageVolumes(ctx context.Context, u unit.Unit, o unit.SupplyOptions, fetch bool) (targets []string, fetched unit.Images, err error) {
	uses := unit.ProfileOf(u.Name, u.File).Images
	if len(uses) == 0 {
		return nil, nil, nil
	}
	name := uses[0].Name
	image := o.Images[name]
	if fetch {
		if fetched, err = r.supplyImages(ctx, u, o); err != nil {
			return nil, nil, err
		}
		image = fetched[name]
	}
	found, err := r.store.FindVersion(ctx, name, image)
	if err != nil {
		return nil, nil, err
	}
	mounted := listedTargets(u)
	for declared := range found.Config.Volumes {
		if target := path.Join("/", declared); composefile.CanMountAt(target) && !slices.Contains(mounted, target) {
			targets = append(targets, target)
		}
	}
	slices.Sort(targets)
	return slices.Compact(targets), fetched, nil
}

// listedTargets returns the paths at which a container has a mount without its completion.
func listedTargets(u unit.Unit) []string { return uncompleted(u).MountTargets() }

// uncompleted returns the container of a unit without its completion.
func uncompleted(u unit.Unit) podman.Part {
	main, files := u.File.SplitFiles()
	listed, _ := unit.NewFile(slices.DeleteFunc(main.Options(), func(o unit.Option) bool { return o.Section == composefile.CompletionSection })) // from a valid file
	return bundlefile.Open(u.Name, listed, files).Parts[0]
}

// MountTargets returns the paths at which the container of a unit mounts something, and the names of the containers
// whose mounts it also gets.
func MountTargets(u unit.Unit) (targets, containers []string) {
	p := unpack(u).Parts[0]
	return p.MountTargets(), p.VolumeSources()
}

// AdoptVolumes gives the anonymous volumes of a loaded unit the names that they have in its next version, which is
// a Compose service. The unit runs on. The result has these names, also from earlier calls. Supply calls it, too.
func (r plumbing) AdoptVolumes(ctx context.Context, next unit.Unit) (names []string, _ error) {
	q := r.quadlet(next.Name)
	p := unpack(next).Parts[0]
	if q == nil || !p.IsComposeService() {
		return nil, nil
	}
	r.adopting.Lock()
	defer r.adopting.Unlock()
	adopted, err := r.adoptedVolumes(next.Name)
	if err != nil {
		return nil, err
	}
	if !r.mayHaveAnonymousVolumes(ctx) {
		return slices.Sorted(maps.Values(adopted)), nil
	}
	anonymous, err := q.anonymousVolumes(ctx, p.VolumeSources())
	for tries := 1; errors.Is(err, errNoInspection) && tries < maxInspections && wait.Sleep(ctx, time.Second) == nil; tries++ {
		anonymous, err = q.anonymousVolumes(ctx, p.VolumeSources())
	}
	if err != nil {
		return nil, err
	}
	for target, volume := range anonymous {
		wasAdopted := adopted[target] != ""
		adopted[target] = p.VolumeNameFor(target)
		err := r.renameVolume(ctx, volume, adopted[target])
		if wasAdopted && errors.Is(err, fs.ErrNotExist) { // Podman is removing the container, and has removed the link
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("the data in %s cannot be kept: %w", target, err)
		}
	}
	if len(anonymous) > 0 {
		err = r.noteAdopted(ctx, next.Name, adopted)
	}
	for errors.Is(err, unit.ErrInProgress) && wait.Sleep(ctx, time.Second) == nil {
		err = r.noteAdopted(ctx, next.Name, adopted)
	}
	return slices.Sorted(maps.Values(adopted)), err
}

// adoptAhead is AdoptVolumes for the rollout of a service of an earlier release, if no plan has reached this machine.
func (r *Runner) adoptAhead(ctx context.Context, next unit.Unit) error {
	if q := r.quadlet(next.Name); q == nil || q.Definition != "" {
		return nil
	}
	if _, err := friend.Of(r).AdoptVolumes(ctx, next); err != nil {
		return &unit.LackError{Reason: err.Error()} // only a lack stops a rollout
	}
	return nil
}

// noteAdopted does step 3.
func (r *Runner) noteAdopted(ctx context.Context, name string, adopted map[string]string) error {
	text, _ := json.Marshal(adopted) // cannot fail
	r.files.Lock()
	defer r.files.Unlock()
	err := r.openData(func(d dataDir) error {
		if err := d.MkdirAll(adoptedDir, 0o700); err != nil {
			return err
		}
		return d.write(path.Join(adoptedDir, name), shipped{text: string(text), Mode: bundlefile.Mode{Bits: 0o600}})
	})
	q := r.quadlet(name)
	if err != nil || q == nil {
		return err
	}
	keepsContainer := q.Definition != ""
	isUnloading := r.users()[q.Main] == nil
	if keepsContainer || isUnloading || q.source.File == nil {
		return nil
	}
	return r.load(ctx, q.source)
}

// mayHaveAnonymousVolumes is false if the machine has none at all. That saves the look at each container.
func (r *Runner) mayHaveAnonymousVolumes(ctx context.Context) bool {
	dir, err := r.findVolumesDir(ctx)
	if err != nil {
		return true
	}
	all, err := os.ReadDir(dir)
	return err != nil || slices.ContainsFunc(all, func(e fs.DirEntry) bool { return anonymousVolume().MatchString(e.Name()) })
}

// errNoInspection may mean that a container was just being removed. A later list then lacks it.
var errNoInspection = errors.New("cannot be inspected")

const maxInspections = 10

// anonymousVolumes returns their names by target, except those that belong to the named other containers.
func (q *quadlet) anonymousVolumes(ctx context.Context, others []string) (map[string]string, error) {
	all, err := listContainers(ctx)
	if err != nil {
		return nil, err
	}
	volumes := map[string]string{}
	var foreign []string
	for _, c := range all {
		isOwn := q.owns(c.service())
		if !isOwn && !slices.Contains(others, c.Names[0]) {
			continue
		}
		settings := inspect(ctx, c.ID)
		if settings == nil {
			return nil, fmt.Errorf("the container %s %w", c.Names[0], errNoInspection)
		}
		if isOwn {
			maps.Copy(volumes, settings.anonymousVolumes())
		} else {
			foreign = slices.AppendSeq(foreign, maps.Values(settings.anonymousVolumes()))
		}
	}
	maps.DeleteFunc(volumes, func(_, name string) bool { return slices.Contains(foreign, name) })
	return volumes, nil
}

// anonymousVolumes returns their names by target.
func (c *inspection) anonymousVolumes() map[string]string {
	volumes := map[string]string{}
	for _, m := range c.Mounts {
		if anonymousVolume().MatchString(m.Name) {
			volumes[path.Join("/", m.Destination)] = m.Name
		}
	}
	return volumes
}

// renameVolume does steps 1 and 2. It never replaces files, and a retry completes it.
func (r *Runner) renameVolume(ctx context.Context, anonymous, name string) error {
	from, settings, err := r.InspectVolume(ctx, unit.Volume{Name: anonymous})
	if err != nil {
		return err
	}
	if _, err := os.Readlink(from); err == nil {
		return nil
	}
	if err := r.DefineVolume(ctx, unit.Volume{Name: name}, settings); err != nil {
		return err
	}
	to, _, err := r.InspectVolume(ctx, unit.Volume{Name: name})
	if err != nil {
		return err
	}
	if _, err := os.Lstat(from); !errors.Is(err, fs.ErrNotExist) {
		if err := os.Remove(to); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("its volume %s has other data already: remove that volume, or destroy the unit to go on with that volume", name)
		}
		if err := os.Rename(from, to); err != nil {
			return err
		}
	}
	return errors.Join(os.Symlink(to, from), atomicfile.SyncDir(filepath.Dir(to)), atomicfile.SyncDir(filepath.Dir(from)))
}

func (r *Runner) adoptedFile(name string) string {
	return filepath.Join(r.cfg.DataDir, adoptedDir, name)
}

func (r *Runner) adoptedVolumes(name string) (map[string]string, error) {
	volumes := map[string]string{}
	text, err := os.ReadFile(r.adoptedFile(name))
	if err == nil {
		err = json.Unmarshal(text, &volumes)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", r.adoptedFile(name), err)
	}
	return volumes, nil
}

// mountAdopted does step 3 for a service of an earlier release.
func (r *Runner) mountAdopted(p *podman.Part) error {
	if p.IsComposeService() || !composefile.IsService(p.Values("Container", "Label")) {
		return nil
	}
	volumes, err := r.adoptedVolumes(p.Name)
	for _, target := range slices.Sorted(maps.Keys(volumes)) {
		p.AddVolume(volumes[target], target)
	}
	return err
}

// findFleetingVolumes records the paths at which a container has a volume that ends with it.
func (r *Runner) findFleetingVolumes(ctx context.Context, q *quadlet, container string) {
	if !r.mayHaveAnonymousVolumes(ctx) {
		q.fleeting.Store(new([]string))
	} else if c := inspect(ctx, container); c != nil {
		q.fleeting.Store(new(slices.Sorted(maps.Keys(c.anonymousVolumes()))))
	}
}
