//go:build linux

package copies

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// A backup in place begins after quietTime without a write. It waits for that at most for quietLimit.
	quietTime  = 2 * time.Second
	quietLimit = 30 * time.Second
	// placeTries bounds the backups in a row that a write spoils. The next ones follow after changingPause.
	placeTries    = 3
	changingPause = 20 * time.Minute
	// withdrawLimit is the time for the withdrawal of a backup after its job has ended.
	withdrawLimit = 20 * time.Second
	// measureInterval is the time between two looks at the size of a folder that waits for a choice.
	measureInterval = 24 * time.Hour
)

// Places are the volumes outside the pool. transfer.Pooled implements and documents it.
type Places interface {
	Stamp(ctx context.Context, v unit.Volume, epoch string) (string, error)
	Present(ctx context.Context, name string, volumes []unit.Volume, save func(dir string, mounts map[string]string) error) error

	Fetch(ctx context.Context, v unit.Volume, isNew bool, report func(bytes int64), fill transfer.Filler) error
	Install(ctx context.Context, v unit.Volume, records []record.Volume) error
	Discard(ctx context.Context, v unit.Volume) error
	Erase(ctx context.Context, v unit.Volume) error
	Unpack(ctx context.Context, dir string, report func(bytes int64), fill transfer.Filler) error
}

// machineTag tells apart the backups in place of volumes with one name on several machines.
func machineTag(id string) string { return "machine:" + id }

// LastInPlace finds the latest backup that the machine of a record has made in place. The list is sorted.
func LastInPlace(all []restic.Snapshot, v record.Volume) (restic.Snapshot, error) {
	own := slices.DeleteFunc(slices.Clone(all), func(s restic.Snapshot) bool { return !s.HasTag(machineTag(v.Machine)) })
	return restic.Find(own, transfer.Folder(v.Name), time.Time{})
}

// placeSaver is the job for one volume outside the pool. If several volumes belong together, the job of the first one
// saves them all, see recordstore.Cache.InPlace. No unit stops, so only a time without writes gives a whole backup:
//
//  1. It waits until the stamp of the files stands still.
//  2. It saves the files. restic skips those that are unchanged since the last whole backup.
//  3. It reads the stamp again. If that differs, it withdraws the backup, and begins again.
//  4. If a test is due, it downloads the backup, which lets restic check each block. The test needs no room.
type placeSaver struct {
	*Keeper
	volume   string
	last     attempt
	looked   time.Time         // end of the last look at the files
	measured time.Time         // likewise for their size
	torn     []restic.Snapshot // backups that are not withdrawn yet
}

// unsavableError means that the files of a volume are missing, or out of reach for a backup.
type unsavableError struct{ error }

func (k *Keeper) backupsInPlace(volume string) job {
	return (&placeSaver{Keeper: k, volume: volume}).step
}

func (s *placeSaver) step(ctx context.Context, _ record.VolumeGroup) error {
	cache := s.cache.Load()
	asked := cache.Repository()
	coverage, set := cache.InPlace(s.volume, s.self)
	if coverage == layout.CoverageUndecided {
		return s.measure(ctx, set[0], asked.Round)
	}
	if coverage != layout.CoveredInPlace || set[0].Name != s.volume || isReplaced(set, cache.Moves()) {
		return nil
	}
	if isDue, _ := s.planSet(set, asked); !isDue {
		return nil
	}
	set, err := s.reread(ctx, set) // the cache may have only a part of the last result
	isDue, withTest := s.planSet(set, asked)
	if err != nil || !isDue {
		return err
	}
	isTest, err := s.backUp(ctx, set, withTest)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.looked = time.Now()
	o := s.conclude(&s.last, asked.Round, isTest, err)
	return errors.Join(err, s.note(ctx, set, func(b *record.InPlaceBackup) { transition.ConcludedInPlace(b, o) }))
}

// isReplaced reports whether a move is taking some volumes away, or replacing their files.
func isReplaced(set []record.Volume, moves []record.Move) bool {
	return slices.ContainsFunc(moves, func(m record.Move) bool {
		return !m.Finished() && m.Group.Dir == "" && slices.ContainsFunc(set, func(v record.Volume) bool { return m.Carries(v.Name) })
	})
}

