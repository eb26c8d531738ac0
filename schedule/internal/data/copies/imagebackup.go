//go:build linux

package copies

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

// This file has the built and loaded images in the repository. They are a part of the backup of the store:
//
//  1. The backup names the own images that the store keeps. It first saves those that the repository lacks.
//  2. Its test downloads each layer of these images once.
//  3. The thinning deletes an image with the last backup that names it.
//  4. A machine that needs an image, and finds it on no other machine, reads it from the repository.

// imagesToSave returns the images that a backup of the store names. It reports false if the machine has no images.
func (s *storeSaver) imagesToSave(ctx context.Context) (_ []recordstore.KeptImage, isOn bool, _ error) {
	if s.store.ExportImage == nil {
		return nil, false, nil
	}
	kept, err := s.Registry.KeptImages(ctx, &s.images)
	return slices.DeleteFunc(slices.Clone(kept), func(k recordstore.KeptImage) bool { return !k.Image.IsOwn() }), true, err
}

// savedImages has the images that the last backup of the store names, and that the repository has. No thinning deletes
// them, so the next backup needs no list.
type savedImages struct {
	backup time.Time // as in the record
	ids    map[string]bool
}

// saveImages saves all images that it can. A spare image that no machine has is no failure: a full disk may have given it up.
func (s *storeSaver) saveImages(ctx context.Context, repository Repository, history string, images []recordstore.KeptImage) (failures error) {
	known := s.saved.ids
	s.saved.ids = map[string]bool{}
	for _, image := range images {
		s.saved.ids[image.ID] = known[image.ID]
	}
	if !slices.ContainsFunc(images, func(image recordstore.KeptImage) bool { return !known[image.ID] }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	saved, err := listImages(ctx, repository)
	if err != nil {
		return fmt.Errorf("list the saved images: %w", err)
	}
	spares := sync.OnceValues(func() ([]recordstore.KeptImage, error) { return s.Registry.SpareImages(ctx, &s.images, s.self) })
	for _, image := range images {
		s.saved.ids[image.ID] = saved[image.ID] != ""
		if saved[image.ID] != "" {
			continue
		}
		err := s.store.ExportImage(ctx, image.ID, func(dir string) error {
			_, err := repository.Save(ctx, dir, restic.SaveOptions{History: history, Time: s.Registry.Now(), Tags: restic.ImageTags(image.ID)})
			return err
		})
		s.saved.ids[image.ID] = err == nil
		if errors.Is(err, imagearchive.ErrNoSource) {
			spare, _ := spares() // after an error, each image counts as needed
			if slices.ContainsFunc(spare, func(k recordstore.KeptImage) bool { return k.ID == image.ID }) {
				continue
			}
			err = errors.New("no machine that is up has it; build or load it again, or remove its name with fleetctl image remove")
		}
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s is not saved: %w", image, err))
		}
		if ctx.Err() != nil || errors.Is(err, restic.ErrUnreachable) {
			break
		}
	}
	return failures
}

// testImages compares the saved ones of some images with their IDs.
func testImages(ctx context.Context, repository Repository, images []recordstore.KeptImage) error {
	if len(images) == 0 {
		return nil
	}
	saved, err := listImages(ctx, repository)
	if err != nil {
		return err
	}
	verified := map[string]bool{}
	for _, image := range images {
		if saved[image.ID] == "" { // saveImages has judged that
			continue
		}
		err := readFolder(ctx, repository, saved[image.ID], func(archive io.Reader) error { return imagearchive.Verify(archive, image.ID, verified) })
		if err != nil {
			return fmt.Errorf("%s: %w", image, err)
		}
	}
	return nil
}

// listImages returns the IDs of the backups, by the ID of their image.
func listImages(ctx context.Context, repository Repository) (map[string]string, error) {
	all, err := repository.Snapshots(ctx, restic.ImageTag)
	saved := map[string]string{}
	for _, s := range slices.Backward(all) {
		saved[s.Image()] = s.ID
	}
	return saved, err
}

// readFolder passes a backup to use as a tar file. The download ends when use returns.
func readFolder(ctx context.Context, repository Repository, backup string, use func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var dumping sync.WaitGroup
	defer dumping.Wait()
	defer cancel()
	archive, w := io.Pipe()
	defer archive.Close()
	dumping.Go(func() { w.CloseWithError(repository.Dump(ctx, w, backup, "")) })
	return use(archive)
}

// imageListLife is the longest time for which a machine trusts its list of the saved images.
const imageListLife = time.Hour

// imageList spares the repository a request at each look for an image that is nowhere. It is immutable.
type imageList struct {
	state string // of the record of the repository
	time  time.Time
	saved map[string]string // see listImages
}

// findImage returns the ID of the backup of an image, or imagearchive.ErrNoSource.
func (k *Keeper) findImage(ctx context.Context, id string) (_ Repository, backup string, _ error) {
	rec, err := k.Registry.Repository(ctx)
	if err != nil {
		return nil, "", err
	}
	if rec.Address == "" {
		return nil, "", imagearchive.ErrNoSource
	}
	settings, err := ReadSettings(ctx, k.Registry)
	if err != nil {
		return nil, "", err
	}
	repository := k.Open(settings)
	state := fmt.Sprint(rec.Address, rec.Round, rec.Store.Time.UnixNano())
	list := k.savedImages.Load()
	if list == nil || list.state != state || time.Since(list.time) > imageListLife {
		list = &imageList{state: state, time: time.Now()}
		if list.saved, err = listImages(ctx, repository); err != nil {
			return nil, "", err
		}
		k.savedImages.Store(list)
	}
	if list.saved[id] == "" {
		return nil, "", imagearchive.ErrNoSource
	}
	return repository, list.saved[id], nil
}

// FindImage returns nil if the repository has the image with an ID, and imagearchive.ErrNoSource if it has not.
func (k *Keeper) FindImage(ctx context.Context, id string) error {
	_, _, err := k.findImage(ctx, id)
	return err
}

// ReadImage passes the archive of an image to use, or fails like FindImage. It only reads the repository, and also works
// while the backups are off.
func (k *Keeper) ReadImage(ctx context.Context, id string, use func(archive io.Reader) error) error {
	repository, backup, err := k.findImage(ctx, id)
	if err != nil {
		return err
	}
	if err = readFolder(ctx, repository, backup, use); err != nil {
		k.savedImages.Store(nil) // another cluster may have deleted the backup
	}
	return err
}
