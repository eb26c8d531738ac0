//go:build linux

package copies

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/epoch"
	"github.com/strakeproject/strake/schedule/internal/restic"
	"github.com/strakeproject/strake/schedule/internal/transfer"
	"github.com/strakeproject/strake/schedule/registry"
)

const (
	backupInterval = time.Hour
	testInterval   = 7 * 24 * time.Hour
	// retryIntervals is the pause after a failed backup, in units of Config.Interval.
	retryIntervals = 10
	// testPause follows a failed test, which may have downloaded much.
	testPause = 6 * time.Hour
	// storeLimit is the time for a backup of the store, without the thinning.
	storeLimit = 2 * time.Hour

	// SecretName names the secret with the restic.Repository.
	SecretName = "strake-backups"
	// StoreTag is the tag of the backups of the store, and StoreFile their only file. No volume has such a tag.
	StoreTag, StoreFile = "strake:store", "store.age"
)

// Repository has the backups. restic.Repository implements and documents it.
type Repository interface {
	Save(ctx context.Context, dir string, at time.Time, tags []string) (id string, err error)
	Snapshots(ctx context.Context, tags ...string) ([]restic.Snapshot, error)
	Restore(ctx context.Context, id, dir string) error
	Dump(ctx context.Context, w io.Writer, id, file string) error
	Thin(ctx context.Context) error
}

// Store is the store of the cluster, for its backups.
type Store struct {
	// Dir gets the file for restic. The Keeper deletes the folder afterwards.
	Dir   string
	Write func(context.Context, io.Writer) error
	// Version returns the index of the last write of the registry's key space, and the revision of the other one.
	Version func(context.Context) (index uint64, revision int64, _ error)
}

func (k *Keeper) repository(ctx context.Context) (Repository, error) {
	var settings restic.Repository
	text, err := k.Registry.Secret(ctx, SecretName)
	if err == nil {
		err = json.Unmarshal(text, &settings)
	}
	return k.Open(settings), err
}

// saverOf returns the machine that backs up a group. A holder spares the source that work.
func saverOf(cache *registry.Cache, g registry.VolumeGroup) string {
	for _, h := range g.Holders {
		if m, _ := cache.Machine(h.Machine); h.IsCurrent() && h.Error == "" && m.Facts[registry.ResticFact] != "" {
			return h.Machine
		}
	}
	return g.Machine
}

// attempt is the last try of a backup on this machine.
type attempt struct {
	round          int
	failed, tested time.Time
}

// testError is the failure of a test whose backup has succeeded.
type testError struct{ error }

func failedTest(err error) error {
	if err == nil {
		return nil
	}
	return testError{err}
}

// plan reports whether a backup is due, and whether its test is.
func (k *Keeper) plan(b registry.Backup, round int, hasChanged bool, last attempt) (isDue, withTest bool) {
	isPast := func(t time.Time, d time.Duration) bool { return time.Since(t) > d-k.Interval/2 || time.Until(t) > d } // a clock may have jumped
	if withTest = isPast(b.Tested, testInterval); b.TestError != "" {
		withTest = isPast(last.tested, testPause)
	}
	withTest = withTest || b.Round < round
	isDue = withTest || b.Error != "" || hasChanged && isPast(b.Time, backupInterval)
	return isDue && (round > last.round || isPast(last.failed, retryIntervals*k.Interval)), withTest
}

// backups returns the job that backs up a group.
//
// Release 762f4f21 could save old blocks, see restic.Repository.Save, and the record does not name the release. So the
// job replaces an untested backup that it has not made itself, even if the data is unchanged.
func (k *Keeper) backups() job {
	var last attempt
	var hasSaved bool
	return func(ctx context.Context, g registry.VolumeGroup) error {
		round := k.cache.Load().Repository().Round
		hasChanged := !g.Backup.Lacks.IsZero()
		mayBeStale := !hasSaved && g.Backup.Time.After(g.Backup.Tested)
		isDue, withTest := k.plan(g.Backup, round, hasChanged || mayBeStale, last)
		if !isDue || g.Latest == "" && g.Fault+g.Stuck == "" {
			return nil
		}
		err := holding(ctx, k.turn, func() error { return k.backUp(ctx, g, withTest) })
		hasSaved = err == nil || errors.As(err, new(testError))
		return errors.Join(err, k.update(ctx, g, func(g *registry.VolumeGroup) { k.conclude(&g.Backup, &last, round, withTest, err) }))
	}
}

// conclude notes the result of a try.
func (k *Keeper) conclude(b *registry.Backup, last *attempt, round int, withTest bool, err error) {
	now, reason := time.Now().UTC(), "on "+k.Machine.Name()+": "+textOf(err)
	b.Round, b.Error, last.round, last.failed = round, "", round, time.Time{}
	switch {
	case errors.As(err, new(testError)):
		b.TestError, last.tested = reason, now
	case err != nil:
		b.Error, last.failed = reason, now
	case withTest:
		b.Tested, b.TestError = now, ""
	}
}

