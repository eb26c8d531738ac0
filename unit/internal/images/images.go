// Package images pulls, builds, copies and removes the images of Podman on one machine.
package images

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Store finds, pulls and removes the images of Podman.
//
// It holds each image with a tag of its own, because Podman prunes an image whose tag has moved on. The
// tags are also its only record of what it has pulled:
//
//	REPOSITORY:strake-ID       the image was there before
//	REPOSITORY:strake-ID-TAG   it was pulled by this tag, or with "_" by its digest
//	localhost/strake/NAME:ID   it comes from a build, an archive or a peer
type Store struct {
	dir   string // for the files with logins
	peers *peers // may be nil

	readBackup func(ctx context.Context, id string, use func(io.Reader) error) error // may be nil
	listSpares func(context.Context) ([]string, error)                               // may be nil
	reportLoss func(ctx context.Context, id string)
	reportMend func(ctx context.Context, name string, damage error) // may be nil
	measure    func() (imagearchive.Space, error)                   // the disk of the images
	freeing    sync.Mutex                                           // one goroutine at a time gives up images

	buildTurn chan struct{} // full during a build and a sweep of its cache

	sends  chan struct{} // has an element for each image that is on its way to a peer
	copies sync.Map      // by ID, a channel that closes when the copy from a peer ends
	adding sync.Mutex    // one image at a time counts on the free space
	fresh  sync.Map      // by ID, the time at which a new image has come
	paused sync.Map      // a pullResult for each pull that must not be repeated yet

	mending sync.Mutex           // one image at a time is read
	sound   map[string]time.Time // by the ID of a layer, when its files were last right; guarded by mending

	mu       sync.RWMutex // get holds it for reading, so that keep removes nothing meanwhile
	unneeded sync.Map     // the IDs that the last call of keep has spared once
	kept     string       // what the last keep without work has seen; guarded by mu
	imageFinder
}

// New returns a Store that keeps its files with logins in dir. It removes the temporary files of an earlier
// Store with that dir.
func New(dir string) *Store {
	s := &Store{dir: dir, buildTurn: make(chan struct{}, 1), sends: make(chan struct{}, maxSends)}
	s.measure = func() (imagearchive.Space, error) { return imagearchive.Guard(podmanhost.StorageDir()).Space() }
	_ = os.RemoveAll(s.tempRoot()) // a broken disk of Podman must not keep plain units from running
	return s
}

// UsePeers lets the Store copy the images that the machine lacks. Call it before all other methods. Without it, an own
// image runs only on the machine that has it. urls returns where the other machines serve [Store.ServeImage]. The client
// must have no time limit.
func (s *Store) UsePeers(urls func(context.Context) ([]string, error), client *http.Client) {
	s.peers = &peers{URLs: urls, Client: client}
}

// Running is the image of a running container.
type Running struct{ Name, ID string }

const byDigest = "_"

var holdTag = lazy.Regexp(`^(.+):strake-[0-9a-f]{12}(?:-(.+))?$`)

// Stored has the fields of "podman image inspect" and "podman images" that Store needs.
type Stored struct {
	ID, Digest, User             string
	RepoTags, RepoDigests, Names []string
	Containers                   int
	Architecture, ManifestType   string
	RootFS                       struct{ Layers []string }
	Config                       struct{ Volumes map[string]struct{} }
	HealthCheck                  *Check
}

func (i Stored) layers() (ids []string) {
	for _, digest := range i.RootFS.Layers {
		ids = append(ids, strings.TrimPrefix(digest, "sha256:"))
	}
	return ids
}

func (i Stored) isOCI() bool { return strings.Contains(i.ManifestType, ".oci.") }

// IsLocal reports whether the files say that no registry has an image.
func IsLocal(use podman.ImageUse) bool {
	return use.Policy == "never" || strings.HasPrefix(use.Name, "localhost/")
}

