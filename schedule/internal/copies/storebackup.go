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

	"github.com/strakeproject/strake/schedule/internal/label"
	"github.com/strakeproject/strake/schedule/internal/restic"
	"github.com/strakeproject/strake/schedule/internal/transition"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// storeLimit is the time for a backup of the store, or for its download.
	storeLimit = 2 * time.Hour

	// StoreTag is the tag of the backups of the store, and StoreFile their only file. No volume has such a tag.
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
}

// storeSaver is the job that backs up the store. With each test it also thins and checks the repository. The first
// machine with restic does the job.
type storeSaver struct {
	*Keeper
	store     Store
	last      attempt
	unchanged time.Time // of the last look that found no change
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
	isDue, withTest := s.plan(r.Store, r.Round, time.Since(s.unchanged) >= retryIntervals*s.Interval, s.last)
	if !isDue || !r.IsOn() || !s.isInCharge() {
		return nil
	}
	begin := s.Registry.Now()
	index, revision, err := s.store.Version(ctx)
	isNeedless := !withTest && r.Store.Error == "" && r.StoreVersion == fmt.Sprint(index, revision)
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

	repository, id, sum, err := s.save(ctx)
	if err != nil {
		o := s.conclude(&s.last, r.Round, false, err)
		return errors.Join(err, write(false, func(now *record.Repository) {
			transition.Concluded(&now.Store, o)
			now.Store.Lacks = cmp.Or(now.Store.Lacks, now.Store.Time, begin)
		}))
	}
	o := s.conclude(&s.last, r.Round, false, nil)
	err = write(true, func(now *record.Repository) {
		now.Store.Time = begin
		now.Store.Lacks = time.Time{}
		if !withTest {
			transition.Concluded(&now.Store, o)
		}
	})
	if err != nil || !withTest {
		return err
	}

	var thinError string
	errTest := testStore(ctx, repository, id, sum)
	mayThin := !r.AppendOnly && !r.History.Drill // a prune would lock and rewrite the repository of the live cluster
	if errTest == nil && mayThin {
		if err := s.thin(ctx, repository, r.History.Name); err != nil {
			thinError = s.reasonOf(err)
		}
	}
	if errTest == nil {
		errTest = repository.Verify(ctx)
	}
	o = s.conclude(&s.last, r.Round, true, errTest)
	return errors.Join(errTest, write(true, func(now *record.Repository) {
		transition.Concluded(&now.Store, o)
		now.ThinError = thinError
	}))
}

// save returns the ID of the backup, and the sum of its file.
func (s *storeSaver) save(ctx context.Context) (_ Repository, id string, sum []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	repository, record, err := s.repository(ctx)
	if err = cmp.Or(err, os.MkdirAll(s.store.Dir, 0o700)); err != nil {
		return nil, "", nil, err
	}
	defer os.RemoveAll(s.store.Dir)
	o := restic.SaveOptions{History: record.History.Name, Time: s.Registry.Now(), Tags: []string{StoreTag}}
	if record.History.Drill || record.History.Beside != "" {
		o.Tags = append(o.Tags, DrillTag)
	}
	file, err := os.Create(filepath.Join(s.store.Dir, StoreFile))
	if err != nil {
		return nil, "", nil, err
	}
	hash := sha256.New()
	if err := errors.Join(s.store.Write(ctx, io.MultiWriter(file, hash)), file.Close()); err != nil {
		return nil, "", nil, err
	}
	saved, err := repository.Save(ctx, s.store.Dir, o)
	return repository, saved.ID, hash.Sum(nil), err
}

func testStore(ctx context.Context, repository Repository, id string, want []byte) error {
	ctx, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	got := sha256.New()
	if err := repository.Dump(ctx, got, id, StoreFile); err != nil {
		return err
	}
	if !bytes.Equal(got.Sum(nil), want) {
		return errDiffers
	}
	return nil
}
