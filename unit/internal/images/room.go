package images

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
)

// This file gives up images on a full disk.

// newImageGuard is the time for which a full disk spares the result of a build or a load. No unit names it yet, and it
// may equal the image of an old release.
const newImageGuard = 30 * time.Minute

// UseSpares lets a full disk give up images that the cluster keeps. Call it before all other methods. list returns the
// IDs of the images that may go, in that order. report gets each one that has gone.
func (s *Store) UseSpares(list func(context.Context) ([]string, error), report func(ctx context.Context, id string)) {
	s.listSpares = list
	s.reportLoss = report
}

// IsDiskLow reports whether the disk of the images has no room for spare copies.
func (s *Store) IsDiskLow() bool {
	disk, err := s.measure()
	return err == nil && disk.IsLow()
}

// MakeRoom gives up spare images while the disk is full.
func (s *Store) MakeRoom(ctx context.Context) error {
	_, err := s.giveUp(ctx, imagearchive.Space.IsFull)
	return err
}

// withRoom repeats some work while it fails for lack of space, and spare images are left.
func (s *Store) withRoom(ctx context.Context, work func() error) error {
	for {
		err := work()
		if !s.growRoomAfter(ctx, err) {
			return err
		}
	}
}

// growRoomAfter is growRoom if a failure is a lack of space on this machine.
func (s *Store) growRoomAfter(ctx context.Context, failure error) bool {
	return errors.Is(failure, imagearchive.ErrNoSpace) && s.growRoom(ctx)
}

// growRoom gives up spare images for one that has not fit, and reports whether it has found any. The size of that image
// is unknown, and each try downloads it again. So the free space doubles. It grows to a quarter of the disk at most, or a
// build that writes without end would cost all old images.
func (s *Store) growRoom(ctx context.Context) bool {
	before, err := s.measure()
	if err != nil {
		return false
	}
	goal := min(2*before.Free, before.Total/4)
	hasGrown, _ := s.giveUp(ctx, func(now imagearchive.Space) bool { return now.IsFull() || now.Free < goal }) // the caller reports the failure
	return hasGrown
}

// giveUp removes one image at a time, and reports whether it has removed any. It asks for a new list each time, because
// a rollback may have begun.
func (s *Store) giveUp(ctx context.Context, isShort func(imagearchive.Space) bool) (hasRemoved bool, failures error) {
	s.freeing.Lock()
	defer s.freeing.Unlock()
	for tried := map[string]bool{}; s.listSpares != nil; {
		disk, err := s.measure()
		if err != nil || !isShort(disk) { // a machine without images has no such folder
			break
		}
		image, err := s.nextSpare(ctx, tried)
		if err != nil || image.ID == "" {
			return hasRemoved, errors.Join(failures, err)
		}
		tried[image.ID] = true
		if err := remove(ctx, image); err != nil {
			failures = errors.Join(failures, err)
			continue
		}
		hasRemoved = true
		s.reportLoss(ctx, image.ID)
	}
	return hasRemoved, failures
}

// nextSpare returns the zero value if no spare image would free space.
func (s *Store) nextSpare(ctx context.Context, tried map[string]bool) (Stored, error) {
	all, err := listImages(ctx)
	if err != nil {
		return Stored{}, err
	}
	ids, err := s.listSpares(ctx)
	if err != nil {
		return Stored{}, fmt.Errorf("list the spare images: %w", err)
	}
	for _, id := range ids {
		at := slices.IndexFunc(all, func(i Stored) bool { return i.ID == id })
		if at < 0 || tried[id] || s.isNewerThan(id, newImageGuard) {
			continue
		}
		own := all[at].ownNames()
		hasOtherName := slices.ContainsFunc(all[at].Names, func(name string) bool { return !slices.Contains(own, name) })
		if own != nil && !hasOtherName && all[at].Containers == 0 {
			return all[at], nil
		}
	}
	return Stored{}, nil
}

// Remove gives up the images with some IDs, unless a container has them.
func (s *Store) Remove(ctx context.Context, ids []string) error {
	s.freeing.Lock()
	defer s.freeing.Unlock()
	all, err := listImages(ctx)
	for _, id := range ids {
		at := slices.IndexFunc(all, func(i Stored) bool { return i.ID == id })
		if at >= 0 && all[at].ownNames() != nil && all[at].Containers == 0 {
			err = errors.Join(err, remove(ctx, all[at]))
		}
	}
	return err
}

// remove takes the names of the Store from an image. Podman removes an image with its last name.
func remove(ctx context.Context, image Stored) error {
	if _, err := command.Output(ctx, podmanhost.Timeout, append([]string{"podman", "rmi", "--"}, image.ownNames()...)...); err != nil {
		return fmt.Errorf("remove image %.12s: %w", image.ID, err)
	}
	return nil
}
