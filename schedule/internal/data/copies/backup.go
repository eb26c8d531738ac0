//go:build linux

package copies

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	backupInterval = time.Hour
	testInterval   = 7 * 24 * time.Hour
	// retryIntervals is the pause after a failed backup, in units of Config.Interval.
	retryIntervals = 10
	// firstTestPause follows a failed test, which may have downloaded much. It doubles up to testInterval.
	firstTestPause = 24 * time.Hour

	// SecretName names the secret with the restic.Repository.
	SecretName = "strake-backups"
)

// Repository has the backups. restic.Repository implements and documents it.
type Repository interface {
	Save(ctx context.Context, dir string, o restic.SaveOptions) (restic.Snapshot, error)
	Snapshots(ctx context.Context, tags ...string) ([]restic.Snapshot, error)
	Restore(ctx context.Context, s restic.Snapshot, dir string, report func(restic.Step)) error
	Dump(ctx context.Context, w io.Writer, id, file string) error
	Forget(ctx context.Context, id string) error
	Withdraw(ctx context.Context, s restic.Snapshot, mayDelete bool) error
	Thin(ctx context.Context, history string, now time.Time) (deleted int, _ error)
	Verify(ctx context.Context) error
}

// ReadSettings returns all that restic needs for the repository of a cluster.
func ReadSettings(ctx context.Context, reg *recordstore.Registry) (settings restic.Repository, _ error) {
	text, err := reg.Secret(ctx, SecretName)
	if err != nil {
		return settings, err
	}
	err = json.Unmarshal(text, &settings)
	return settings, err
}

// repository returns the repository with its record.
func (k *Keeper) repository(ctx context.Context) (Repository, record.Repository, error) {
	record, errRecord := k.Registry.Repository(ctx)
	settings, err := ReadSettings(ctx, k.Registry)
	repository := k.Open(settings)
	if err = cmp.Or(errRecord, err); err == nil {
		err = k.endOpenHistories(ctx, repository, &record)
	}
	return repository, record, err
}

// saverOf returns the machine that backs up a group. A holder spares the source that work.
func saverOf(cache *recordstore.Cache, g record.VolumeGroup) string {
	// The test of a backup needs as much room as the data, which a default copy must not take.
	if g.Auto {
		return g.Machine
	}
	for _, h := range g.Holders {
		if m, _ := cache.Machine(h.Machine); h.IsCurrent() && h.Error == "" && m.Facts[label.ResticFact] != "" {
			return h.Machine
		}
	}
	return g.Machine
}

// GroupTag tells apart the backups of volumes with one name on several machines.
func GroupTag(g record.VolumeGroup) string { return "group:" + g.ID }

// saver is the job that backs up one group in one epoch:
//
//  1. It clones a fresh snapshot. restic reads the clone at the same path each time.
//  2. It saves the clone, and records the backup. No fault that a later step finds can keep the data from being saved.
//  3. If a test is due, it compares the clone with the source and the other copies.
//  4. It restores the backup, and compares the result with the clone.
//
// The times of a file do not show each write: a snapshot can have the new time without the last block, and mmap may
// set no time. So restic reads all files, unless the job knows its last backup and the pool marks what has changed since.
type saver struct {
	*Keeper
	last attempt
	base base
	// hasSaved is false until the job has made a backup. Release 762f4f21 could save old blocks, and the record does
	// not name the release. So the job replaces an untested backup that it has not made, even if the data is unchanged.
	hasSaved bool
}

// base is the last backup of a saver. It is the zero value after each failure.
type base struct {
	id, address, epoch string
	version            uint64 // of the clone, in the pool of this machine
}

// attempt is the last try of a backup on this machine.
type attempt struct {
	round  int
	failed time.Time
}

func (k *Keeper) backups() job { return (&saver{Keeper: k}).step }