// Get returns the image for a name, from the first of these that applies:
//
//  1. An own image must be there, or comes from a peer or from the backups.
//  2. A local image is only looked for.
//  3. A running container keeps its image.
//  4. The image of o.Images must be there, comes from a peer, or is pulled.
//  5. The name means what it would mean for "podman run".
func (s *Store) Get(ctx context.Context, use podman.ImageUse, o unit.SupplyOptions, running []Running) (unit.Image, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	want, isPinned := o.Images[use.Name]
	switch {
	case want.IsOwn() && o.Pull:
		return want, nil
	case want.IsOwn():
		return s.getOwn(ctx, use.Name, want)
	case IsLocal(use) || isPinned && want.IsLocal():
		return unit.Image{}, s.checkLocal(ctx, use.Name)
	}
	name, repository := use.Name, ""
	i := slices.IndexFunc(running, func(c Running) bool { return shortImageName(c.Name) == shortImageName(name) })
	isRunning := i >= 0
	if isRunning {
		name, use.Policy = running[i].ID, "missing"
		repository, _ = SplitName(running[i].Name)
	} else if isPinned && !o.Pull {
		return s.getPinned(ctx, use, want, o)
	}
	found, err := s.Find(ctx, name)
	if err != nil {
		return unit.Image{}, err
	}
	if repository = cmp.Or(repository, found.repository(name)); strings.HasPrefix(repository, "localhost/") {
		return unit.Image{}, nil
	}
	isUsable := found.ID != "" && (isRunning || canRun(found.Architecture))
	if !isUsable || o.Pull || use.Policy != "missing" {
		image, err := s.pull(ctx, name, use, o, func(i unit.Image) bool { return canRun(architectureOf(i)) })
		switch {
		case err == nil && !canRun(architectureOf(image)):
			return unit.Image{}, wrongArchitecture(name, architectureOf(image), false)
		case err == nil, o.Pull, found.ID == "":
			return image, err
		case !isUsable:
			return unit.Image{}, wrongArchitecture(name, found.Architecture, false)
		case use.Policy == "always":
			return image, err
		}
	}
	return s.hold(ctx, found, repository, "")
}

func (s *Store) checkLocal(ctx context.Context, name string) error {
	found, err := s.Find(ctx, name)
	switch {
	case err != nil:
		return err
	case found.ID == "":
		return &unit.LackError{Reason: "the image " + name + " does not exist, and comes from no registry"}
	case !canRun(found.Architecture):
		return wrongArchitecture(name, found.Architecture, true)
	}
	return nil
}

var notInStore = lazy.Regexp(`image not known|no such image`)

// getPinned looks on the machine, then on its peers, and then in the registry. Any digest may belong to another
// architecture, so it checks each result.
func (s *Store) getPinned(ctx context.Context, use podman.ImageUse, want unit.Image, o unit.SupplyOptions) (unit.Image, error) {
	id := cmp.Or(want.IDs[runtime.GOARCH], want.ID)
	var digests []string
	for _, digest := range want.Digests {
		digests = append(digests, want.Repository+"@"+digest)
	}
	var foreign Stored
	for _, name := range append([]string{id}, digests...) {
		found, err := s.Find(ctx, name)
		switch {
		case err != nil:
			return unit.Image{}, err
		case found.ID == "":
		case isNative(found.Architecture):
			return s.holdPinned(ctx, found, want)
		default:
			foreign = found
		}
	}
	errPeers := imagearchive.ErrNoSource
	if foreign.ID != id && s.peers != nil {
		errPeers = s.withRoom(ctx, func() error { return s.copy(ctx, want, id, isNative) })
		if errPeers == nil {
			return copyOf(want, id, runtime.GOARCH), nil
		}
	}
	image, err := s.pullPinned(ctx, use, want, digests, o)
	if err == nil && isNative(architectureOf(image)) {
		return image, nil
	}
	if err == nil {
		foreign, err = s.Find(ctx, image.ID)
	}
	switch lack, isLack := errors.AsType[*unit.LackError](err); {
	case foreign.ID != "" && canRun(foreign.Architecture):
		return s.holdPinned(ctx, foreign, want)
	case err == nil:
		return unit.Image{}, wrongArchitecture(use.Name, architectureOf(image), len(want.IDs) == 0)
	case isLack && !errors.Is(errPeers, imagearchive.ErrNoSource):
		lack.Reason += "; the transfer from another machine has failed: " + errPeers.Error()
	}
	return unit.Image{}, err
}

