package unit

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// Image identifies the content that the name of an image has stood for. The zero Image means an image that no
// registry has: each machine runs its own.
type Image struct {
	// Repository is the full name without a tag.
	Repository string `json:"repository,omitempty"`
	ID         string `json:"id,omitempty"`
	// Digests belong to the manifests of the image, one for several architectures first. A registry may
	// know only some of them.
	Digests []string `json:"digests,omitempty"`
	// Pulled is true if a registry is known to have had the image.
	Pulled bool `json:"pulled,omitempty"`
}

// IsLocal reports whether the image is the zero Image.
func (i Image) IsLocal() bool { return len(i.Digests) == 0 }

// Same reports whether two images are one version, perhaps for different architectures.
func (i Image) Same(other Image) bool {
	return i.ID == other.ID || slices.ContainsFunc(i.Digests, func(d string) bool { return slices.Contains(other.Digests, d) })
}

// String returns REPOSITORY@DIGEST, or "" for a local image.
func (i Image) String() string {
	if i.IsLocal() {
		return ""
	}
	return i.Repository + "@" + i.Digests[0]
}

// Images has the images of a unit by their names in its files.
type Images map[string]Image

// Has reports whether the images include the same version of each of the others that is not local.
func (all Images) Has(others Images) bool {
	for name, image := range others {
		if !image.IsLocal() && !image.Same(all[name]) {
			return false
		}
	}
	return true
}

// ImageUse is the name of an image in the files of a unit.
type ImageUse struct {
	Name string
	// Refresh is true for Pull=always and Pull=newer: each new file gets the latest image.
	Refresh bool
	// AutoUpdate is true for AutoUpdate=registry.
	AutoUpdate bool
}

// A pull of new images needs a new version of the unit, so it adds them to the file:
//
//	[X-Images]
//	Image=NAME REPOSITORY ID DIGEST...
const imagesSection, imageKey = "X-Images", "Image"

// Images returns the images that [File.WithImages] has added.
func (f *File) Images() Images {
	all := Images{}
	for _, line := range f.Values(imagesSection, imageKey) {
		if words := strings.Fields(line); len(words) > 3 {
			all[words[0]] = Image{Repository: words[1], ID: words[2], Digests: words[3:], Pulled: true}
		}
	}
	return all
}

// WithImages returns f with its pinned images replaced by the given ones. It leaves out local images.
func (f *File) WithImages(all Images) *File {
	options := slices.DeleteFunc(f.Options(), func(o Option) bool { return o.Section == imagesSection })
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if i := all[name]; !i.IsLocal() {
			words := strings.Fields(strings.Join(append([]string{name, i.Repository, i.ID}, i.Digests...), " "))
			options = append(options, Option{Section: imagesSection, Name: imageKey, Value: strings.Join(words, " ")})
		}
	}
	return &File{options: options}
}

// Supplier is a Runner whose units need images and paths of the machine. With it, a unit has the same
// images on each machine and each day.
type Supplier interface {
	// Supply checks the paths of a unit, and then gets the images of its [Profile]. It changes no loaded unit,
	// and may take long. The result has the images that the machine has, also after an error. It may lack an
	// image that the start can get. If the machine cannot run the unit, the error is a [*LackError].
	Supply(ctx context.Context, u Unit, o SupplyOptions) (Images, error)
	// UseImages sets the images for the next calls of Load and [Preparer.Prepare], until Unload.
	UseImages(name string, images Images)
	// KeepImages removes the images that Supply has pulled, unless they are needed now, or were at the last call.
	KeepImages(ctx context.Context, needed []Image) error
}

// SupplyOptions are the options of [Supplier.Supply].
type SupplyOptions struct {
	// Images are the images that the unit must have. Default: a name means what it means on this machine.
	Images Images
	// Adopt prefers the images that the loaded unit runs, if it was started without any.
	Adopt bool
	// Pull asks the registry for the latest images. Supply then checks nothing else.
	Pull bool
	// Routine allows the last result for the unit, if nothing on the machine seems to have changed.
	Routine bool
	// Coming are paths that the machine is about to get.
	Coming []string
	// Login is the content of a containers-auth.json(5). Default: the logins of the machine.
	Login []byte
}

// LackError is the reason why a machine cannot run a unit that other machines may be able to run.
type LackError struct {
	Reason string
	// Path is true if the machine lacks a path or a user, and false for an image.
	Path bool
	// Doubtful is true if a unit that this one depends on may provide it.
	Doubtful bool
}

// Error returns the reason.
func (e *LackError) Error() string { return e.Reason }