func (s *saver) step(ctx context.Context, g record.VolumeGroup) error {
	asked := s.cache.Load().Repository()
	hasChanged := !g.Backup.Lacks.IsZero()
	mayBeStale := !s.hasSaved && g.Backup.Time.After(g.Backup.Tested)
	isDue, withTest := s.plan(g.Backup, asked, hasChanged || mayBeStale, s.last)

	// The source may have the files that this copy cannot read, and the comparison finds that out.
	hasBadCopy := g.Machine != s.self && g.Backup.Unreadable != ""
	if hasBadCopy && g.Backup.Error+g.Backup.TestError == "" {
		isDue = true
		withTest = true
	}
	awaitsSnapshot := g.Latest == "" && g.TakesSnapshots()
	if !isDue || awaitsSnapshot {
		return nil
	}
	var known string // a snapshot that needs no further backup
	if b := g.Backup; !withTest && !mayBeStale && b.Error+b.Unreadable == "" && epoch.IsFrom(b.Snapshot, b.Data) && !hasChanged {
		known = b.Snapshot
	}
	isTest, err := s.backUp(ctx, g, withTest, known)
	s.hasSaved = err == nil || isTest
	if err != nil {
		s.base = base{}
	}
	if errors.Is(err, errHandedOver) {
		return nil
	}
	o := s.conclude(&s.last, asked.Round, isTest, err)
	return errors.Join(err, s.update(ctx, g, func(g *record.VolumeGroup) { transition.Concluded(&g.Backup, o) }))
}

// plan reports whether a backup is due, and whether its test is.
func (k *Keeper) plan(b record.Backup, asked record.Repository, hasChanged bool, last attempt) (isDue, withTest bool) {
	now := k.Registry.Now()
	isPast := func(t time.Time, d time.Duration) bool { return now.Sub(t) > d-k.Interval/2 || t.Sub(now) > d } // a clock may have jumped
	switch {
	case b.Round < asked.Round-asked.UntestedRounds:
		withTest = true
	case b.TestError != "":
		withTest = isPast(b.TestFailed, testPause(b.TestFailures))
	default:
		withTest = isPast(b.Tested, testInterval)
	}
	isDue = withTest || b.Round < asked.Round || b.Error != "" || hasChanged && isPast(b.Time, backupInterval)
	mayTry := asked.Round > last.round || isPast(last.failed, retryIntervals*k.Interval)
	return isDue && mayTry, withTest
}

func testPause(failures int) time.Duration {
	pause := firstTestPause
	for i := 1; i < failures && pause < testInterval; i++ {
		pause *= 2
	}
	return min(pause, testInterval)
}

// conclude remembers a try, and returns it for the record.
func (k *Keeper) conclude(last *attempt, round int, isTest bool, err error) transition.Outcome {
	o := transition.Outcome{Round: round, Time: k.Registry.Now(), IsTest: isTest}
	if err != nil {
		o.Error = k.reasonOf(err)
		o.Cause = causeOf(err)
	}
	*last = attempt{round: round}
	if err != nil && !isTest {
		last.failed = o.Time
	}
	return o
}

func (k *Keeper) reasonOf(err error) string { return "on " + k.Machine.Name() + ": " + textOf(err) }

// causeOf returns the cause that needs a person most.
func causeOf(err error) string {
	switch {
	case errors.Is(err, restic.ErrUnreachable):
		return transition.BackupUnreachable
	case errors.Is(err, restic.ErrDamaged):
		return transition.BackupDamaged
	case errors.As(err, new(noRoomError)):
		return transition.BackupNoRoom
	case errors.As(err, new(badFileError)):
		return transition.BackupBadFile
	case errors.As(err, new(badCopyError)):
		return transition.BackupBadCopy
	case errors.Is(err, filetree.ErrChanged):
		return transition.BackupChanging
	case errors.As(err, new(unsavableError)):
		return transition.BackupUnsavable
	}
	return ""
}

type (
	noRoomError  struct{ error }
	badFileError struct{ error }
	badCopyError struct{ error }
)

