package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/distribution/reference"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/unit"
)

// This file has the images that no registry has, see [unit.Image.IsOwn].

// newImageLife is the time for which a machine keeps a new image that no unit names yet.
const newImageLife = 6 * time.Hour

// isNewerThan reports whether a build, an archive or a peer has handed over an image within some time.
func (s *Store) isNewerThan(id string, age time.Duration) bool {
	since, isNew := s.fresh.Load(id)
	return isNew && time.Since(since.(time.Time)) < age
}

// HoldImage makes an image of this machine an own image, for example after a build. Keep spares it for six
// hours, or until the program ends. The name is the one in the files of the units.
func (s *Store) HoldImage(ctx context.Context, name, id string) (unit.Image, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	found, err := s.findID(ctx, strings.TrimPrefix(id, "sha256:"))
	if err != nil || found.ID == "" {
		return unit.Image{}, cmp.Or(err, fmt.Errorf("this machine has no image with the ID %q", id))
	}
	repository, _ := SplitName(name)
	s.fresh.Store(found.ID, time.Now())
	image := unit.Image{Repository: repository, ID: found.ID, IDs: map[string]string{found.Architecture: found.ID}}
	return image, s.tagCopy(ctx, found, repository)
}

// CopyImage gets an own image from the peers for all its architectures, unless the machine has it.
func (s *Store) CopyImage(ctx context.Context, image unit.Image) (err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, id := range slices.Sorted(maps.Values(image.IDs)) {
		failed := s.withRoom(ctx, func() error { return s.copy(ctx, image, id, anyArchitecture) })
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("copy image %.12s of %s: %w", id, image.Repository, failed))
		}
	}
	return err
}

// KeepCopy gets one architecture of an image, unless the machine holds it. It asks no registry, and gives up no other image.
func (s *Store) KeepCopy(ctx context.Context, image unit.Image, id string) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	found, err := s.findID(ctx, id)
	isHeld := slices.ContainsFunc(found.RepoTags, func(tag string) bool { return isCopyTag(tag) || holdTag().MatchString(tag) })
	if err != nil || isHeld {
		return err
	}
	return s.copy(ctx, image, id, anyArchitecture)
}

func anyArchitecture(string) bool { return true }

// HasImage reports whether this machine or one of its peers has the image with an ID.
func (s *Store) HasImage(ctx context.Context, id string) bool {
	if found, _ := s.findID(ctx, id); found.ID != "" { // after an error, a peer may have it
		return true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	offers, err := s.offers(ctx, id)
	if err != nil {
		return false
	}
	_, isOffered := <-offers
	return isOffered
}

// LoadImages reads the output of "docker save" or "podman save", and holds its images as HoldImage does. It
// returns them by their names in the archive. These names keep their meaning for Podman.
func (s *Store) LoadImages(ctx context.Context, archive io.Reader) (_ unit.Images, err error) {
	_ = s.MakeRoom(ctx) // Unpack notices a lack of space

	defer func() { s.growRoomAfter(context.WithoutCancel(ctx), err) }() // for the next try
	s.mu.RLock()
	defer s.mu.RUnlock()
	dir, err := s.tempDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	all, err := imagearchive.Unpack(archive, dir, nil)
	if err != nil {
		return nil, err
	}
	images := unit.Images{}
	for _, image := range all {
		if err := addNames(images, image); err != nil {
			return nil, err
		}
	}
	for _, image := range all {
		s.fresh.Store(image.ID, time.Now())
		repository, _ := SplitName(image.Names[0])
		if err := s.withRoom(ctx, func() error { return s.add(ctx, dir, image, repository) }); err != nil {
			return nil, fmt.Errorf("%s: %w", image.Names[0], err)
		}
	}
	return images, nil
}

// addNames adds an image under each of its names. Of two variants of one architecture, the first counts.
func addNames(images unit.Images, image imagearchive.Image) error {
	if len(image.Names) == 0 {
		return fmt.Errorf("image %.12s has no name in the archive: save it by its name, and not by its ID", image.ID)
	}
	if !unit.IsArchitecture(image.Architecture) {
		return fmt.Errorf("image %.12s has the invalid architecture %q", image.ID, image.Architecture)
	}
	for _, text := range image.Names {
		parsed, err := reference.ParseNormalizedNamed(text)
		if err != nil {
			return fmt.Errorf("the name %q in the archive: %w", text, err)
		}
		if _, hasDigest := parsed.(reference.Digested); hasDigest {
			return fmt.Errorf("the name %q in the archive has a digest: save the image by a tag", text)
		}
		name := reference.FamiliarString(reference.TagNameOnly(parsed))
		if images[name].IDs == nil {
			images[name] = unit.Image{Repository: reference.FamiliarName(parsed), ID: image.ID, IDs: map[string]string{}}
		}
		ids := images[name].IDs
		ids[image.Architecture] = cmp.Or(ids[image.Architecture], image.ID)
	}
	return nil
}

// getOwn returns the image for the architecture of this machine, or one that the machine can emulate.
func (s *Store) getOwn(ctx context.Context, name string, want unit.Image) (unit.Image, error) {
	architectures := slices.Sorted(maps.Keys(want.IDs))
	id := want.IDs[runtime.GOARCH]
	if i := slices.IndexFunc(architectures, canRun); id == "" && i >= 0 {
		id = want.IDs[architectures[i]]
	}
	if id == "" {
		return unit.Image{}, wrongArchitecture(name, strings.Join(architectures, " and "), false)
	}
	want.ID = id
	err := s.withRoom(ctx, func() error { return s.copy(ctx, want, id, canRun) })
	if err == nil || ctx.Err() != nil {
		return want, err
	}
	reason := fmt.Sprintf("the image %s (%.12s) is not on this machine: %v", name, id, err)
	if errors.Is(err, imagearchive.ErrNoSource) {
		reason += "; to build it again, run fleetctl apply, or else load it again"
	}
	return unit.Image{}, FinalLack{&unit.LackError{Reason: reason}}
}

// tagCopy gives an image the tag by which units run it without a digest.
func (s *Store) tagCopy(ctx context.Context, found Stored, repository string) error {
	s.unneeded.Delete(found.ID)
	tag := unit.Image{Repository: repository, ID: found.ID}.Tag()
	if slices.Contains(found.RepoTags, tag) {
		return nil
	}
	return addTag(ctx, found.ID, tag)
}

// tempDir makes a folder on the disk of Podman's images. The caller removes it. After a crash, New does.
func (s *Store) tempDir() (string, error) {
	if err := os.MkdirAll(s.tempRoot(), 0o711); err != nil { // it may create the folder of Podman
		return "", err
	}
	return os.MkdirTemp(s.tempRoot(), "")
}

// tempRoot differs for each dir, so that a Store removes only its own files.
func (s *Store) tempRoot() string {
	return filepath.Join(podmanhost.StorageDir(), "strake-tmp", podmanhost.ShortName(s.dir))
}
