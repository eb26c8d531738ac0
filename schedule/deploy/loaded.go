package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// imageChooser decides which images the next version of each unit names.
type imageChooser struct {
	puller
	cluster cluster
	pulls   bool
	loaded  []record.LoadedImage
}

func newImageChooser(ctx context.Context, client *api.Client, c cluster, pulls bool) (*imageChooser, error) {
	loaded, err := client.LoadedImages(ctx)
	if err != nil {
		return nil, fmt.Errorf("list loaded images: %w", err)
	}
	return &imageChooser{puller: puller{client, map[string]unit.Images{}}, cluster: c, pulls: pulls, loaded: loaded}, nil
}

// choose returns the file for a unit of the folder, and the images that are new for the unit. A name gets the first of these:
//
//  1. the own image that the given file names, which comes from a build
//  2. the loaded image of that name
//  3. with a pull, the latest image in the registry
//  4. the image that the unit has
func (ch *imageChooser) choose(ctx context.Context, u unit.Unit) (_ *unit.File, changed []unit.Image, err error) {
	old := ch.cluster.stored(u.Name)
	usual := ch.cluster.version(u.Name, u.File.WithImages(nil))
	if len(u.File.Images()) > 0 && usual.Hash() != old.Hash {
		usual = u.File
	}
	named := ch.namedImages(u)
	pins := usual.Images()
	if ch.pulls { // the registry gets a name back that is no longer loaded
		maps.DeleteFunc(pins, func(_ string, image unit.Image) bool { return image.IsOwn() })
	}
	maps.Copy(pins, named)
	u.File = usual.WithImages(pins)
	switch {
	case ch.pulls:
		u.File, changed, err = ch.pull(ctx, old, u)
	case len(named) > 0:
		changed, err = ch.newFor(ctx, old, named)
	}
	if changed == nil && (usual.Hash() == old.Hash || len(named) == 0) {
		return usual, nil, err
	}
	return u.File, changed, err
}

// namedImages returns the images that the file of a unit names, and its loaded images. A template names no loaded image: its instances do.
func (ch *imageChooser) namedImages(u unit.Unit) unit.Images {
	named := u.File.Images()
	if len(ch.loaded) == 0 || unit.Name(u.Name).IsTemplate() {
		return named
	}
	for _, use := range unit.ProfileOf(u.Name, u.File).Images {
		i := slices.IndexFunc(ch.loaded, func(l record.LoadedImage) bool { return l.Matches(use.Name) })
		if i >= 0 && !named[use.Name].IsOwn() {
			named[use.Name] = ch.loaded[i].Image
		}
	}
	return named
}
