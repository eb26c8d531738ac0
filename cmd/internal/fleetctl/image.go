package fleetctl

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type imageCmd struct {
	Load   imageLoadCmd   `cmd:"" help:"Hand the output of docker save or podman save to the cluster."`
	List   imageListCmd   `cmd:"" help:"List the loaded images and the units with their names."`
	Remove imageRemoveCmd `cmd:"" help:"Forget the name of a loaded image. Units keep running it."`
}

type imageLoadCmd struct {
	Add  bool   `help:"Keep the images that the name has for other architectures."`
	File string `arg:"" default:"-" help:"Tar file, also with gzip or zstd. Default: standard input."`
}

func (c *imageLoadCmd) Run(ctx context.Context, a *app) error {
	in, err := a.openArchive(c.File)
	if err != nil {
		return err
	}
	defer in.Close()
	if err := a.connect(ctx); err != nil {
		return err
	}
	results, err := a.api.LoadImages(ctx, io.TeeReader(in, &meter{app: a, last: time.Now()}), api.LoadImageOptions{Add: c.Add})
	if err != nil {
		return withoutStatus(err)
	}
	units, _ := a.unbuiltUnits(ctx) // only for the hint
	for _, r := range results {
		a.say("Loaded %s (%s) on %s", r.Name, describeIDs(r.Image), strings.Join(r.Machines, " and "))
		for _, text := range r.Warnings {
			a.warn(deploy.Warning{Text: r.Name + ": " + text})
		}
		others := slices.DeleteFunc(slices.Clone(units), func(u api.Unit) bool { return hasImage(u, r.Image) })
		if users := usersOf(others, r.LoadedImage); users != nil {
			a.say("The next apply rolls it out to %s", strings.Join(users, ", "))
		}
	}
	return nil
}

// describeIDs returns a text such as "amd64 3f2a1b9c0d12, arm64 77d0c1e5a2b4".
func describeIDs(image unit.Image) string {
	var texts []string
	for _, architecture := range slices.Sorted(maps.Keys(image.IDs)) {
		texts = append(texts, fmt.Sprintf("%s %.12s", architecture, image.IDs[architecture]))
	}
	return strings.Join(texts, ", ")
}

// hasImage reports whether the file of a unit names just these IDs.
func hasImage(u api.Unit, image unit.Image) bool {
	stored, err := u.Stored()
	if err != nil {
		return false
	}
	isSame := func(own unit.Image) bool { return maps.Equal(own.IDs, image.IDs) }
	return slices.ContainsFunc(slices.Collect(maps.Values(stored.File.Images())), isSame)
}

// unbuiltUnits leaves out the units that run the result of a build, because a loaded image of that name does not replace it.
func (a *app) unbuiltUnits(ctx context.Context) ([]api.Unit, error) {
	units, err := a.api.Units(ctx)
	if err != nil {
		return nil, err
	}
	var all []string
	own := map[string][]string{}
	for _, u := range units {
		stored, _ := u.Stored() // an invalid file has no images
		for _, image := range stored.File.Images() {
			if image.IsOwn() {
				own[u.Name] = slices.AppendSeq(own[u.Name], maps.Values(image.IDs))
			}
		}
		all = distinct.Append(all, own[u.Name]...)
	}
	sources, _ := a.api.BuildSources(ctx, all) // only an admin may ask, and others then see all units
	isBuilt := func(id string) bool { return len(sources[id]) > 0 }
	return slices.DeleteFunc(units, func(u api.Unit) bool { return slices.ContainsFunc(own[u.Name], isBuilt) }), nil
}

func usersOf(units []api.Unit, l record.LoadedImage) (names []string) {
	for _, u := range units {
		stored, _ := u.Stored() // an invalid file has no images
		if slices.ContainsFunc(stored.Profile.Images, func(use unit.ImageUse) bool { return l.Matches(use.Name) }) {
			names = append(names, u.Name)
		}
	}
	return names
}

type imageListCmd struct {
	tableFlags
}

func (c *imageListCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	all, err := a.api.LoadedImages(ctx)
	if err != nil {
		return err
	}
	units, err := a.unbuiltUnits(ctx)
	if err != nil {
		return err
	}
	columns := map[string]column[record.LoadedImage]{
		"image":  func(_ context.Context, l record.LoadedImage) string { return l.Name },
		"id":     func(_ context.Context, l record.LoadedImage) string { return describeIDs(l.Image) },
		"loaded": func(_ context.Context, l record.LoadedImage) string { return l.Time.UTC().Format(time.DateTime) },
		"units":  func(_ context.Context, l record.LoadedImage) string { return strings.Join(usersOf(units, l), ",") },
	}
	printTable(ctx, a.out, c.tableFlags, []string{"image", "id", "loaded", "units"}, columns, all)
	return nil
}

type imageRemoveCmd struct {
	Name string `arg:"" help:"Name from image list."`
}

func (c *imageRemoveCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	return withoutStatus(a.api.RemoveLoadedImage(ctx, c.Name))
}