func (s *placeSaver) reread(ctx context.Context, set []record.Volume) ([]record.Volume, error) {
	all, err := s.Registry.Volumes(ctx)
	for i, old := range set {
		if j := slices.IndexFunc(all, func(v record.Volume) bool { return v.Name == old.Name && v.Machine == s.self }); j >= 0 {
			set[i] = all[j]
		}
	}
	return set, err
}

// planSet is plan for the volume that is furthest behind.
func (s *placeSaver) planSet(set []record.Volume, asked record.Repository) (isDue, withTest bool) {
	b := slices.MinFunc(set, func(a, b record.Volume) int {
		return cmp.Or(cmp.Compare(a.Backup.Round, b.Backup.Round), a.Backup.Tested.Compare(b.Backup.Tested))
	}).Backup
	rest := time.Since(s.looked)
	if b.Round >= asked.Round && b.Cause == transition.BackupChanging && rest < changingPause {
		return false, false
	}
	isDue, withTest = s.plan(b.Backup, asked, rest >= backupInterval-s.Interval/2, s.last)
	if b.ID == "" && b.Error == "" { // the first files do not wait for their hour
		isDue = isDue || rest >= retryIntervals*s.Interval
	}
	return isDue, withTest
}

func (s *placeSaver) note(ctx context.Context, set []record.Volume, change func(*record.InPlaceBackup)) (err error) {
	for _, v := range set {
		err = errors.Join(err, s.Registry.UpdateInPlaceBackup(ctx, v.Name, s.self, change))
	}
	return err
}

// measure records the size of a folder that waits for a choice, and so answers the round.
func (s *placeSaver) measure(ctx context.Context, v record.Volume, round int) (err error) {
	size := v.Backup.Size
	if time.Since(s.measured) >= measureInterval {
		s.measured = time.Now()
		size, err = s.Disk.Measure(ctx, placeOf(v)) // after an error, the size of a part is still a hint
	}
	if size == v.Backup.Size && round == v.Backup.Round {
		return err
	}
	return errors.Join(err, s.note(ctx, []record.Volume{v}, func(b *record.InPlaceBackup) {
		b.Size = size
		b.Round = round
	}))
}

func placeOf(v record.Volume) unit.Volume { return record.VolumeGroups(nil).For(v).Volumes[0] }

// outermost returns the volumes that lie inside no other one.
func outermost(set []record.Volume) []record.Volume {
	return slices.DeleteFunc(slices.Clone(set), func(v record.Volume) bool {
		return slices.ContainsFunc(set, func(o record.Volume) bool { return strings.HasPrefix(v.Name, o.Name+"/") })
	})
}

// state is the result of one look at the files of a set.
type state struct {
	stamp   string
	volumes []unit.Volume // those with files
	mark    record.Mark
}

func (s *placeSaver) look(ctx context.Context, set []record.Volume) (now state, _ error) {
	sum := sha256.New()
	for _, v := range outermost(set) {
		for _, user := range v.Users {
			u, exists := s.cache.Load().Unit(user.Unit)
			if exists && layout.WhyNotPooled(u, placeOf(v)) != "" {
				return now, unsavableError{fmt.Errorf("volume %s: %s", v.Name, layout.WhyNotPooled(u, placeOf(v)))}
			}
		}
		stamp, err := s.Disk.Stamp(ctx, placeOf(v), v.Epoch)
		switch {
		case errors.Is(err, filetree.ErrChanged):
			return now, err
		case err != nil:
			return now, unsavableError{fmt.Errorf("volume %s: %w", v.Name, err)}
		case stamp != "":
			now.volumes = append(now.volumes, placeOf(v))
			fmt.Fprintln(sum, v.Name, stamp)
		}
	}
	cache := s.cache.Load()
	now.mark = datamark.Next(record.Mark{}, record.VolumeGroup{Volumes: now.volumes}, cache.Units(), cache.Histories())
	for _, run := range now.mark.Runs { // a job that changes no file must not run again, either
		fmt.Fprintln(sum, run)
	}
	now.stamp = fmt.Sprintf("%.16x", sum.Sum(nil))
	return now, nil
}