var (
	errDiffers = errors.New("the restored files differ from the original")
	// errHandedOver means that the copy of this machine is damaged, and that another machine repeats the backup.
	errHandedOver = errors.New("another machine makes the backup")
)

// backupRun is one backup of a group.
type backupRun struct {
	*saver
	g          record.VolumeGroup
	repository Repository
	record     record.Repository

	begin    time.Time
	clone    string    // the subvolume that restic reads
	snapshot subvolume // its origin
}

// backUp reports whether it has come as far as the test. It saves nothing if the data is still the known snapshot.
func (s *saver) backUp(ctx context.Context, g record.VolumeGroup, withTest bool, known string) (isTest bool, err error) {
	r := &backupRun{saver: s, g: g}
	r.repository, r.record, err = s.repository(ctx)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var saved restic.Snapshot
	var others *comparison
	save := func(name string) error {
		r.clone = name
		return holding(ctx, s.turn, func() (err error) {
			if err := r.makeClone(ctx); err != nil || r.snapshot.name == known {
				return err
			}
			if withTest { // the other machines would delete the snapshot during a long backup
				others = s.askForSums(ctx, g, r.snapshot.name)
			}
			saved, err = r.save(ctx)
			return err
		})
	}
	test := func(string) error {
		if !withTest {
			return nil
		}
		isTest = true
		return holding(ctx, s.testTurn, func() error { return r.test(ctx, saved, others) })
	}
	err = s.withWork(ctx, g.ID, "backup", save, test)
	return isTest, err
}

// makeClone clones a fresh snapshot. While the source is lost, a holder clones its copy.
func (r *backupRun) makeClone(ctx context.Context) error {
	g := r.g
	r.begin = r.Registry.Now()
	clone := func(snapshot string) error {
		r.snapshot = parse(snapshot)
		readOnly := r.base.id == "" // see markChanges
		return r.Disk.Clone(ctx, snapshot, r.clone, readOnly)
	}
	_, isUp := r.cache.Load().Machine(g.Machine)
	isSourceLost := !isUp || g.Fault != ""
	switch h := g.Holder(r.self); {
	case h != nil && isSourceLost:
		return clone(h.Snapshot)
	case g.Machine != r.self:
		return r.pull(ctx, g.ID, true, func(int64) {}, clone)
	}
	if _, err := r.take(ctx, g.ID); err != nil {
		return err
	}
	return r.current(ctx, g.ID, func(g record.VolumeGroup) error { return clone(cmp.Or(g.Latest, liveOf(g))) })
}

// markChanges gives a new ctime to the files that have changed since the base, and returns the ID of that backup. It
// returns "" if restic must read all files.
func (r *backupRun) markChanges(ctx context.Context, next base) (parent string) {
	isSameLine := r.base.address == next.address && r.base.epoch == next.epoch
	if r.base.id == "" || !isSameLine || r.base.version > next.version {
		return ""
	}
	if err := r.Disk.TouchChanged(ctx, r.clone, r.base.version); err != nil {
		r.Logger.Warn("failed to find the changed files, reading all", "group", r.g.ID, "err", err)
		return ""
	}
	return r.base.id
}

// save gives the clone to restic, and records the backup.
func (r *backupRun) save(ctx context.Context) (restic.Snapshot, error) {
	volumes, err := r.Disk.Volumes(r.clone)
	if err != nil {
		return restic.Snapshot{}, asBadFile(err)
	}
	o := restic.SaveOptions{History: r.record.History.Name, Time: r.snapshot.time, Tags: []string{GroupTag(r.g)}, MayLack: true}
	o.Origin = r.snapshot.name
	for _, v := range volumes {
		o.Tags = append(o.Tags, transfer.Folder(v.Name))
	}
	o.Tags = append(o.Tags, r.markTags(r.clone)...)
	version, errVersion := r.Disk.Version(r.clone)
	next := base{address: r.record.Address, epoch: r.snapshot.epoch, version: version}
	if errVersion == nil {
		o.Parent = r.markChanges(ctx, next)
	}
	saved, err := r.repository.Save(ctx, r.Disk.Path(r.clone), o)
	if err != nil {
		return saved, err
	}
	if errVersion == nil {
		next.id = saved.ID
	}
	r.base = next
	s := transition.SavedSnapshot{
		Name:       r.snapshot.name,
		Time:       r.snapshot.time,
		Begin:      r.begin,
		Ahead:      saved.Ahead,
		Volumes:    len(volumes),
		Unreadable: nameFiles(saved.Lacks, len(saved.Lacks)),
	}
	err = r.update(ctx, r.g, func(g *record.VolumeGroup) { transition.Saved(g, s) })
	if err != nil || !r.g.Backup.Time.IsZero() {
		return saved, err
	}
	// A restored cluster must know the group, so the store does not wait for its hour.
	return saved, r.Registry.UpdateRepository(ctx, func(r *record.Repository) { r.StoreVersion = "" })
}

