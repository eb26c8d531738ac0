package unit

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Image identifies the content that the name of an image has stood for. There are three kinds:
//
//   - An image from a registry has Digests.
//   - An own image comes from a build or an archive. It has only IDs, and the machines get it from each other.
//   - The zero Image is local: each machine runs what the name means there.
type Image struct {
	// Repository is the full name without a tag.
	Repository string `json:"repository,omitempty"`
	// ID is the ID on one architecture.
	ID string `json:"id,omitempty"`
	// Digests belong to the manifests of the image, and to its index. A registry may know only some of them.
	Digests []string `json:"digests,omitempty"`
	// Pulled is true if a registry is known to have had the image.
	Pulled bool `json:"pulled,omitempty"`
	// IDs has the known IDs by architecture, such as "amd64".
	IDs map[string]string `json:"ids,omitempty"`
	// Copied is true in a result of [Containers.Supply] if the machine has the image from another machine, and
	// so without its digests.
	Copied bool `json:"copied,omitempty"`
}

// IsLocal reports whether the image is the zero Image.
func (i Image) IsLocal() bool { return len(i.Digests)+len(i.IDs) == 0 }

// IsOwn reports whether the image comes from a build or an archive.
func (i Image) IsOwn() bool { return len(i.Digests) == 0 && len(i.IDs) > 0 }

// Same reports whether two images are one version, perhaps for different architectures.
func (i Image) Same(other Image) bool {
	for architecture, id := range i.IDs {
		if id == other.IDs[architecture] {
			return true
		}
	}
	if i.IsOwn() && other.IsOwn() {
		return false
	}
	return i.ID == other.ID || slices.ContainsFunc(i.Digests, func(d string) bool { return slices.Contains(other.Digests, d) })
}

// String returns REPOSITORY@DIGEST, the Tag of an own image, or "" for a local image.
func (i Image) String() string {
	switch {
	case i.IsLocal():
		return ""
	case i.IsOwn():
		return i.Tag()
	}
	return i.Repository + "@" + i.Digests[0]
}

// Tag returns the name under which a machine keeps an image that it has not pulled, such as localhost/strake/app:3f2a1b9c0d12.
func (i Image) Tag() string {
	id := i.ID
	if id == "" && len(i.IDs) > 0 {
		id = i.IDs[slices.Min(slices.Collect(maps.Keys(i.IDs)))]
	}
	return fmt.Sprintf("localhost/strake/%s:%.12s", strings.ToLower(path.Base(cmp.Or(i.Repository, "image"))), id)
}

var (
	architecturePattern = lazy.Regexp(`^[a-z0-9_]{1,20}$`)
	idPattern           = lazy.Regexp(`^[0-9a-f]{64}$`)
)

// IsArchitecture reports whether a text can be a key of Image.IDs.
func IsArchitecture(text string) bool { return architecturePattern().MatchString(text) }

// Images has the images of a unit by their names in its files.
type Images map[string]Image

// Has reports whether the images include the same version of each of the others that is not local. An own image
// must have each architecture of the other one.
func (all Images) Has(others Images) bool {
	for name, image := range others {
		if !image.IsLocal() && !image.Same(all[name]) {
			return false
		}
		for architecture, id := range image.IDs {
			if image.IsOwn() && (all[name].IDs[architecture] != id || !all[name].IsOwn()) {
				return false
			}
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
//	Own=NAME ARCHITECTURE=ID...
const imagesSection, imageKey, ownKey = "X-Images", "Image", "Own"

// parseOwn returns the zero Image for an invalid line.
func parseOwn(line string) (name string, image Image) {
	name, pairs, _ := strings.Cut(line, " ")
	for pair := range strings.FieldsSeq(pairs) {
		architecture, id, _ := strings.Cut(pair, "=")
		if !IsArchitecture(architecture) || !idPattern().MatchString(id) {
			return name, Image{}
		}
		if image.IDs == nil {
			image = Image{Repository: name, ID: id, IDs: map[string]string{}}
		}
		image.IDs[architecture] = id
	}
	if i := strings.LastIndexAny(image.Repository, ":/"); i >= 0 && name[i] == ':' {
		image.Repository = name[:i]
	}
	return name, image
}

// checkOwnImages refuses a file whose own images a machine would ignore.
func checkOwnImages(f *File) error {
	for _, line := range f.Values(imagesSection, ownKey) {
		if _, image := parseOwn(line); !image.IsOwn() {
			return &OptionError{Key: imagesSection, Reason: fmt.Sprintf("%q is not NAME ARCHITECTURE=ID, with an ID of 64 digits", line)}
		}
	}
	return nil
}

// Images returns the images that [File.WithImages] has added.
func (f *File) Images() Images {
	all := Images{}
	for _, line := range f.Values(imagesSection, imageKey) {
		if words := strings.Fields(line); len(words) > 3 {
			all[words[0]] = Image{Repository: words[1], ID: words[2], Digests: words[3:], Pulled: true}
		}
	}
	for _, line := range f.Values(imagesSection, ownKey) {
		if name, image := parseOwn(line); image.IsOwn() {
			all[name] = image
		}
	}
	return all
}

// WithImages returns f with its pinned images replaced by the given ones. It leaves out local images.
func (f *File) WithImages(all Images) *File {
	options := slices.DeleteFunc(f.Options(), func(o Option) bool { return o.Section == imagesSection })
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if i := all[name]; i.IsOwn() {
			line := name
			for _, architecture := range slices.Sorted(maps.Keys(i.IDs)) {
				line += " " + architecture + "=" + i.IDs[architecture]
			}
			options = append(options, Option{Section: imagesSection, Name: ownKey, Value: strings.Join(strings.Fields(line), " ")})
		} else if !i.IsLocal() {
			words := strings.Fields(strings.Join(append([]string{name, i.Repository, i.ID}, i.Digests...), " "))
			options = append(options, Option{Section: imagesSection, Name: imageKey, Value: strings.Join(words, " ")})
		}
	}
	return &File{options: options}
}

// SupplyOptions are the options of [Containers.Supply].
type SupplyOptions struct {
	// Images are the images that the unit must have. Default: a name means what it means on this machine.
	Images Images
	// Adopt prefers the images that the loaded unit runs, if it was started without any.
	Adopt bool
	// Pull asks the registry for the latest images. Supply then checks nothing else.
	Pull bool
	// Routine allows the last result for the unit, if nothing on the machine seems to have changed.
	Routine bool
	// Retry repeats a pull that was of no use, because a user has acted since.
	Retry bool
	// Distrust makes Supply verify the files of the images. It skips the layers that it has fetched or verified since this time.
	// It fetches damaged files again. If it cannot, the error is a doubtful [*LackError]. Default: an image counts by its ID.
	Distrust time.Time
	// Coming are paths that the machine is about to get.
	Coming []string
	// IsNetworkComing reports whether another unit creates a network of Podman. Default: none does.
	IsNetworkComing func(name string) bool
	// Login is the content of a containers-auth.json(5). Default: the logins of the machine.
	Login []byte
}

// LackError is the reason why a machine cannot run a unit that other machines may be able to run.
type LackError struct {
	Reason string
	// Path is true if the machine lacks anything but an image, such as a path, a user or a device.
	Path bool
	// Doubtful is true if the start may work all the same: a unit that this one depends on may provide the thing.
	Doubtful bool
}

// Error returns the reason.
func (e *LackError) Error() string { return e.Reason }
