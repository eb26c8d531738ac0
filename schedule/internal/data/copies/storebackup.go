//go:build linux

package copies

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// storeLimit is the time for a backup of the store, or for its download.
	storeLimit = 2 * time.Hour
	// lockPatience outlasts a long backup of another machine.
	lockPatience = 24 * time.Hour

	// StoreTag is the tag of the backups of the store, and StoreFile the file with the store. No volume has such a tag.
	StoreTag  = "strake:store"
	StoreFile = "store.age"
	// DrillTag is a second tag of these backups if their history is a drill's.
	DrillTag = "strake:drill"
)

// Store is the store of the cluster, for its backups.
type Store struct {
	// Dir gets the file for restic. The Keeper deletes the folder afterwards.
	Dir   string
	Write func(context.Context, io.Writer) error
	// Version returns the index of the last write of the registry's key space, and the revision of the other one.
	Version func(context.Context) (index uint64, revision int64, _ error)
	// ExportImage passes a folder with the image of an ID to use, or returns imagearchive.ErrNoSource. Default: the
	// backups have no images.
	ExportImage func(ctx context.Context, id string, use func(dir string) error) error
}

// storeSaver is the job that backs up the store. With each test it also thins and checks the repository. The first
// machine with restic does the job.
type storeSaver struct {
	*Keeper
	store     Store
	images    recordstore.ImageCache
	last      attempt
	unchanged time.Time // of the last look that found no change
	saved     savedImages
	// A thinning that has met a lock is repeated alone. These are the times of its first and its last try.
	firstLock, lastLock time.Time
}

func (k *Keeper) storeBackups(store Store) job { return (&storeSaver{Keeper: k, store: store}).step }

func (s *storeSaver) isInCharge() bool {
	machines := s.cache.Load().Machines()
	first := max(0, slices.IndexFunc(machines, func(m record.Machine) bool { return m.Facts[label.ResticFact] != "" }))
	return len(machines) > 0 && machines[first].ID == s.self
}

func (s *storeSaver) step(ctx context.Context, _ record.VolumeGroup) error {
	r := s.cache.Load().Repository()
	if r.StoreVersion == "" {
		r.Store.Time = time.Time{}
		s.unchanged = time.Time{}
	}
	state := r.Store
	if state.Cause == transition.BackupNoImage { // each try adds a backup of the store, so it waits for its hour
		state.Error = ""
	}
	isDue, withTest := s.plan(state, r, time.Since(s.unchanged) >= retryIntervals*s.Interval, s.last)
	switch {
	case !r.IsOn() || !s.isInCharge():
		return nil
	case !isDue:
		return s.thinAgain(ctx, r)
	}
	begin := s.Registry.Now()
	index, revision, err := s.store.Version(ctx)
	isNeedless := !withTest && r.Store.Round >= r.Round && r.Store.Error == "" && r.StoreVersion == fmt.Sprint(index, revision)
	if err != nil || isNeedless {
		s.unchanged = time.Now()
		return err
	}
	// write changes the record. The version of the backup includes these writes, so that they cause no further backup.
	write := func(isSaved bool, change func(*record.Repository)) error {
		index++
		known := r.StoreVersion
		r.StoreVersion = fmt.Sprint(index, revision)
		return s.Registry.UpdateRepository(ctx, func(now *record.Repository) {
			if now.Address != r.Address {
				return
			}
			change(now)
			if isSaved && now.StoreVersion == known {
				now.StoreVersion = r.StoreVersion
			}
		})
	}

	if withTest || !s.saved.backup.Equal(r.Store.Time) {
		s.saved = savedImages{}
	}
	b, err := s.save(ctx)
	s.saved.backup = begin
	if err != nil {
		s.saved = savedImages{}
		o := s.conclude(&s.last, r.Round, false, err)
		return errors.Join(err, write(false, func(now *record.Repository) {
			transition.Concluded(&now.Store, o)
			now.Store.Lacks = cmp.Or(now.Store.Lacks, now.Store.Time, begin)
		}))
	}
	// A missing image fails the backup, but stops neither its test nor the thinning.
	conclude := func(now *record.Repository, o transition.Outcome) {
		transition.Concluded(&now.Store, o)
		if b.errImages != nil {
			now.Store.Error = s.reasonOf(b.errImages)
			now.Store.Cause = transition.BackupNoImage
		}
	}
	o := s.conclude(&s.last, r.Round, false, nil)
	err = write(true, func(now *record.Repository) {
		now.Store.Time = begin
		now.Store.Lacks = cmp.Or(now.Store.Lacks, begin)
		if b.errImages == nil {
			now.Store.Lacks = time.Time{}
		}
		if !withTest {
			conclude(now, o)
		}
	})
	if b.errImages != nil {
		s.Logger.Warn("the backup of the store lacks images", "err", b.errImages)
	}
	if err != nil || !withTest {
		return err
	}

	var thinError string
	errTest := b.test(ctx)
	if errTest == nil {
		thinError = s.tryThinning(ctx, b.repository, r)
	}
	if errTest == nil {
		errTest = b.repository.Verify(ctx)
	}
	o = s.conclude(&s.last, r.Round, true, errTest)
	return errors.Join(errTest, write(true, func(now *record.Repository) {
		conclude(now, o)
		now.ThinError = thinError
	}))
}

