package quadlet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// pullTimeout limits the download of one image.
const pullTimeout = time.Hour

// imageStore finds, pulls and removes the images of Podman.
//
// It holds each image with a tag of its own, because Podman prunes an image whose tag has moved on. The
// tags are also its only record of what it has pulled:
//
//	REPOSITORY:strake-ID       the image was there before
//	REPOSITORY:strake-ID-TAG   it was pulled by this tag, or with "_" by its digest
type imageStore struct {
	dir string // for the files with logins

	mu       sync.RWMutex // get holds it for reading, so that keep removes nothing meanwhile
	unneeded sync.Map     // the IDs that the last call of keep has spared once
	kept     string       // what the last keep without work has seen; guarded by mu
	imageFinder
}

const byDigest = "_"

var holdTag = regexp.MustCompile(`^(.+):strake-[0-9a-f]{12}(?:-(.+))?$`)

// storedImage has the fields of "podman image inspect" and "podman images" that imageStore needs.
type storedImage struct {
	ID, Digest, User             string
	RepoTags, RepoDigests, Names []string
	Containers                   int
}

// isLocal reports whether the files say that no registry has an image.
func isLocal(use podman.ImageUse) bool {
	return use.Policy == "never" || strings.HasPrefix(use.Name, "localhost/")
}

// get returns the image for a name, from the first of these that applies:
//
//  1. A local image is only looked for.
//  2. A running container keeps its image.
//  3. The image of o.Images must be there, or is pulled.
//  4. The name means what it would mean for "podman run".
func (s *imageStore) get(ctx context.Context, use podman.ImageUse, o unit.SupplyOptions, running []container) (unit.Image, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	want, isPinned := o.Images[use.Name]
	name, repository := use.Name, ""
	if isLocal(use) || isPinned && want.IsLocal() {
		found, err := s.find(ctx, name)
		if err == nil && found.ID == "" {
			err = &unit.LackError{Reason: "the image " + name + " does not exist, and comes from no registry"}
		}
		return unit.Image{}, err
	}
	if i := slices.IndexFunc(running, func(c container) bool { return shortImageName(c.Image) == shortImageName(name) }); i >= 0 {
		name, use.Policy = running[i].ImageID, "missing"
		repository, _ = splitImageName(running[i].Image)
	} else if isPinned && !o.Pull {
		return s.getPinned(ctx, use, want, o.Login)
	}
	found, err := s.find(ctx, name)
	if err != nil {
		return unit.Image{}, err
	}
	if repository = cmp.Or(repository, found.repository(name)); strings.HasPrefix(repository, "localhost/") {
		return unit.Image{}, nil
	}
	if found.ID == "" || o.Pull || use.Policy != "missing" {
		image, err := s.pull(ctx, name, use.Flags, o.Login)
		if err == nil || found.ID == "" || o.Pull || use.Policy == "always" {
			return image, err
		}
	}
	return s.hold(ctx, found, repository, "")
}

var (
	// notInRegistry matches the answers of a registry that lacks an image. Some deny the access instead.
	notInRegistry = regexp.MustCompile(`(?i)manifest unknown|name unknown|not found|denied|no such host`)
	notInStore    = regexp.MustCompile(`image not known|no such image`)
)

// getPinned tries the tag after the digests, because an image that was built here and then pushed has
// another digest in the registry.
func (s *imageStore) getPinned(ctx context.Context, use podman.ImageUse, want unit.Image, login []byte) (image unit.Image, err error) {
	var names []string
	for _, digest := range want.Digests {
		names = append(names, want.Repository+"@"+digest)
	}
	for _, name := range append([]string{want.ID}, names...) {
		if found, err := s.find(ctx, name); err != nil {
			return image, err
		} else if found.ID != "" {
			return s.hold(ctx, found, want.Repository, "")
		}
	}
	for _, name := range append(names, use.Name) {
		image, err = s.pull(ctx, name, use.Flags, login)
		if err == nil && image.Same(want) || err != nil && !notInRegistry.MatchString(err.Error()) {
			return image, err
		}
	}
	if own, _ := inspectImage(ctx, use.Name); err != nil && !want.Pulled && own.ID != "" {
		return unit.Image{}, nil // each machine has built its own under the name of a registry
	}
	reason := fmt.Sprintf("the registry does not have %s, and the tag has moved on: see fleetctl apply --pull", want)
	return unit.Image{}, cmp.Or[error](err, &unit.LackError{Reason: reason})
}