// pullPinned tries the tag after the digests, because an image that was built here and then pushed has
// another digest in the registry. It returns an image for another architecture only if there is no other.
func (s *Store) pullPinned(ctx context.Context, use podman.ImageUse, want unit.Image, digests []string, o unit.SupplyOptions) (foreign unit.Image, err error) {
	isUseful := func(image unit.Image) bool { return image.Same(want) && isNative(architectureOf(image)) }
	for _, name := range append(digests, use.Name) {
		if name == use.Name && foreign.ID != "" {
			break
		}
		var image unit.Image
		image, err = s.pull(ctx, name, use, o, isUseful)
		switch {
		case err != nil && !notInRegistry().MatchString(err.Error()):
			return unit.Image{}, err
		case err != nil:
		case isUseful(image):
			return image, nil
		case image.Same(want):
			foreign = image
		}
	}
	if foreign.ID != "" {
		return foreign, nil
	}
	if own, _ := Inspect(ctx, use.Name); err != nil && !want.Pulled && own.ID != "" {
		return unit.Image{}, nil // each machine has built its own under the name of a registry
	}
	reason := fmt.Sprintf("the registry does not have %s, and the tag has moved on: see fleetctl apply --pull", want)
	return unit.Image{}, cmp.Or[error](err, &unit.LackError{Reason: reason})
}

// holdPinned is hold for an image that may have come from a peer.
func (s *Store) holdPinned(ctx context.Context, found Stored, want unit.Image) (unit.Image, error) {
	isPulled := slices.ContainsFunc(want.Digests, func(digest string) bool { return slices.Contains(found.RepoDigests, want.Repository+"@"+digest) })
	if isPulled || !slices.ContainsFunc(found.RepoTags, isCopyTag) {
		return s.hold(ctx, found, want.Repository, "")
	}
	return copyOf(want, found.ID, found.Architecture), s.tagCopy(ctx, found, want.Repository)
}

func copyOf(want unit.Image, id, architecture string) unit.Image {
	return unit.Image{Repository: want.Repository, ID: id, IDs: map[string]string{architecture: id}, Digests: want.Digests, Copied: true}
}

// isCopyTag reports whether a name comes from [unit.Image.Tag].
func isCopyTag(name string) bool { return strings.HasPrefix(name, "localhost/strake/") }

// hold gives an image its tag. pulledBy is empty unless the image is new.
func (s *Store) hold(ctx context.Context, found Stored, repository, pulledBy string) (unit.Image, error) {
	s.unneeded.Delete(found.ID)
	image := unit.Image{Repository: repository, ID: found.ID}
	if found.Architecture != "" {
		image.IDs = map[string]string{found.Architecture: found.ID}
	}
	for _, name := range found.RepoDigests { // the order means nothing, but loaded units refer to the first
		if _, digest, _ := strings.Cut(name, "@"); digest != found.Digest && !slices.Contains(image.Digests, digest) {
			image.Digests = append(image.Digests, digest)
		}
	}
	image.Digests = append(image.Digests, found.Digest)
	tag := fmt.Sprintf("%s:strake-%.12s", repository, found.ID)
	if pulledBy == "" && slices.ContainsFunc(found.RepoTags, func(t string) bool { return strings.HasPrefix(t, tag) }) {
		return image, nil
	}
	if pulledBy != "" {
		tag += fmt.Sprintf("-%.100s", pulledBy)
	}
	return image, addTag(ctx, found.ID, tag)
}

// addTag makes an image count as kept. Podman does not flush the files of a layer, so a power cut would empty them.
func addTag(ctx context.Context, id, tag string) error {
	err := flush(podmanhost.StorageDir())
	if err == nil {
		_, err = command.Output(ctx, podmanhost.Timeout, "podman", "tag", id, tag)
	}
	if err != nil {
		return fmt.Errorf("tag %s: %w", tag, err)
	}
	return nil
}

