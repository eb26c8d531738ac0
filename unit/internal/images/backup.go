package images

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/strakeproject/strake/internal/container/imagearchive"
)

// UseBackups adds the last source of an own image. Call it before all other methods. The callback passes the archive of
// the image with an ID to use, or returns imagearchive.ErrNoSource.
func (s *Store) UseBackups(read func(ctx context.Context, id string, use func(archive io.Reader) error) error) {
	s.readBackup = read
}

// restore gets an image from the backups.
func (s *Store) restore(ctx context.Context, repository, id string) error {
	dir, err := s.tempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var image imagearchive.Image
	err = s.readBackup(ctx, id, func(archive io.Reader) (err error) {
		image, err = unpackOne(archive, dir, id, nil)
		return err
	})
	if err != nil {
		return err
	}
	return s.add(ctx, dir, image, repository)
}

// Export passes a temporary folder with an image to use, see [imagearchive.Image.Arrange]. If the machine lacks the image,
// the files come from a peer, and Podman does not get them. Without such a peer, Export returns imagearchive.ErrNoSource.
func (s *Store) Export(ctx context.Context, id string, use func(dir string) error) error {
	var errUse error
	try := func(fill func(dir string) (imagearchive.Image, error)) error {
		dir, err := s.tempDir()
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		image, err := fill(dir)
		if err == nil {
			err = image.Arrange(dir)
		}
		if err == nil {
			errUse = use(dir)
		}
		return err
	}
	err := imagearchive.ErrNoSource
	if found, _ := s.findID(ctx, id); found.ID != "" { // after an error, a peer may have it
		if err = try(func(dir string) (imagearchive.Image, error) { return s.unpackStored(ctx, found, dir) }); err == nil {
			return errUse
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	offers, unknown := s.offers(ctx, id)
	if unknown != nil {
		return unknown
	}
	for o := range offers {
		if err = try(func(dir string) (imagearchive.Image, error) { return s.download(ctx, o, dir, nil) }); err == nil {
			return errUse
		}
	}
	return err
}

func (s *Store) unpackStored(ctx context.Context, found Stored, dir string) (image imagearchive.Image, err error) {
	err = s.save(ctx, found, func(archive io.Reader) error {
		image, err = unpackOne(archive, dir, found.ID, nil)
		return err
	})
	image.IsOCI = found.isOCI()
	return image, err
}

// addBackupError returns the result of a restore that has followed a failed copy.
func addBackupError(errPeers, errBackup error) error {
	switch {
	case errBackup == nil:
		return nil
	case errors.Is(errBackup, imagearchive.ErrNoSource):
		return errPeers
	}
	return fmt.Errorf("%s, and its restore from the backups has failed: %w", errPeers.Error(), errBackup)
}
