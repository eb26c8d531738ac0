//go:build linux

// Package copies does the work of one machine for the volume groups, see record.VolumeGroup:
//
//	source.go       takes a snapshot after each change, and judges the holders
//	holder.go       pulls snapshots
//	spare.go        keeps a default copy from filling its holder
//	health.go       reports a full or broken pool, and repairs it
//	move.go         makes the next epoch of a move
//	restore.go      reads a backup or kept data, and keeps the old source from writing
//	lend.go         reads the data of another application for a restore
//	sweep.go        deletes what the records no longer name, and keeps what exists nowhere else
//	removal.go      deletes the data of an application that a user has given up
//	compare.go      finds the copies that differ from their source
//	backup.go       gives snapshots to restic, and tests the restore
//	inplace.go      does the same for the volumes outside the pool
//	restorefiles.go restores volumes outside the pool
//	reading.go      downloads a backup
//	storebackup.go  does the same for the store, and thins the repository
//	imagebackup.go  adds the built and loaded images to that backup
//	update.go       takes a snapshot before each update of the units
//	mark.go         records in the data which releases and jobs have run on it
//	expiry.go       deletes these snapshots and the backups by age
//	size.go         counts the bytes of volumes and snapshots
//	units.go        brings volumes into the pool, and to their units
//	place.go        completes the mounts of live data, and deletes the files from before the pool
//
// The folder of a group in the pool has these subvolumes. VERSION grows with each change, and TIME is in seconds:
//
//	live-EPOCH                the data that the units write
//	next-EPOCH                the same, until the record names its epoch
//	snap-EPOCH-VERSION-TIME   a read-only snapshot; it has this name on all machines
//	kept-EPOCH-VERSION-TIME   a snapshot that only a command deletes
//	undo-EPOCH-VERSION-TIME   a snapshot from before an update
//	work-NAME                 a backup, a test, an export or the restore of another group uses it
package copies

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// DefaultInterval is the default of Config.Interval.
const DefaultInterval = 30 * time.Second

// Disk is the pool of a machine. transfer.Pooled implements and documents it.
type Disk interface {
	Places
	Marks
	Scales
	Loans
	Originals

	Health(ctx context.Context) error
	Repair(ctx context.Context) error
	Spare() int64

	Path(name string) string
	List(ctx context.Context) ([]string, error)
	Create(ctx context.Context, name string) error
	Clone(ctx context.Context, from, to string, readOnly bool) error
	Rename(from, to string) error
	Delete(ctx context.Context, name string) error
	Version(name string) (uint64, error)
	TouchChanged(ctx context.Context, name string, since uint64) error
	Grow(ctx context.Context, more int64) error
	Send(ctx context.Context, w io.Writer, name, parent string) error
	Receive(ctx context.Context, r io.Reader, name string, report func(bytes int64)) error
	Guard(ctx context.Context, report func(bytes int64), work func(context.Context) error) error

	Volumes(name string) ([]unit.Volume, error)
	Sum(ctx context.Context, name string) (string, error)
	Describe(ctx context.Context, live string) error
	Expect(ctx context.Context, v unit.Volume) error
	MakeRoom(ctx context.Context, volumes []unit.Volume) error
	Accept(ctx context.Context, volumes []unit.Volume) error
	Adopt(ctx context.Context, name string, u unit.Unit, v unit.Volume) error
	Release(ctx context.Context, live string, v unit.Volume) error
	Shows(ctx context.Context, live string, v unit.Volume) error
	Attach(ctx context.Context, live string, v unit.Volume) error
	Settle(ctx context.Context, live string, v unit.Volume) (isDone bool, _ error)
	Detach(ctx context.Context, live string, v unit.Volume) error
	Drop(ctx context.Context, live string, v unit.Volume) error
	CopyVolume(ctx context.Context, from, to string, v unit.Volume) error
	Extract(ctx context.Context, name, dir string, report func(bytes int64)) error
	Export(ctx context.Context, name, volume string, w io.Writer) error
	Import(ctx context.Context, live, volume string, r io.Reader, keep func() error) error
}

// Config configures a Keeper. All fields but Interval and Logger are required.
type Config struct {
	Registry *recordstore.Registry
	Machine  record.Machine
	Runner   unit.Runner
	Disk     Disk
	Podman   Podman
	// Transport reaches the Keepers of other machines. Answers reports whether the kernel at an endpoint is alive.
	Transport http.RoundTripper
	Answers   func(ctx context.Context, endpoint string) bool
	// Open returns the repository with these settings.
	Open func(restic.Repository) Repository
	// Interval is the time between two looks at live data. Default and maximum: DefaultInterval.
	Interval time.Duration
	Logger   *slog.Logger
}