// tryThinning returns record.Repository.ThinError. A lock is an error only after lockPatience.
func (s *storeSaver) tryThinning(ctx context.Context, repository Repository, r record.Repository) string {
	var err error
	if !r.AppendOnly && !r.History.Drill { // a prune would lock and rewrite the repository of the live cluster
		err = s.thin(ctx, repository, r.History.Name)
	}
	isLocked := errors.Is(err, restic.ErrLocked)
	if !isLocked {
		s.firstLock = time.Time{}
	} else {
		s.lastLock = time.Now()
		s.firstLock = cmp.Or(s.firstLock, s.lastLock)
	}
	if err == nil || isLocked && time.Since(s.firstLock) < lockPatience {
		return ""
	}
	return s.reasonOf(err)
}

// thinAgain repeats a thinning that has met a lock.
func (s *storeSaver) thinAgain(ctx context.Context, r record.Repository) error {
	if s.firstLock.IsZero() || time.Since(s.lastLock) < retryIntervals*s.Interval {
		return nil
	}
	repository, _, err := s.repository(ctx)
	if err != nil {
		return err
	}
	thinError := s.tryThinning(ctx, repository, r)
	if (thinError == "") == (r.ThinError == "") {
		return nil
	}
	return s.Registry.UpdateRepository(ctx, func(now *record.Repository) { now.ThinError = thinError })
}

// storeBackup is a backup of the store that the repository has.
type storeBackup struct {
	repository Repository
	id         string
	sum        []byte // of StoreFile
	images     []recordstore.KeptImage
	errImages  error // why the repository lacks some of them
}

// save gives the images to restic before the store that names them. It saves the store also if an image fails.
func (s *storeSaver) save(ctx context.Context) (b storeBackup, _ error) {
	repository, record, err := s.repository(ctx)
	if err = cmp.Or(err, os.MkdirAll(s.store.Dir, 0o700)); err != nil {
		return b, err
	}
	defer os.RemoveAll(s.store.Dir)
	b.repository = repository
	o := restic.SaveOptions{History: record.History.Name, Time: s.Registry.Now(), Tags: []string{StoreTag}}
	if record.History.Drill || record.History.Beside != "" {
		o.Tags = append(o.Tags, DrillTag)
	}
	if b.sum, err = s.writeFile(ctx); err != nil {
		return b, err
	}
	images, hasImages, err := s.imagesToSave(ctx) // after the file, which must name no later image
	if err != nil {
		return b, err
	}
	if hasImages {
		var ids []string
		for _, image := range images {
			ids = append(ids, image.ID)
		}
		tag, err := restic.NameImages(s.store.Dir, ids)
		if err != nil {
			return b, err
		}
		o.Tags = append(o.Tags, tag)
		b.images = images
		b.errImages = s.saveImages(ctx, repository, o.History, images)
	}
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	saved, err := repository.Save(ctx, s.store.Dir, o)
	b.id = saved.ID
	return b, err
}

// writeFile writes StoreFile, and returns its sum.
func (s *storeSaver) writeFile(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	file, err := os.Create(filepath.Join(s.store.Dir, StoreFile))
	if err != nil {
		return nil, err
	}
	hash := sha256.New()
	err = errors.Join(s.store.Write(ctx, io.MultiWriter(file, hash)), file.Close())
	return hash.Sum(nil), err
}

func (b storeBackup) test(ctx context.Context) error {
	dumping, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	got := sha256.New()
	if err := b.repository.Dump(dumping, got, b.id, StoreFile); err != nil {
		return err
	}
	if !bytes.Equal(got.Sum(nil), b.sum) {
		return errDiffers
	}
	return testImages(ctx, b.repository, b.images)
}