// asBadFile gives a cause to the error of a read in a pool. The error of another machine is only a text.
func asBadFile(err error) error {
	if err != nil && strings.Contains(err.Error(), syscall.EIO.Error()) {
		return badFileError{err}
	}
	return err
}

// test compares the clone with the copies, and then with a restore of its backup.
func (r *backupRun) test(ctx context.Context, saved restic.Snapshot, others *comparison) error {
	want, damaged, errCopies := others.finish(ctx, r.clone)
	if slices.Contains(damaged, r.self) {
		return r.handOver(ctx, saved, errCopies)
	}
	errCopies = errors.Join(errCopies, r.markDamaged(ctx, r.g, damaged))
	if want == "" {
		return errCopies
	}
	restore := func(name string) error {
		if err := r.Disk.Grow(ctx, saved.Size()); err != nil {
			return noRoomError{err}
		}
		return download(ctx, r.repository, saved, r.subvolume(name), func(record.MoveProgress) {})
	}
	compare := func(name string) error {
		got, err := r.Disk.Sum(ctx, name)
		if err == nil && got != want {
			return errDiffers
		}
		return err
	}
	err := r.withWork(ctx, r.g.ID, "test", restore, compare)
	if loss, isLoss := errors.AsType[*restic.LossError](err); isLoss {
		err = describeLoss(loss)
	}
	return errors.Join(errCopies, err)
}

// handOver withdraws a backup that was made from a damaged copy. The change of the record ends this job.
func (r *backupRun) handOver(ctx context.Context, saved restic.Snapshot, cause error) error {
	if !r.record.AppendOnly {
		if err := r.repository.Forget(ctx, saved.ID); err != nil { // the next backup comes before it in each list
			r.Logger.Warn("failed to delete the backup of a damaged copy", "group", r.g.ID, "backup", saved.ID, "err", err)
		}
	}
	reason := r.reasonOf(cause)
	err := r.update(ctx, r.g, func(g *record.VolumeGroup) { transition.SavedDamagedCopy(g, r.self, reason, r.snapshot.time) })
	return cmp.Or(err, errHandedOver)
}

// namedFiles bounds the names in a record. The journal has all.
const namedFiles = 10

// nameFiles lists files of a backup as "restore --to" names them. The count may exceed their number.
func nameFiles(files []string, count int) string {
	var names []string
	for _, file := range files[:min(len(files), namedFiles)] {
		names = append(names, fmt.Sprintf("%.200q", strings.Replace(file, "/_data", "", 1)))
	}
	switch rest := count - len(names); {
	case rest > 0 && names == nil:
		return fmt.Sprintf("%d of its files", rest)
	case rest > 0:
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), rest)
	}
	return strings.Join(names, ", ")
}

// describeLoss returns an error that names the files.
func describeLoss(loss *restic.LossError) error {
	names := nameFiles(loss.Files, loss.Count)
	if loss.Cause == nil {
		return fmt.Errorf("the backup lacks %s", names)
	}
	return fmt.Errorf("failed to read %s from the repository: %w", names, loss.Cause)
}