// Keeper is safe for concurrent use. Run has a goroutine for each job and group, so that a slow copy or a
// hung disk delays no other job.
type Keeper struct {
	Config
	self  string
	cache atomic.Pointer[recordstore.Cache] // set by Run
	turn  chan struct{}                     // has an element while restic makes a backup
	// testTurn has an element while a backup is tested. The backups of other groups go on meanwhile.
	testTurn chan struct{}
	// placeTurns has an element for each backup in place and each test of one. A huge folder must not delay all others.
	placeTurns chan struct{}
	// countTurns has an element for each count of bytes.
	countTurns chan struct{}
	// savedImages is nil before the first look into the repository.
	savedImages atomic.Pointer[imageList]
	// health is the result of the last look at the pool. Watch sets it.
	health atomic.Pointer[health]

	mu     sync.Mutex
	groups map[string]*local           // by ID; guarded by mu
	pins   map[string]int              // counts the users of each subvolume; guarded by mu
	counts map[record.DataPlace]*count // guarded by mu
}

// local is what the Keeper remembers of a group.
type local struct {
	lock chan struct{} // has an element while subvolumes of the group change
	// These fields are guarded by Keeper.mu.
	sent     map[string]string // the last snapshot for each machine, which may still record it
	checked  time.Time         // begin of the last look after which Latest had all writes; monotonic
	failures int               // of copies in a row
	dropping []unit.Volume     // see dropOthers
	tooSmall int64             // the spare room that was not enough for a default copy
}

// New returns a Keeper. It does no I/O.
func New(cfg Config) *Keeper {
	cfg.Interval, cfg.Logger = cmp.Or(cfg.Interval, DefaultInterval), cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Keeper{
		Config:     cfg,
		self:       cfg.Machine.ID,
		turn:       make(chan struct{}, 1),
		testTurn:   make(chan struct{}, 1),
		placeTurns: make(chan struct{}, 2),
		countTurns: make(chan struct{}, maxCounts),
		counts:     map[record.DataPlace]*count{},
		groups:     map[string]*local{},
		pins:       map[string]int{},
	}
}

// job is one step of a goroutine. It runs at each Interval, and after each change of a record.
type job func(context.Context, record.VolumeGroup) error

// Run does the jobs of this machine until ctx ends.
func (k *Keeper) Run(ctx context.Context, store Store) error {
	cache, err := k.Registry.Follow(ctx, recordstore.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	k.cache.Store(cache)
	type worker struct {
		wake chan struct{}
		end  context.CancelFunc
	}
	var running sync.WaitGroup
	defer running.Wait()
	for workers := map[[3]string]worker{}; ; {
		before := workers
		workers = map[[3]string]worker{}
		k.eachJob(cache, store, func(name string, g record.VolumeGroup, step job) {
			key := [3]string{name, g.ID, g.Epoch}
			w, exists := before[key]
			if !exists {
				working, end := context.WithCancel(ctx)
				w = worker{make(chan struct{}, 1), end}
				running.Go(func() { k.repeat(working, name, g, w.wake, step) })
			}
			workers[key] = w
			delete(before, key)
			wait.Notify(w.wake)
		})
		for _, w := range before {
			w.end()
		}
		for c := (recordstore.Changes{}); !c.Volumes && !c.Moves && c.Machines == nil; c = cache.TakeChanges() {
			select {
			case <-ctx.Done():
				return nil
			case <-cache.Changed():
			}
		}
	}
}

// eachJob is the table of all jobs.
func (k *Keeper) eachJob(cache *recordstore.Cache, store Store, add func(name string, _ record.VolumeGroup, _ job)) {
	add("search", record.VolumeGroup{}, k.findStrays)
	add("cleanup after a restore", record.VolumeGroup{}, k.discards())
	add("end of the files from before the pool", record.VolumeGroup{}, k.originalsEnd())
	for _, r := range cache.Removals() {
		if _, isPending := r.Pending[k.self]; isPending && r.IsReady {
			add("removal "+r.ID, record.VolumeGroup{}, k.removals(r.ID))
		}
	}
	groups := cache.VolumeGroups()
	if cache.Repository().IsOn() {
		add("backup of the store", record.VolumeGroup{}, k.storeBackups(store))
		for _, v := range cache.Volumes() {
			if v.Machine == k.self && !v.Forgotten && groups.Of(v.Name, k.self).ID == "" {
				add("backup of volume "+v.Name, record.VolumeGroup{}, k.backupsInPlace(v.Name))
			}
		}
	}
	for _, g := range groups {
		add("sweep", g, k.sweeps())
		add("end of recovery points", g, k.endPoints)
		if _, isUp := cache.Machine(g.Machine); isUp && g.Holder(k.self) != nil {
			add("copy", g, k.follow)
			if !cache.Repository().IsOn() {
				add("comparison with the source", g, k.comparisons())
			}
		}
		if g.Machine == k.self && g.Epoch != "" {
			add("snapshot", g, k.snapshots())
			add("check of the holders", g, k.judgements())
			add("record of the units", g, k.followUnits)
			add("mounts", g, k.settlements())
		}
		if cache.Repository().IsOn() && g.Epoch != "" && saverOf(cache, g) == k.self {
			add("backup", g, k.backups())
		}
	}
}

// repeat runs a job until ctx ends. After each further failure it waits twice as long, up to two intervals.
func (k *Keeper) repeat(ctx context.Context, name string, g record.VolumeGroup, wake chan struct{}, step job) {
	var pause time.Duration
	for logged := ""; wait.Sleep(ctx, pause) == nil; {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-wait.Beat(k.Interval):
		}
		var err error
		if now := k.cache.Load().VolumeGroups().WithID(g.ID); now.ID == g.ID && now.Epoch == g.Epoch {
			err = step(ctx, now)
		}
		if err == nil || ctx.Err() != nil {
			pause, logged = 0, ""
			continue
		}
		if logged != err.Error() {
			k.Logger.Warn(name+" failed, retrying", "group", g.ID, "err", err)
		}
		pause, logged = min(max(2*pause, time.Second), 2*k.Interval), err.Error()
		wait.Notify(wake)
	}
}

