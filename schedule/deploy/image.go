package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A pull adds its images to the file of a unit, see unit.File.WithImages. The folder does not have them, so
// a plan compares the files without them. After an edit, the server passes them on to the new file.

// hasAdditions reports whether a stored file has more than its folder.
func hasAdditions(f *unit.File) bool {
	return len(f.Images()) > 0 || f.Overwrites() || slices.ContainsFunc(f.Options(), func(o unit.Option) bool { return o.Section == composefile.CompletionSection })
}

// stored returns a unit with the images of its last pull, and with its completion.
func (c cluster) stored(name string) record.Unit {
	if u, ok := c.pulled[name]; ok {
		return u
	}
	return c.units[name]
}

// version returns a file of the folder as the unit has it. A new instance gets it as the others have it.
func (c cluster) version(name string, f *unit.File) *unit.File {
	if len(c.pulled) == 0 {
		return f
	}
	_, exists := c.units[name]
	template, hash := unit.Name(name).Template(), f.Hash()
	for _, other := range slices.Sorted(maps.Keys(c.pulled)) {
		isSibling := !exists && template != "" && template != name && (other == template || unit.Name(other).Template() == template)
		if (other == name || isSibling) && c.units[other].Hash == hash {
			return c.pulled[other].File
		}
	}
	return f
}

// puller asks the cluster for the latest images, once for all instances of a template.
type puller struct {
	client *api.Client
	latest map[string]unit.Images
}

// pull returns the file with the latest images, and a list of the images that are new for the unit. If no
// image is new, it returns the file unchanged.
func (p *puller) pull(ctx context.Context, old record.Unit, u unit.Unit) (_ *unit.File, changed []unit.Image, err error) {
	uses := unit.ProfileOf(u.Name, u.File).Images
	if len(uses) == 0 || unit.Name(u.Name).IsTemplate() {
		return u.File, nil, nil
	}
	key := fmt.Sprint(u.File.WithImages(nil).Hash(), uses)
	if p.latest[key] == nil {
		if p.latest[key], err = p.client.PullImages(ctx, old.Machine, u); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", u.Name, requestError{err})
		}
	}
	if changed, err = p.newFor(ctx, old, p.latest[key]); changed == nil {
		return u.File, nil, err
	}
	return u.File.WithImages(p.latest[key]), changed, nil
}

// newFor returns the images that a unit does not run yet.
func (p *puller) newFor(ctx context.Context, old record.Unit, images unit.Images) (changed []unit.Image, err error) {
	var present unit.Images
	if old.Name != "" {
		if present, err = p.client.Images(ctx, old.Name); err != nil {
			return nil, fmt.Errorf("%s: %w", old.Name, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(images)) {
		if !present.Has(unit.Images{name: images[name]}) {
			changed = append(changed, images[name])
		}
	}
	return changed, nil
}