// backUp saves a fresh snapshot. While the source is lost, a holder saves its copy. restic reads a clone that has
// the same path each time, so the backups of a group are one history.
func (k *Keeper) backUp(ctx context.Context, g registry.VolumeGroup, withTest bool) error {
	repository, err := k.repository(ctx)
	if err != nil {
		return err
	}
	var s subvolume
	begin := time.Now().UTC()
	return k.withWork(ctx, g.ID, "backup", func(name string) error {
		clone := func(snapshot string) error { s = parse(snapshot); return k.Disk.Clone(ctx, snapshot, name, true) }
		if _, isUp := k.cache.Load().Machine(g.Machine); g.Holder(k.self) != nil && (!isUp || g.Fault != "") {
			return clone(g.Holder(k.self).Snapshot)
		} else if g.Machine != k.self {
			return k.pull(ctx, g.ID, true, func(int64) {}, clone)
		}
		if _, err := k.take(ctx, g.ID); err != nil {
			return err
		}
		return k.current(ctx, g.ID, func(g registry.VolumeGroup) error { return clone(cmp.Or(g.Latest, liveOf(g))) })
	}, func(name string) error {
		var want string
		var errCopies error
		tags := []string{groupTag(g)}
		volumes, err := k.Disk.Volumes(name)
		for _, v := range volumes {
			tags = append(tags, transfer.Folder(v.Name))
		}
		if err == nil && withTest {
			if want, errCopies = k.compareCopies(ctx, g, s.name, name); want == "" {
				return errCopies
			}
		}
		if err != nil {
			return err
		}
		id, err := repository.Save(ctx, k.Disk.Path(name), s.time, tags)
		if err == nil {
			err = k.recordBackup(ctx, g, s, begin, len(volumes))
		}
		if err != nil || !withTest {
			return err
		}
		return failedTest(errors.Join(errCopies, k.testRestore(ctx, repository, g.ID, id, want)))
	})
}

// groupTag tells apart the backups of volumes with one name on several machines.
func groupTag(g registry.VolumeGroup) string { return "group:" + g.ID }

func (k *Keeper) recordBackup(ctx context.Context, g registry.VolumeGroup, s subvolume, begin time.Time, volumes int) error {
	level, err := k.Registry.Level(ctx)
	if err != nil {
		return err
	}
	err = k.update(ctx, g, func(g *registry.VolumeGroup) {
		if volumes < len(g.Volumes) { // one has just joined
			return
		}
		if level >= epoch.PointLevel {
			g.Backup.Data = s.time
		}
		if g.Backup.Time, g.Backup.Lacks = begin, s.time; g.Latest == s.name {
			g.Backup.Lacks = time.Time{}
		}
	})
	if err != nil || !g.Backup.Time.IsZero() {
		return err
	}
	// A restored cluster must know the group, so the store does not wait for its hour.
	return k.Registry.UpdateRepository(ctx, func(r *registry.Repository) { r.StoreVersion = "" })
}

var errDiffers = errors.New("the restored files differ from the original")

func (k *Keeper) testRestore(ctx context.Context, repository Repository, group, id, want string) error {
	return k.withWork(ctx, group, "test", func(name string) error { return k.unpack(ctx, repository, id, name, func(int64) {}) }, func(name string) error {
		got, err := k.Disk.Sum(ctx, name)
		if err == nil && got != want {
			return errDiffers
		}
		return err
	})
}

// storeBackups returns the job that backs up the store, and thins the repository out with each test. The first machine
// with restic does it.
func (k *Keeper) storeBackups(store Store) job {
	var last attempt
	var unchanged time.Time
	return func(ctx context.Context, _ registry.VolumeGroup) error {
		r, machines := k.cache.Load().Repository(), k.cache.Load().Machines()
		first := max(0, slices.IndexFunc(machines, func(m registry.Machine) bool { return m.Facts[registry.ResticFact] != "" }))
		if r.StoreVersion == "" {
			r.Store.Time, unchanged = time.Time{}, time.Time{}
		}
		isDue, withTest := k.plan(r.Store, r.Round, time.Since(unchanged) >= retryIntervals*k.Interval, last)
		if !isDue || !r.IsOn() || len(machines) == 0 || machines[first].ID != k.self {
			return nil
		}
		begin := time.Now().UTC()
		index, revision, err := store.Version(ctx)
		if err != nil || !withTest && r.Store.Error == "" && r.StoreVersion == fmt.Sprint(index, revision) {
			unchanged = begin
			return err
		}
		isSaved, err := k.backUpStore(ctx, store, withTest)
		return errors.Join(err, k.Registry.UpdateRepository(ctx, func(now *registry.Repository) {
			if now.Address != r.Address {
				return
			}
			k.conclude(&now.Store, &last, r.Round, withTest, err)
			if now.Store.Lacks = cmp.Or(now.Store.Lacks, now.Store.Time, begin); isSaved {
				now.Store.Time, now.Store.Lacks = begin, time.Time{}
			}
			if isSaved && now.StoreVersion == r.StoreVersion {
				now.StoreVersion = fmt.Sprint(index+1, revision) // this write is no change
			}
		}))
	}
}

func (k *Keeper) backUpStore(ctx context.Context, store Store, withTest bool) (isSaved bool, _ error) {
	limited, cancel := context.WithTimeout(ctx, storeLimit)
	defer cancel()
	repository, err := k.repository(ctx)
	if err = cmp.Or(err, os.MkdirAll(store.Dir, 0o700)); err != nil {
		return false, err
	}
	defer os.RemoveAll(store.Dir)
	file, err := os.Create(filepath.Join(store.Dir, StoreFile))
	if err != nil {
		return false, err
	}
	want, got, begin := sha256.New(), sha256.New(), time.Now()
	if err := errors.Join(store.Write(limited, io.MultiWriter(file, want)), file.Close()); err != nil {
		return false, err
	}
	id, err := repository.Save(limited, store.Dir, begin, []string{StoreTag})
	if err != nil || !withTest {
		return err == nil, err
	}
	if err := repository.Dump(limited, got, id, StoreFile); err != nil || !bytes.Equal(got.Sum(nil), want.Sum(nil)) {
		return true, failedTest(cmp.Or(err, errDiffers))
	}
	return true, failedTest(repository.Thin(ctx))
}