// with calls a function with the memory of a group, under mu.
func (k *Keeper) with(id string, use func(*local)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.groups[id] == nil {
		k.groups[id] = &local{lock: make(chan struct{}, 1), sent: map[string]string{}}
	}
	use(k.groups[id])
}

// locked calls a function under the lock of a group.
func (k *Keeper) locked(ctx context.Context, id string, work func() error) error {
	var lock chan struct{}
	k.with(id, func(l *local) { lock = l.lock })
	return holding(ctx, lock, work)
}

func holding(ctx context.Context, lock chan struct{}, work func() error) error {
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
		return work()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// current is like locked, and passes the record as a quorum has it.
func (k *Keeper) current(ctx context.Context, id string, work func(record.VolumeGroup) error) error {
	return k.locked(ctx, id, func() error {
		all, err := k.Registry.VolumeGroups(ctx)
		if err != nil {
			return err
		}
		return work(all.WithID(id))
	})
}

// update changes a record unless it has another epoch by now.
func (k *Keeper) update(ctx context.Context, g record.VolumeGroup, change func(*record.VolumeGroup)) error {
	return k.Registry.UpdateVolumeGroup(ctx, g.ID, func(now *record.VolumeGroup) error {
		if now.ID == "" || now.Epoch != g.Epoch {
			return errMoved
		}
		change(now)
		return nil
	})
}

// pin keeps the sweep away from a subvolume until the result is called.
func (k *Keeper) pin(name string) (unpin func()) {
	add := func(n int) {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.pins[name] += n; k.pins[name] == 0 {
			delete(k.pins, name)
		}
	}
	add(1)
	return func() { add(-1) }
}

// subvolume is a parsed name. The zero value stands for a name that the Keeper has not made.
type subvolume struct {
	name, group, kind, epoch string
	version                  uint64
	time                     time.Time
}

var subvolumeName = regexp.MustCompile(`^([a-z2-7]{10})/(live|next|snap|kept|undo|work)-([a-z2-7]+)(?:-(\d+)-(\d+))?$`)

func parse(name string) subvolume {
	m := subvolumeName.FindStringSubmatch(name)
	if m == nil {
		return subvolume{}
	}
	version, _ := strconv.ParseUint(m[4], 10, 64) // only snapshots have the numbers
	seconds, _ := strconv.ParseInt(m[5], 10, 64)
	return subvolume{name, m[1], m[2], m[3], version, time.Unix(seconds, 0).UTC()}
}

// as returns the name of a snapshot of some kind.
func (s subvolume) as(kind string) string {
	return fmt.Sprintf("%s/%s-%s-%d-%d", s.group, kind, s.epoch, s.version, s.time.Unix())
}

// covers reports whether a snapshot is the same as another one, or has grown from it in the same epoch.
func (s subvolume) covers(o subvolume) bool { return s.epoch == o.epoch && s.version >= o.version }

func liveOf(g record.VolumeGroup) string { return epoch.Live(g.ID, g.Epoch) }
func nextOf(id, epoch string) string     { return id + "/next-" + epoch }

// list returns the subvolumes of a group by name.
func (k *Keeper) list(ctx context.Context, id string) (map[string]subvolume, error) {
	names, err := k.Disk.List(ctx)
	all := map[string]subvolume{}
	for _, name := range names {
		if s := parse(name); s.group == id {
			all[name] = s
		}
	}
	return all, err
}

func textOf(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf("%.500s", blanks.ReplaceAllString(err.Error(), " "))
}

var blanks = regexp.MustCompile(`\s+`)
