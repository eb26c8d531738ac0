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
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Mend carries out o.Distrust for a result of Get. It removes no image and no container: other images may share a damaged
// layer, and a program may work in spite of it. Instead it takes these steps:
//
//  1. It gets the whole image into a storage of its own: from a peer, the backups or the registry.
//  2. It exchanges the folder of each damaged layer with a copy from there.
//  3. The old folder stays for the containers that run on it. Podman removes it with the layer.
func (s *Store) Mend(ctx context.Context, use podman.ImageUse, image unit.Image, o unit.SupplyOptions) error {
	if o.Distrust.IsZero() || image.ID == "" {
		return nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	s.mending.Lock()
	defer s.mending.Unlock()
	damaged, damage := s.findDamage(ctx, image.ID, o.Distrust)
	if damaged == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	if err := s.replace(ctx, damaged, use, image, o.Login); err != nil {
		return fmt.Errorf("the image %s (%.12s) is damaged on this machine: %w; it cannot be fetched again: %w", use.Name, image.ID, damage, err)
	}
	if s.reportMend != nil {
		s.reportMend(ctx, use.Name, damage)
	}
	return nil
}

// ReportMends sets the function that learns of each image that Mend has fetched again. Call it before all other methods.
func (s *Store) ReportMends(report func(ctx context.Context, name string, damage error)) {
	s.reportMend = report
}

// findDamage returns the damaged layers of an image, and the first damage. The caller holds s.mending.
func (s *Store) findDamage(ctx context.Context, id string, distrust time.Time) (damaged []layer, damage error) {
	if s.sound == nil {
		s.sound = map[string]time.Time{}
	}
	root := podmanhost.StorageDir()
	all := listLayers(root)
	maps.DeleteFunc(s.sound, func(id string, _ time.Time) bool {
		return !slices.ContainsFunc(all, func(l layer) bool { return l.ID == id })
	})
	for _, l := range layersOf(root, id) {
		isNew := l.Created.After(distrust) && l.Created.Before(time.Now())
		if isNew || s.sound[l.ID].After(distrust) {
			continue
		}
		if err := l.check(ctx); err != nil {
			damaged = append(damaged, l)
			damage = cmp.Or(damage, err)
		} else {
			s.sound[l.ID] = time.Now()
		}
	}
	return damaged, damage
}

// replace takes the steps of Mend. The caller holds s.mending.
func (s *Store) replace(ctx context.Context, damaged []layer, use podman.ImageUse, image unit.Image, login []byte) error {
	dir, err := s.tempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var size int64
	for _, l := range layersOf(podmanhost.StorageDir(), image.ID) {
		size += l.Size
	}
	if err := imagearchive.Guard(dir).Check(3 * size); err != nil { // the archive, the storage and the copy
		return err
	}
	root := filepath.Join(dir, "storage")
	flags := []string{"--root=" + root, "--runroot=" + filepath.Join(dir, "run"), "--storage-driver=overlay", "--storage-opt=overlay.skip_mount_home=true"}
	if err := s.fetchAgain(ctx, use, image, login, flags); err != nil {
		return err
	}
	fresh := layersOf(root, image.ID)
	for _, l := range damaged {
		i := slices.IndexFunc(fresh, func(f layer) bool { return f.Digest == l.Digest })
		if i < 0 {
			return errors.New("the new image has other layers")
		}
		isCheckWrong := fresh[i].check(ctx) != nil // as for a file that the layer names through an absolute link
		if !isCheckWrong {
			err = l.takeFiles(ctx, fresh[i])
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		s.sound[l.ID] = time.Now()
	}
	return nil
}

// fetchAgain pulls an image into the storage that the flags of Podman name.
func (s *Store) fetchAgain(ctx context.Context, use podman.ImageUse, image unit.Image, login []byte, flags []string) error {
	pull := func(fill func(dir string) (imagearchive.Image, error)) error {
		dir, err := s.tempDir()
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		unpacked, err := fill(dir)
		if err == nil {
			err = unpacked.Select(dir)
		}
		if err != nil {
			return err
		}
		return pullFolder(ctx, dir, flags)
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	err := imagearchive.ErrNoSource
	if offers, unknown := s.offers(ctx, image.ID); unknown == nil { // else the other sources may do
		for o := range offers {
			if err = pull(func(dir string) (imagearchive.Image, error) { return s.download(ctx, o, dir, nil) }); err == nil {
				return nil
			}
		}
	}
	if image.IsOwn() && s.readBackup != nil {
		return addBackupError(err, pull(func(dir string) (unpacked imagearchive.Image, err error) {
			err = s.readBackup(ctx, image.ID, func(archive io.Reader) (err error) {
				unpacked, err = unpackOne(archive, dir, image.ID, nil)
				return err
			})
			return unpacked, err
		}))
	}
	for _, digest := range image.Digests {
		if _, err = s.pullWithLogins(ctx, image.Repository+"@"+digest, slices.Concat(flags, use.Flags), login); err == nil {
			break
		}
	}
	return err
}

// takeFiles takes steps 2 and 3 of Mend. The storage is often a mount of its own, so no rename leads into it.
func (l layer) takeFiles(ctx context.Context, from layer) error {
	other, err := os.MkdirTemp(filepath.Dir(l.dir()), "strake-")
	if err != nil {
		return err
	}
	err = command.Stream{}.Run(ctx, pullTimeout, "cp", "--archive", "--no-target-directory", from.dir(), other)
	if err == nil {
		err = flush(other)
	}
	if err == nil {
		err = exchange(other, l.dir())
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(other))
	}
	return flush(l.dir())
}