// pull returns a *unit.LackError if Podman has refused the image.
func (s *imageStore) pull(ctx context.Context, name string, flags []string, login []byte) (unit.Image, error) {
	before, err := command.Output(ctx, podmanTimeout, "podman", "images", "--quiet", "--no-trunc")
	if err != nil {
		return unit.Image{}, fmt.Errorf("list images: %w", err)
	}
	if hasLogin(login, name) { // the flags of the unit come later, and win
		file, err := os.CreateTemp(s.dir, ".login-")
		if err != nil {
			return unit.Image{}, err
		}
		defer os.Remove(file.Name())
		_, err = file.Write(login)
		if err := errors.Join(err, file.Close()); err != nil {
			return unit.Image{}, err
		}
		flags = append([]string{"--authfile=" + file.Name()}, flags...)
	}
	id, err := command.Output(ctx, pullTimeout, slices.Concat([]string{"podman", "pull", "--quiet"}, flags, []string{name})...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		text := "\n" + strings.TrimPrefix(err.Error(), exit.Error()+": ") // earlier lines are about retries
		err = &unit.LackError{Reason: fmt.Sprintf("pull %s: %s", name, text[max(0, strings.LastIndex(text, "\nError: "))+1:])}
	}
	if err != nil {
		return unit.Image{}, err
	}
	found, err := inspectImage(ctx, string(bytes.TrimSpace(id)))
	if err != nil || found.ID == "" {
		return unit.Image{}, cmp.Or(err, fmt.Errorf("image %s is gone after its pull", name))
	}
	_, tag := splitImageName(name)
	if bytes.Contains(before, []byte(found.ID)) {
		tag = ""
	}
	image, err := s.hold(ctx, found, found.repository(name), tag)
	image.Pulled = true
	return image, err
}

// hasLogin reports whether a login may be for the registry of an image. Otherwise it would hide the logins
// of the machine.
func hasLogin(login []byte, image string) bool {
	host, _, isQualified := strings.Cut(image, "/")
	return len(login) > 0 && (!isQualified || !strings.ContainsAny(host, ".:") || bytes.Contains(login, []byte(host)))
}

// hold gives an image its tag. pulledBy is empty unless the image is new.
func (s *imageStore) hold(ctx context.Context, found storedImage, repository, pulledBy string) (unit.Image, error) {
	s.unneeded.Delete(found.ID)
	image := unit.Image{Repository: repository, ID: found.ID}
	for _, name := range found.RepoDigests { // Podman's first digest is that of this architecture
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
	if _, err := command.Output(ctx, podmanTimeout, "podman", "tag", found.ID, tag); err != nil {
		return image, fmt.Errorf("tag %s: %w", tag, err)
	}
	return image, nil
}

// keep removes the names that the store has given to the other images. Podman removes an image with its last name.
func (s *imageStore) keep(ctx context.Context, needed []unit.Image) error {
	if !s.mu.TryLock() { // a pull may take long
		return nil
	}
	defer s.mu.Unlock()
	state := fmt.Sprint(slices.SortedFunc(slices.Values(needed), func(a, b unit.Image) int { return cmp.Compare(a.ID, b.ID) }), podmanFiles())
	if state == s.kept {
		return nil
	}
	var all []storedImage
	out, err := command.Output(ctx, podmanTimeout, "podman", "images", "--format=json")
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil {
		return fmt.Errorf("list images: %w", err)
	}
	s.kept = state
	seen := map[string]bool{} // Podman lists an image once for each tag
	for _, i := range all {
		names := i.ownNames()
		if seen[i.ID] || names == nil {
			continue
		}
		seen[i.ID] = true
		if i.Containers > 0 || slices.ContainsFunc(needed, i.is) {
			s.unneeded.Delete(i.ID)
			continue
		}
		s.kept = ""
		if _, again := s.unneeded.LoadOrStore(i.ID, true); again {
			s.unneeded.Delete(i.ID)
			_, failed := command.Output(ctx, podmanTimeout, append([]string{"podman", "rmi", "--"}, names...)...)
			err = errors.Join(err, failed)
		}
	}
	return err
}

func (i storedImage) is(image unit.Image) bool {
	return i.ID == image.ID || slices.ContainsFunc(image.Digests, func(digest string) bool { return slices.Contains(i.RepoDigests, image.Repository+"@"+digest) })
}

// ownNames returns the names of an image that come from imageStore.
func (i storedImage) ownNames() (names []string) {
	for _, hold := range i.Names {
		m := holdTag.FindStringSubmatch(hold)
		for _, name := range i.Names {
			if m != nil && (name == hold || m[2] != "" && (name == m[1]+":"+m[2] || strings.HasPrefix(name, m[1]+"@"))) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// inspectImage returns the zero value if the machine lacks the image.
func inspectImage(ctx context.Context, name string) (storedImage, error) {
	var all []storedImage
	out, err := command.Output(ctx, podmanTimeout, "podman", "image", "inspect", "--", name)
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil && !notInStore.MatchString(err.Error()) {
		return storedImage{}, fmt.Errorf("inspect image %s: %w", name, err)
	}
	if len(all) == 0 {
		return storedImage{}, nil
	}
	return all[0], nil
}

// repository returns the repository of the image that fits a name best. Podman completes a short name, and
// prefers localhost.
func (i storedImage) repository(name string) (best string) {
	want, _ := splitImageName(name)
	least := 5
	for _, other := range slices.Concat(i.RepoTags, i.RepoDigests) {
		r, _ := splitImageName(other)
		if rank := slices.Index([]bool{r == want, r == "localhost/"+want, strings.HasSuffix(r, "/"+want), path.Base(r) == path.Base(want), true}, true); rank < least {
			best, least = r, rank
		}
	}
	return best
}

// splitImageName returns the tag byDigest for a name with a digest.
func splitImageName(name string) (repository, tag string) {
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
	repository, tag := splitImageName(name)
	return path.Base(repository) + ":" + tag
}