// Keep removes the names that the store has given to the other images.
func (s *Store) Keep(ctx context.Context, needed []unit.Image) error {
	if !s.mu.TryLock() { // a pull may take long
		return nil
	}
	defer s.mu.Unlock()
	state := fmt.Sprint(slices.SortedFunc(slices.Values(needed), func(a, b unit.Image) int { return cmp.Compare(a.ID, b.ID) }), podmanhost.Files())
	if state == s.kept {
		return nil
	}
	all, err := listImages(ctx)
	if err != nil {
		return err
	}
	s.kept = state
	seen := map[string]bool{} // Podman lists an image once for each tag
	for _, i := range all {
		if seen[i.ID] || i.ownNames() == nil {
			continue
		}
		seen[i.ID] = true
		if i.Containers > 0 || slices.ContainsFunc(needed, i.is) {
			s.unneeded.Delete(i.ID)
			continue
		}
		s.kept = ""
		if s.isNewerThan(i.ID, newImageLife) {
			continue
		}
		s.fresh.Delete(i.ID)
		if _, again := s.unneeded.LoadOrStore(i.ID, true); again {
			s.unneeded.Delete(i.ID)
			err = errors.Join(err, remove(ctx, i))
		}
	}
	return err
}

func listImages(ctx context.Context) (all []Stored, _ error) {
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "images", "--format=json")
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	return all, nil
}

// is accepts each architecture, because a machine may keep an image for others.
func (i Stored) is(image unit.Image) bool {
	hasDigest := func(digest string) bool { return slices.Contains(i.RepoDigests, image.Repository+"@"+digest) }
	return i.ID == image.ID || slices.Contains(slices.Collect(maps.Values(image.IDs)), i.ID) || slices.ContainsFunc(image.Digests, hasDigest)
}

// ownNames returns the names of an image that come from Store.
func (i Stored) ownNames() (names []string) {
	for _, hold := range i.Names {
		if isCopyTag(hold) {
			names = append(names, hold)
		}
		m := holdTag().FindStringSubmatch(hold)
		for _, name := range i.Names {
			if m != nil && (name == hold || m[2] != "" && (name == m[1]+":"+m[2] || strings.HasPrefix(name, m[1]+"@"))) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// Inspect returns the zero value if the machine lacks the image.
func Inspect(ctx context.Context, name string) (Stored, error) {
	var all []Stored
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "image", "inspect", "--", name)
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil && !notInStore().MatchString(err.Error()) {
		return Stored{}, fmt.Errorf("inspect image %s: %w", name, err)
	}
	if len(all) == 0 {
		return Stored{}, nil
	}
	return all[0], nil
}

// repository returns the repository of the image that fits a name best. Podman completes a short name, and
// prefers localhost.
func (i Stored) repository(name string) (best string) {
	want, _ := SplitName(name)
	least := 5
	for _, other := range slices.Concat(i.RepoTags, i.RepoDigests) {
		if isCopyTag(other) {
			continue
		}
		r, _ := SplitName(other)
		if rank := slices.Index([]bool{r == want, r == "localhost/"+want, strings.HasSuffix(r, "/"+want), path.Base(r) == path.Base(want), true}, true); rank < least {
			best, least = r, rank
		}
	}
	return best
}

// SplitName returns the tag byDigest for a name with a digest.
func SplitName(name string) (repository, tag string) {
	repository, _, hasDigest := strings.Cut(name, "@")
	tag = "latest"
	if i := strings.LastIndexAny(repository, ":/"); i >= 0 && repository[i] == ':' {
		repository, tag = repository[:i], repository[i+1:]
	}
	if hasDigest {
		tag = byDigest
	}
	return repository, tag
}

// shortImageName returns what the name in a file and the full name of a container's image have in common.
func shortImageName(name string) string {
	repository, tag := SplitName(name)
	return path.Base(repository) + ":" + tag
}