// awaitQuiet does step 1. Files with the stamp of the last backup have been quiet since.
func (s *placeSaver) awaitQuiet(ctx context.Context, set []record.Volume) (state, error) {
	known := set[0].Backup.Stamp
	end := time.Now().Add(quietLimit)
	for looks := 1; ; looks++ {
		now, err := s.look(ctx, set)
		switch {
		case err != nil && !errors.Is(err, filetree.ErrChanged):
			return now, err
		case err == nil && (now.stamp == known || now.volumes == nil):
			return now, nil
		case looks > 1 && time.Now().After(end):
			return now, filetree.ErrChanged
		}
		known = now.stamp
		if err := wait.Sleep(ctx, quietTime); err != nil {
			return now, err
		}
	}
}

// backUp reports whether it has come as far as the test.
func (s *placeSaver) backUp(ctx context.Context, set []record.Volume, withTest bool) (isTest bool, _ error) {
	repository, record, err := s.repository(ctx)
	if err != nil {
		return false, err
	}
	if err := s.withdraw(ctx, repository, record); err != nil {
		return false, err
	}
	for try := 1; ; try++ {
		before, err := s.awaitQuiet(ctx, set)
		last := set[0].Backup
		switch {
		case err != nil:
			return false, err
		case before.volumes == nil:
			return withTest, nil
		case before.stamp == last.Stamp && !withTest && last.Error+last.Unreadable == "":
			return false, nil
		}
		withTest = withTest || last.ID == ""
		if withTest { // the times may not show each write on each file system
			last.ID = ""
		}
		saved, err := s.save(ctx, repository, record, set, before, last.ID)
		if errors.Is(err, filetree.ErrChanged) && try < placeTries {
			continue
		}
		if err != nil || !withTest {
			return false, err
		}
		return true, holding(ctx, s.placeTurns, func() error { return repository.Dump(ctx, io.Discard, saved.ID, "") })
	}
}

// save does steps 2 and 3, and records the backup.
func (s *placeSaver) save(ctx context.Context, repository Repository, rec record.Repository, set []record.Volume, before state, parent string) (saved restic.Snapshot, _ error) {
	o := restic.SaveOptions{History: rec.History.Name, Parent: parent, MayLack: true}
	for _, v := range before.volumes {
		o.Tags = append(o.Tags, transfer.Folder(v.Name))
	}
	o.Tags = append(o.Tags, machineTag(s.self))
	o.Tags = append(o.Tags, tagsOf(before.mark)...)
	err := holding(ctx, s.placeTurns, func() error {
		return s.Disk.Present(ctx, s.self+"-"+transfer.Folder(s.volume), before.volumes, func(dir string, mounts map[string]string) (err error) {
			o.Time = s.Registry.Now()
			o.Mounts = mounts
			saved, err = repository.Save(ctx, dir, o)
			return err
		})
	})
	after, errLook := s.look(ctx, set)
	if errLook == nil && after.stamp != before.stamp {
		errLook = filetree.ErrChanged
	}
	if errLook != nil && err == nil {
		s.torn = append(s.torn, saved)
		return saved, cmp.Or(s.withdraw(ctx, repository, rec), errLook)
	}
	if err != nil {
		return saved, err
	}
	result := record.InPlaceBackup{ID: saved.ID, Stamp: before.stamp, Endpoint: s.Machine.Endpoint}
	result.Time = o.Time
	result.Ahead = saved.Ahead
	result.Unreadable = nameFiles(saved.Lacks, len(saved.Lacks))
	err = s.note(ctx, set, func(b *record.InPlaceBackup) { transition.SavedInPlace(b, result) })
	if err != nil || set[0].Backup.ID != "" {
		return saved, err
	}
	// A restored cluster must know the volumes, so the store does not wait for its hour.
	return saved, s.Registry.UpdateRepository(ctx, func(r *record.Repository) { r.StoreVersion = "" })
}

// withdraw takes the torn backups out of the repository, also if the job has just ended.
func (s *placeSaver) withdraw(ctx context.Context, repository Repository, record record.Repository) error {
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit)
		defer cancel()
	}
	for ; len(s.torn) > 0; s.torn = s.torn[1:] {
		if err := repository.Withdraw(ctx, s.torn[0], !record.AppendOnly); err != nil {
			return fmt.Errorf("withdraw backup %.8s, whose files have changed while they were read: %w", s.torn[0].ID, err)
		}
	}
	return nil
}
