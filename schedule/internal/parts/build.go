//go:build linux

package parts

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/buildcontext"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/builds"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// buildSweepInterval is the time between two calls of SweepBuilds.
const buildSweepInterval = time.Hour

// builder is the backend.Builder of a machine. It passes a build on if another machine suits it better.
type builder struct {
	*Set
}

// newBuilder returns nil if a built image could not reach the other machines, or could not be recorded.
func (f *Set) newBuilder() backend.Builder {
	if f.podman != nil && f.node.ShareImages && f.node.BuildStore != nil {
		return builder{f}
	}
	return nil
}

func (f builder) Build(ctx context.Context, b unit.Build, files io.Reader, output io.Writer) (unit.Image, error) {
	machine, err := f.choose(ctx, b.Arch)
	if err != nil {
		return unit.Image{}, err
	}
	if machine == f.cfg.Machine.ID {
		return f.buildHere(ctx, b, files, output)
	}
	client, err := f.client(ctx, machine)
	if err != nil {
		return unit.Image{}, err
	}
	return client.Build(ctx, b, files, output)
}

// choose returns the machine for a build. It must be the same each time, because only that machine has the cache.
// An open machine comes before a cordoned one, and this machine before the others.
func (f builder) choose(ctx context.Context, arch string) (id string, _ error) {
	machines, err := f.imageMachines(ctx)
	if err != nil {
		return "", err
	}
	machines = slices.DeleteFunc(machines, func(m record.Machine) bool { return m.Facts["arch"] != arch })
	if len(machines) == 0 {
		return "", fmt.Errorf("no machine has Podman and the architecture %s", arch)
	}
	rank := func(m record.Machine) (penalty int) {
		if m.Conditions[record.CannotContain] != "" || m.Conditions[record.CannotWrite] != "" {
			penalty += 4
		}
		if m.State != schedule.Open {
			penalty += 2
		}
		if !f.isSelf(m) {
			penalty++
		}
		return penalty
	}
	best := slices.MinFunc(machines, func(a, b record.Machine) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.ID, b.ID)) })
	return best.ID, nil
}

func (f builder) buildHere(ctx context.Context, b unit.Build, files io.Reader, output io.Writer) (unit.Image, error) {
	login, err := f.cfg.records().Login(ctx)
	if err != nil {
		return unit.Image{}, err
	}
	names, _ := f.cfg.records().Names(ctx) // without them, it is the short ID
	name := names.Of(f.cfg.Machine.ID)
	if b.Flags, err = f.withLoadedBases(ctx, b); err != nil {
		return unit.Image{}, fmt.Errorf("on %s: %w", name, err)
	}
	output = &headedWriter{w: output, heading: "Building on " + name + "\n"}
	o := podmanhost.BuildOptions{Context: files, Output: output, Login: login, Bridge: f.confinement().BuildBridge}
	id, err := f.images.Build(ctx, b, o)
	if err != nil {
		return unit.Image{}, fmt.Errorf("on %s: %w", name, err)
	}
	image, err := f.keepNewImage(ctx, b.Image, id, output)
	if err != nil {
		return unit.Image{}, fmt.Errorf("on %s: %w", name, err)
	}
	if image.IDs[b.Arch] == "" {
		return unit.Image{}, fmt.Errorf("on %s: the image is not for %s, because its base is not: set the platform of the base, or build it elsewhere", name, b.Arch)
	}
	if b.Source == "" {
		return image, nil
	}
	return image, builds.AddSource(ctx, f.node.BuildStore, id, b.Source)
}

// withLoadedBases gets the loaded images that a Dockerfile names. It returns the flags of the build, and one for each of them.
func (f builder) withLoadedBases(ctx context.Context, b unit.Build) (flags []string, _ error) {
	loaded, err := f.cfg.records().LoadedImages(ctx)
	if err != nil {
		return nil, err
	}
	flags = slices.Clone(b.Flags)
	for _, name := range buildcontext.Bases(string(b.Dockerfile)) {
		prefix := "--build-context=" + name + "="
		isOtherBuild := slices.ContainsFunc(flags, func(flag string) bool { return strings.HasPrefix(flag, prefix) })
		i := slices.IndexFunc(loaded, func(l record.LoadedImage) bool { return l.Matches(name) })
		if isOtherBuild || i < 0 {
			continue
		}
		base := loaded[i].Image
		id := base.IDs[b.Arch]
		if id == "" {
			return nil, fmt.Errorf("the loaded base %s is not for %s: add that architecture with fleetctl image load --add", name, b.Arch)
		}
		base.IDs = map[string]string{b.Arch: id}
		if err := f.images.CopyImage(ctx, base); err != nil {
			return nil, fmt.Errorf("get the loaded base %s: %w", name, err)
		}
		flags = append(flags, prefix+"container-image://"+id)
	}
	return flags, nil
}

func (f builder) BuildSources(ctx context.Context, ids []string) (map[string][]string, error) {
	all := map[string][]string{}
	for _, id := range ids {
		sources, err := builds.Sources(ctx, f.node.BuildStore, id)
		if err != nil {
			return nil, err
		}
		if sources != nil && f.hasImage(ctx, id) {
			all[id] = sources
		}
	}
	return all, ctx.Err()
}

// sweepBuilds removes old build caches and records until ctx ends.
func (f *Set) sweepBuilds(ctx context.Context) error {
	for ok := f.podman != nil; ok; {
		if err := f.images.SweepBuilds(ctx); err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("the build cache cannot be cleaned", "err", err)
		}
		f.collectBuilds(ctx)
		ok = wait.Sleep(ctx, buildSweepInterval) == nil
	}
	return nil
}

// headedWriter writes a heading before the first output.
type headedWriter struct {
	w       io.Writer
	heading string
}

func (h *headedWriter) Write(p []byte) (int, error) {
	if heading := h.heading; heading != "" {
		h.heading = ""
		if _, err := io.WriteString(h.w, heading); err != nil {
			return 0, err
		}
	}
	return h.w.Write(p)
}

func (f *Set) collectBuilds(ctx context.Context) {
	if f.node.BuildStore == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	needed := func(ctx context.Context) ([]unit.Image, error) {
		kept, err := f.cfg.records().KeptImages(ctx, &f.imageCache)
		return recordstore.ImagesOf(kept), err
	}
	if err := builds.Collect(ctx, f.node.BuildStore, needed); err != nil {
		f.cfg.Logger.Debug("failed to delete the old records of builds, retrying", "err", err)
	}
}
