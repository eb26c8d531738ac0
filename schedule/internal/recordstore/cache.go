package recordstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// Scope selects what a Cache contains. The zero value selects all units and machines, but
// no unit states. This is what an engine needs.
type Scope struct {
	// Machine is a machine ID. If it is set, the Cache contains only what the agent of that
	// machine needs: the units that are scheduled to it or have a Supply there, global units, and the machine.
	Machine string
	// States also selects the unit states. They change much more often than units and
	// machines.
	States bool
}

// Changes names everything that was created, changed or removed. Read the new content from
// the Cache. All lists are sorted.
type Changes struct {
	Units    []string // names
	Machines []string // IDs
	// Expired lists the removed machines that may have crashed: their TTL ended, or
	// they were removed while the store was unreachable. They are also in Machines.
	Expired   []string
	States    []string // names of units whose state on a machine changed
	Rebalance bool     // a rebalance request was created or removed
	Moves     bool     // a move has changed
	Releases  bool     // the history of an application has changed
	Volumes   bool     // the record of a volume, a volume group or the repository has changed
}

// Cache is a copy of the registry in memory. It watches the store to stay up to date. A
// write through the Cache's own Registry is visible as soon as the call returns, a write by
// another process a moment later. While the store is unreachable, the Cache shows the last
// known state. With Scope.Machine in a large cluster, changes of units are visible only after
// [Cache.PublishUnitLists]. All methods are safe for concurrent use.
//
// One goroutine for each directory of the registry reads and watches it:
//
//	store ── load, watch ─────────┐
//	                              ├─> apply ──> records ──> Changed, TakeChanges, Unit, ...
//	Registry.write ── applyLocal ─┘
//
// A change of a unit is handled in these steps, so that a unit never appears without its
// file:
//
//  1. watch receives the event and finds the hash of the unit file that the unit needs now.
//  2. If the file is not in files, the goroutine reads it from the store.
//  3. Under the lock, the file is added and the event applied.
//  4. If readers can see a difference, the unit is added to changes.
type Cache struct {
	*replica
	detach  func() bool   // from the context of Follow
	changed chan struct{} // has a value while changes is not empty
	changes changeSet     // guarded by mu
}

// replica is the content of a Cache. The caches of one Registry with Scope{States: true} share it, because
// it is large and changes often. Each of them has its own changes.
type replica struct {
	reg     *Registry
	scope   Scope
	start   sync.Once // starts the goroutines
	cancel  context.CancelFunc
	running sync.WaitGroup
	dirs    []*directory // immutable
	// lender is the shared replica, if this one is read only once. Unit files never change, so it may take them
	// from there, with all that follows from a file. It is immutable, and may be nil.
	lender *Cache
	// machineChanged wakes followOwnUnits after a change of a machine's keys.
	machineChanged chan struct{}

	mu      sync.Mutex // guards all fields below, and directory.local
	records records
	// files are the unit files that the records need, and some unused ones. A nil value
	// means that the file is missing or invalid in the store.
	files    map[unit.Hash]*unit.File
	maxFiles int // unused files are removed when there are more files than this
	// These maps hold each unit and machine as it was last reported to readers. The cache
	// compares them with c.records to detect changes.
	units    map[string]unitVersion
	machines map[string]record.Machine
	readers  []*Cache // the open ones
}

// changeSet collects the next Changes.
type changeSet struct {
	units, machines, expired, states nameSet
	rebalance, volumes, moves        bool
	releases                         bool
}

// unitVersion holds everything about a unit that readers of a Cache can see.
type unitVersion struct {
	hash                                              unit.Hash
	created                                           uint64
	rollout                                           uint64 // ModifiedIndex; 0 if there is none
	desired, scheduled, launched, pin, portsOnMachine string
	start, moves, runs                                uint64
	leaving, supplies                                 string
	application, ownApplication                       record.ApplicationName
	secondRun                                         *stored.SecondRun
	beside                                            *unit.File
	batched, bindsState                               bool
}

// directory is one watched directory of the registry.
type directory struct {
	key   string
	next  uint64        // index of the next event; used only by the directory's goroutine
	pause time.Duration // before the next retry; used only by the directory's goroutine
	local localWrites   // guarded by Cache.mu
	// unwatched is true while the cache learns of changes from a unitList and does not watch
	// this directory. The directory's goroutine writes it under Cache.mu.
	unwatched bool
}

type nameSet map[string]struct{}

func keysOf[V any](m map[string]V) nameSet {
	s := nameSet{}
	for name := range m {
		s.add(name)
	}
	return s
}

func (s nameSet) add(name string) { s[name] = struct{}{} }

// take returns the names, sorted, and clears the set.
func (s nameSet) take() []string {
	names := slices.Sorted(maps.Keys(s))
	clear(s)
	return names
}

// Follow returns a Cache of the part of the registry that scope selects. The Cache watches
// the store until ctx ends or Close is called. The first call of TakeChanges reports all
// content as changed. The Cache has all writes that have ended before the call. Follow fails if
// that first read fails; later errors are logged and retried.
func (r *Registry) Follow(ctx context.Context, scope Scope) (*Cache, error) {
	c := r.openCache(scope)
	next := make([]uint64, len(c.dirs))
	reads, reading := errgroup.WithContext(ctx)
	for i, d := range c.dirs {
		reads.Go(func() (err error) {
			next[i], err = c.loadDirectory(reading, d)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		c.release()
		return nil, err
	}
	c.start.Do(func() {
		ctx := context.WithoutCancel(ctx) // other caches may outlast this one
		ctx, c.cancel = context.WithCancel(ctx)
		for i, d := range c.dirs {
			d.next = next[i]
			follow := c.follow
			if scope.Machine != "" && !scope.States && d.key == r.keys.units() {
				follow = c.followOwnUnits
			}
			c.running.Go(func() { follow(ctx, d) })
		}
	})
	c.detach = context.AfterFunc(ctx, c.release)
	return c, nil
}

// openCache returns a cache with its directories, which gets the writes of the Registry.
func (r *Registry) openCache(scope Scope) *Cache {
	r.mu.Lock()
	defer r.mu.Unlock()
	if shared := r.sharedCache(); shared != nil && shared.scope == scope {
		return shared.newReader()
	}
	c := newCache(r, scope)
	keys := []string{r.keys.units(), r.keys.machines(), r.keys.engine(), r.keys.key(volumesDir), r.keys.key(applicationsDir)}
	if scope.Machine != "" {
		keys = []string{r.keys.units(), r.keys.machine(scope.Machine)}
	}
	keys = append(keys, r.keys.key(movesDir), r.keys.key(groupsDir))
	if scope.States {
		keys = append(keys, r.keys.states())
	}
	for _, key := range keys {
		c.dirs = append(c.dirs, &directory{key: key})
	}
	r.caches[c.replica] = c
	return c
}

// sharedCache returns the open cache with Scope{States: true}, or nil. The caller must hold mu.
func (r *Registry) sharedCache() *Cache {
	for _, c := range r.caches {
		if c.scope == (Scope{States: true}) {
			return c
		}
	}
	return nil
}

// newCache returns an empty cache that does not watch the store.
func newCache(r *Registry, scope Scope) *Cache {
	return (&replica{
		reg:            r,
		scope:          scope,
		cancel:         func() {},
		machineChanged: make(chan struct{}, 1),
		records:        newRecords(),
		files:          make(map[unit.Hash]*unit.File),
		units:          make(map[string]unitVersion),
		machines:       make(map[string]record.Machine),
	}).newReader()
}

// newReader returns a cache for which the present content counts as changed.
func (r *replica) newReader() *Cache {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &Cache{replica: r, changed: make(chan struct{}, 1)}
	c.changes = changeSet{units: keysOf(r.units), machines: keysOf(r.machines), expired: nameSet{}, states: keysOf(r.records.states)}
	r.readers = append(r.readers, c)
	return c
}

// Close stops watching the store. The content of the cache remains readable.
func (c *Cache) Close() {
	c.detach()
	c.release()
}

// release ends the goroutines if no other cache shares them. It may run twice.
func (c *Cache) release() {
	c.reg.mu.Lock()
	c.mu.Lock()
	c.readers = slices.DeleteFunc(c.readers, func(other *Cache) bool { return other == c })
	isLast := len(c.readers) == 0
	if isLast {
		delete(c.reg.caches, c.replica)
	}
	c.mu.Unlock()
	c.reg.mu.Unlock()
	if isLast {
		c.cancel()
		c.running.Wait()
	}
}

// Changed returns a channel that has a value when there are changes for TakeChanges.
func (c *Cache) Changed() <-chan struct{} { return c.changed }

// TakeChanges returns the changes since its last call.
func (c *Cache) TakeChanges() Changes {
	c.mu.Lock()
	defer c.mu.Unlock()
	select {
	case <-c.changed:
	default:
	}
	changes := Changes{
		Units:     c.changes.units.take(),
		Machines:  c.changes.machines.take(),
		Expired:   c.changes.expired.take(),
		States:    c.changes.states.take(),
		Rebalance: c.changes.rebalance,
		Volumes:   c.changes.volumes,
		Moves:     c.changes.moves,
		Releases:  c.changes.releases,
	}
	c.changes.releases = false
	c.changes.rebalance, c.changes.volumes, c.changes.moves = false, false, false
	return changes
}

// Unit returns the unit of that name. It reports false if the unit does not exist, is
// unreadable, or is not in the scope.
func (c *Cache) Unit(name string) (record.Unit, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	u, err := c.unit(name)
	return u, err == nil
}

// Units returns all readable units in the scope, sorted by name.
func (c *Cache) Units() []record.Unit {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.allUnits(func(string, error) {})
}

// Machine returns the machine with that ID, if it is registered.
func (c *Cache) Machine(id string) (record.Machine, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, ok := c.machines[id]
	return m, ok
}

// Machines returns all registered machines, sorted by ID.
func (c *Cache) Machines() []record.Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	machines := make([]record.Machine, 0, len(c.machines))
	for _, id := range slices.Sorted(maps.Keys(c.machines)) {
		machines = append(machines, c.machines[id])
	}
	return machines
}

// States returns the states of a unit, sorted by machine. If Scope.States is not set, it
// returns none.
func (c *Cache) States(unit string) []record.UnitState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.states(unit)
}

// Rebalance returns the pending rebalance request, if there is one. If Scope.Machine is
// set, it never returns one.
func (c *Cache) Rebalance() (RebalanceRequest, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records.rebalance == nil {
		return RebalanceRequest{}, false
	}
	return *c.records.rebalance, true
}

// load reads a directory or a single key from the store into the cache.
func (c *Cache) load(ctx context.Context, key string) error {
	_, err := c.loadDirectory(ctx, &directory{key: key})
	return err
}

// loadDirectory returns the index of the next event. The directory's goroutine may be watching meanwhile.
func (c *Cache) loadDirectory(ctx context.Context, d *directory) (next uint64, err error) {
	c.mu.Lock()
	before := d.local.watched
	c.mu.Unlock()
	ev, err := c.reg.read(ctx, d.key, true)
	if e, ok := errors.AsType[*kv.Error](err); ok && e.Code == kv.CodeKeyNotFound {
		ev = kv.Event{Index: e.Index} // a missing directory is treated like an empty one
	} else if err != nil {
		return 0, err
	}
	loaded := newRecords()
	loaded.addTree(c.reg.keys, ev.Node)
	files, err := c.filesOf(ctx, slices.Collect(maps.Values(loaded.units)))
	if err != nil {
		return 0, err
	}
	c.update(files, func() {
		if d.local.watched > max(ev.Index, before) {
			return // the watch was faster
		}
		c.replace(c.reg.keys.parse(d.key).dir, loaded)
		d.unwatched = false
		d.local.forget(ev.Index)
		for _, write := range d.local.events {
			c.apply(write)
		}
	})
	return ev.Index + 1, nil
}

// The pause before a retry doubles from minPause to maxPause. It starts again at minPause
// when an event has arrived.
const (
	minPause = 100 * time.Millisecond
	maxPause = 3 * time.Second
)

var (
	// errStoreReset: the store has an older index than the cache. It was restored from a
	// backup or replaced.
	errStoreReset = errors.New("index of the store has gone back")
	errDirRemoved = errors.New("directory was removed")
)

// follow watches a directory until ctx ends. If events were missed, it reads the directory
// again.
func (c *Cache) follow(ctx context.Context, d *directory) {
	c.mu.Lock() // another reader may be loading the directory
	reload := d.unwatched
	c.mu.Unlock()
	for ctx.Err() == nil {
		var err error
		if reload {
			d.next, err = c.loadDirectory(ctx, d)
		}
		if err == nil {
			err = c.watch(ctx, d)
			reload = errors.Is(err, kv.ErrHistoryCleared) || errors.Is(err, &kv.Error{Code: kv.CodeWatcherCleared}) ||
				errors.Is(err, errStoreReset) || errors.Is(err, errDirRemoved)
		}
		c.backOff(ctx, d, err)
	}
}

// backOff logs an error and waits before the next retry.
func (c *Cache) backOff(ctx context.Context, d *directory, err error) {
	if ctx.Err() != nil {
		return
	}
	c.reg.log.Warn("registry watch failed, retrying", "key", d.key, "err", err)
	d.pause = min(max(2*d.pause, minPause), maxPause)
	_ = wait.Sleep(ctx, d.pause)
}

// watch applies events until the watch fails.
func (c *Cache) watch(ctx context.Context, d *directory) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := c.reg.store.Watch(ctx, d.key, kv.WatchOptions{Recursive: true, From: d.next})
	if err != nil {
		return err
	}
	if w.Index+1 < d.next {
		return errStoreReset
	}
	for ev, err := range w.Events {
		if err != nil {
			if we, ok := errors.AsType[*kv.WatchError](err); ok {
				d.next = max(d.next, we.Resume)
			}
			return err
		}
		if isRemoval(ev.Action) && kv.Below(d.key, ev.Node.Key) {
			return errDirRemoved
		}
		files, err := c.filesAfter(ctx, ev)
		if err != nil {
			return err // the next watch begins with the same event
		}
		c.update(files, func() {
			if ev.Index < d.local.watched {
				return // a read was faster
			}
			if !d.local.supersede(ev) {
				c.apply(ev)
				for _, write := range d.local.after(ev) {
					c.apply(write)
				}
			} else if p := c.reg.keys.parse(ev.Node.Key); p.dir == unitsDir {
				c.noteUnit(p.name) // files may have the unit file only now
			}
			d.local.forget(ev.Index)
		})
		d.next, d.pause = ev.Index+1, 0
	}
	return nil
}

func isRemoval(a kv.Action) bool {
	return a == kv.ActionDelete || a == kv.ActionExpire || a == kv.ActionCompareAndDelete
}

// filesAfter returns the unit files that the cache must have before it applies ev.
func (c *Cache) filesAfter(ctx context.Context, ev kv.Event) (map[unit.Hash]*unit.File, error) {
	p := c.reg.keys.parse(ev.Node.Key)
	if p.dir != unitsDir || p.name == "" || isRemoval(ev.Action) && p.field != secondRunKey {
		return nil, nil
	}
	// Get the files that the unit needs with and without the event: the event is skipped if a
	// newer local write has already changed the record.
	now := unitRecord{name: p.name}
	c.mu.Lock()
	if rec := c.records.units[p.name]; rec != nil {
		now = *rec
	}
	c.mu.Unlock()
	then := now
	if then.set(p, &ev.Node); isRemoval(ev.Action) {
		then.set(p, nil)
	}
	return c.filesOf(ctx, []*unitRecord{&now, &then})
}

// filesOf returns the unit files of those units that are in the scope. It reads a file from
// the store if the cache does not have it.
func (c *Cache) filesOf(ctx context.Context, units []*unitRecord) (map[unit.Hash]*unit.File, error) {
	files := make(map[unit.Hash]*unit.File)
	var missing []unit.Hash
	c.mu.Lock()
	for _, rec := range units {
		if !c.inScope(rec) {
			continue
		}
		for _, h := range rec.neededFiles(c.scope.Machine) {
			if _, seen := files[h]; seen {
				continue
			}
			f, ok := c.files[h]
			if !ok {
				f, ok = c.lender.lendFile(h)
			}
			if files[h] = f; !ok {
				missing = append(missing, h)
			}
		}
	}
	c.mu.Unlock()
	return files, c.reg.readFiles(ctx, missing, files)
}

// applyLocal applies a write of the cache's own Registry before the watch delivers it. file
// is the unit file that the write refers to, or nil.
func (c *Cache) applyLocal(ev kv.Event, file *unit.File) {
	if c.scope.Machine != "" && c.reg.keys.parse(ev.Node.Key).field == batchKey && isRemoval(ev.Action) {
		return // the hold must last until the watch has fetched the files of all its units
	}
	ev.Index = ev.Node.ModifiedIndex
	for _, d := range c.dirs {
		if !kv.Below(ev.Node.Key, d.key) {
			continue
		}
		var files map[unit.Hash]*unit.File
		if file != nil {
			files = map[unit.Hash]*unit.File{file.Hash(): file}
		}
		c.update(files, func() {
			if d.unwatched {
				return
			}
			for _, write := range d.local.add(ev) {
				c.apply(write)
			}
		})
	}
}

// update adds unit files to the cache and runs the callback, in one critical section. It
// signals the Changed channel if TakeChanges has something to report.
func (c *Cache) update(files map[unit.Hash]*unit.File, change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.Copy(c.files, files)
	change()
	if len(c.files) > c.maxFiles {
		c.removeUnusedFiles()
		c.maxFiles = len(c.files) + len(c.files)/4 + 2 // a file may be large
	}
	for _, r := range c.readers {
		if s := r.changes; len(s.units)+len(s.machines)+len(s.states) > 0 || s.rebalance || s.volumes || s.moves || s.releases {
			wait.Notify(r.changed)
		}
	}
}

// note adds to the changes of each reader. The caller must hold mu.
func (r *replica) note(add func(*changeSet)) {
	for _, c := range r.readers {
		add(&c.changes)
	}
}

func (c *Cache) removeUnusedFiles() {
	used := make(map[unit.Hash]struct{})
	for _, rec := range c.records.units {
		if c.inScope(rec) {
			for _, h := range rec.neededFiles(c.scope.Machine) {
				used[h] = struct{}{}
			}
		}
	}
	maps.DeleteFunc(c.files, func(h unit.Hash, _ *unit.File) bool {
		_, ok := used[h]
		return !ok
	})
}

// apply applies one event to the records. The caller must hold mu.
func (c *Cache) apply(ev kv.Event) {
	p, n := c.reg.keys.parse(ev.Node.Key), &ev.Node
	switch {
	case isRemoval(ev.Action):
		n = nil
	case n.Dir:
		return
	}
	before, exists := c.records.states[p.name][p.field]
	if p.field == "" {
		exists = len(c.records.states[p.name]) > 0
	}
	batched, move, leaving := c.records.batches[p.name], c.records.moves.byKey[p.name], c.units[p.name].leaving
	c.records.set(p, n)
	switch p.dir {
	case movesDir:
		c.noteMoves(move, c.records.moves.byKey[p.name])
	case applicationsDir:
		c.note(func(s *changeSet) { s.releases = true })
	case volumesDir, groupsDir:
		c.note(func(s *changeSet) { s.volumes = true })
	case unitsDir:
		for _, names := range []nameSet{batched, c.records.batches[p.name]} {
			for name := range names {
				c.noteUnit(name)
			}
		}
		if rec := c.records.units[p.name]; rec != nil {
			if rec.changedAt(p, ev.Index); leaving != "" { // the next agent waits for this
				rec.version = max(rec.version, ev.Index)
			}
		}
		c.noteUnit(p.name)
	case machinesDir:
		c.noteMachine(p.name, ev.Action == kv.ActionExpire)
		if p.field == machineStateKey && n == nil { // see KeepsUnits
			c.note(func(s *changeSet) { s.machines.add(p.name) })
		}
	case statesDir:
		if after, ok := c.records.states[p.name][p.field]; ok != exists || after != before {
			c.note(func(s *changeSet) { s.states.add(p.name) })
		}
	case engineDir:
		c.note(func(s *changeSet) { s.rebalance = s.rebalance || p.name == rebalanceKey })
	}
}

// replace replaces all records of one directory. The caller must hold mu.
func (c *Cache) replace(dir string, loaded records) {
	old := c.records
	switch dir {
	case movesDir:
		c.records.moves = loaded.moves
		c.noteMoves(slices.AppendSeq(slices.Collect(maps.Values(old.moves.byKey)), maps.Values(loaded.moves.byKey))...)
	case groupsDir:
		c.records.groups = loaded.groups
		c.note(func(s *changeSet) { s.volumes = s.volumes || !reflect.DeepEqual(old.groups, loaded.groups) })
	case applicationsDir:
		c.records.histories = loaded.histories
		c.note(func(s *changeSet) { s.releases = s.releases || !reflect.DeepEqual(old.histories, loaded.histories) })
	case volumesDir:
		c.records.volumes = loaded.volumes
		c.note(func(s *changeSet) { s.volumes = s.volumes || len(old.volumes)+len(loaded.volumes) > 0 })
	case unitsDir:
		c.records.units, c.records.batches = loaded.units, loaded.batches
		for _, units := range []map[string]*unitRecord{old.units, loaded.units} {
			for name := range units {
				c.noteUnit(name)
			}
		}
	case machinesDir:
		c.records.machines = loaded.machines
		for _, machines := range []map[string]*machineRecord{old.machines, loaded.machines} {
			for id := range machines {
				c.noteMachine(id, true)
			}
		}
	case statesDir:
		c.records.states = loaded.states
		for _, states := range []map[string]map[string]record.UnitState{old.states, loaded.states} {
			for name := range states {
				if !maps.Equal(old.states[name], loaded.states[name]) {
					c.note(func(s *changeSet) { s.states.add(name) })
				}
			}
		}
	case engineDir:
		c.records.rebalance = loaded.rebalance
		c.note(func(s *changeSet) { s.rebalance = s.rebalance || old.rebalance != nil || loaded.rebalance != nil })
	}
}

// noteMoves queues moves and their units for TakeChanges. It skips nil, and the moves of other machines.
func (c *Cache) noteMoves(all ...*record.Move) {
	for _, m := range all {
		if m != nil {
			c.note(func(s *changeSet) { s.moves = s.moves || slices.Contains([]string{"", m.From, m.To}, c.scope.Machine) })
			for _, name := range m.Units {
				c.noteUnit(name)
			}
		}
	}
}

// noteUnit queues a unit for TakeChanges if readers can see a difference.
func (c *Cache) noteUnit(name string) {
	c.noteInstances(name)
	var now unitVersion
	if rec := c.records.units[name]; rec != nil && c.inScope(rec) {
		hash := rec.hash(c.scope.Machine)
		if _, ok := c.files[hash]; ok {
			now = unitVersion{
				hash: hash, created: rec.created, desired: rec.desired, scheduled: rec.scheduled, pin: rec.pin,
				portsOnMachine: rec.ports[rec.scheduled], start: rec.start, batched: c.records.batches.has(name),
				moves: c.records.moves.version(name), leaving: rec.leaving(), runs: rec.runs.key.Index, secondRun: rec.secondRun,
			}
			if rec.supplies != nil {
				now.supplies = fmt.Sprint(rec.supplies)
			}
			now.beside = c.fileBeside(rec)
			now.bindsState = rec.object.State
			now.application = record.ApplicationOf(name, c.ownApplication)
			now.ownApplication = c.ownApplication(name)
			if c.scope.States {
				now.launched = rec.launched
			}
			if rec.rollout != nil {
				now.rollout = rec.rollout.Stored.Index
			}
		}
	}
	if now == c.units[name] {
		return
	}
	if c.units[name] = now; now == (unitVersion{}) {
		delete(c.units, name)
	}
	c.note(func(s *changeSet) { s.units.add(name) })
}

// noteInstances calls noteUnit for the instances of a template, because they inherit its application.
func (c *Cache) noteInstances(template string) {
	if !unit.Name(template).IsTemplate() {
		return
	}
	for name := range c.units {
		if name != template && unit.Name(name).Template() == template {
			c.noteUnit(name)
		}
	}
}

// ownApplication returns the stored application of a unit, or "". The caller must hold mu.
func (c *Cache) ownApplication(name string) record.ApplicationName {
	rec := c.records.units[name]
	if rec == nil || rec.object == nil {
		return ""
	}
	return record.ApplicationName(rec.application)
}

// noteMachine queues a machine for TakeChanges if readers can see a difference. With
// expired=true, a removed machine is also listed in Changes.Expired.
func (c *Cache) noteMachine(id string, expired bool) {
	wait.Notify(c.machineChanged)
	before, existed := c.machines[id]
	now, exists := c.records.machine(id)
	if existed == exists && equalMachines(before, now) {
		return
	}
	c.note(func(s *changeSet) { s.machines.add(id) })
	if exists {
		c.machines[id] = now
		c.note(func(s *changeSet) { delete(s.expired, id) })
		return
	}
	delete(c.machines, id)
	if expired {
		c.note(func(s *changeSet) { s.expired.add(id) })
	}
}

// inScope reports whether the scope includes the unit.
func (c *Cache) inScope(rec *unitRecord) bool {
	if rec.object == nil || rec.corrupt != nil {
		return false
	}
	_, isStandby := rec.supplies[c.scope.Machine]
	return c.scope.Machine == "" || isStandby || rec.scheduled == c.scope.Machine || rec.secondRun.IsOn(c.scope.Machine) || c.mayBeGlobal(rec)
}

// mayBeGlobal reports whether a unit is or could be global. fleet 1.0 records this only in the
// unit file, so its units count as global until the cache has read the file.
func (c *Cache) mayBeGlobal(rec *unitRecord) bool {
	if rec.object.Global == nil {
		f, ok := c.files[rec.hash(c.scope.Machine)]
		if !ok {
			return true
		}
		o, _, err := unit.ParseOptions(rec.name, rec.object.effective(f))
		global := err == nil && o.Global
		rec.object.Global = &global
	}
	return *rec.object.Global
}

// unit builds a unit from its records. The caller must hold mu.
func (c *Cache) unit(name string) (record.Unit, error) {
	rec := c.records.units[name]
	if rec == nil || rec.object == nil {
		return record.Unit{}, ErrUnitNotFound
	}
	if rec.corrupt != nil {
		return record.Unit{}, fmt.Errorf("%w: %w", errCorrupt, rec.corrupt)
	}
	hash := rec.hash(c.scope.Machine)
	f, ok := c.files[hash]
	if !ok || !c.inScope(rec) {
		return record.Unit{}, ErrUnitNotFound
	}
	if f == nil {
		return record.Unit{}, fmt.Errorf("%w: no unit file %s", errCorrupt, hash)
	}
	if rec.options == nil {
		rec.options, rec.profile = c.lender.lendOptions(rec)
		rec.standIn = nil
	}
	if rec.options == nil {
		options := f
		if hash == rec.object.UnitHash { // other files are from a rollout
			options = rec.object.effective(f)
		}
		o, _, err := unit.ParseOptions(name, options)
		if err == nil {
			_, err = unitfile.Convert(name, o, c.reg.derive)
		}
		if err != nil {
			return record.Unit{}, fmt.Errorf("%w: %w", errCorrupt, err)
		}
		rec.options, rec.profile = &o, new(rec.object.ProfileOf(name, f))
	}
	u := record.Unit{
		Name:           name,
		File:           f,
		Hash:           hash,
		Options:        *rec.options,
		DesiredState:   record.Inactive,
		Machine:        rec.scheduled,
		Created:        rec.created,
		Pinned:         rec.pin,
		Rollout:        rec.rollout,
		Profile:        *rec.profile,
		Application:    record.ApplicationOf(name, c.ownApplication),
		OwnApplication: c.ownApplication(name),
		Runs:           rec.runs.since(rec.created),
		Stored: stored.Unit{
			Derive:       c.reg.derive,
			Provenance:   rec.object.Provenance,
			Runs:         rec.runs.key,
			StartRequest: rec.start,
			InBatch:      c.records.batches.has(name),
			Leaving:      rec.leaving(),
			Supplies:     rec.supplies,
		},
	}
	c.records.moves.addTo(&u)
	if rec.desired != "" {
		var err error
		if u.DesiredState, err = record.ParseState(rec.desired); err != nil {
			// %v, not %w: an InvalidError is only for invalid arguments.
			return record.Unit{}, fmt.Errorf("%w: %v", errCorrupt, err)
		}
	}
	if u.Global() {
		u.Machine = ""
	}
	if u.Options.DynamicPorts > 0 {
		u.Ports = parsePorts(rec.ports[u.Machine])
		if u.Move != nil {
			u.Stored.PortsBack = parsePorts(rec.ports[u.Move.From])
		}
	}
	if g := rec.secondRun; g != nil {
		u.Stored.SecondRun = &stored.SecondRun{Machine: g.Machine, Hash: g.Hash, Ports: parsePorts(rec.ports[g.Machine])}
		u.Stored.SecondRun.IsBeside = g.IsBeside
		u.Stored.SecondRun.Beside = c.standInOf(u, rec)
		if g.IsOn(c.scope.Machine) && u.Options.DynamicPorts > 0 {
			u.Ports = u.Stored.SecondRun.Ports
		}
	}
	if c.scope.States {
		u.LaunchedOn = rec.launched
		_, published := c.records.states[name][u.Machine]
		switch {
		case u.Global():
		case u.Machine == "" || !published:
			u.ActualState = record.Inactive
		case u.LaunchedOn != u.Machine:
			u.ActualState = record.Loaded
		default:
			u.ActualState = record.Launched
		}
	}
	return u, nil
}

// allUnits returns the readable units in the scope, sorted by name. It calls skip for each
// unreadable unit. The caller must hold mu.
func (c *Cache) allUnits(skip func(name string, err error)) []record.Unit {
	units := make([]record.Unit, 0, len(c.units))
	for _, name := range slices.Sorted(maps.Keys(c.records.units)) {
		u, err := c.unit(name)
		switch {
		case err == nil:
			units = append(units, u)
		case !errors.Is(err, ErrUnitNotFound):
			skip(name, err)
		}
	}
	return units
}

// states returns the states of a unit, sorted by machine. The caller must hold mu.
func (c *Cache) states(unit string) []record.UnitState {
	byMachine := c.records.states[unit]
	states := make([]record.UnitState, 0, len(byMachine))
	for _, id := range slices.Sorted(maps.Keys(byMachine)) {
		states = append(states, byMachine[id])
	}
	return states
}

// allStates returns all states, sorted by unit and machine. The caller must hold mu.
func (c *Cache) allStates() []record.UnitState {
	var all []record.UnitState
	for _, name := range slices.Sorted(maps.Keys(c.records.states)) {
		all = append(all, c.states(name)...)
	}
	return all
}

// localWrites keeps older watch events from undoing the cache's own writes. It holds the writes
// to one directory that the cache has applied but the watch has not delivered yet. The zero
// value is empty.
type localWrites struct {
	events  []kv.Event        // sorted by index
	latest  map[string]uint64 // highest index by key
	watched uint64            // index up to which the watch has delivered all events
}

// add records a local write. It returns the writes that the caller must apply, sorted by index:
// this write and all newer ones. Newer ones can exist because concurrent writes return in any
// order.
func (l *localWrites) add(ev kv.Event) []kv.Event {
	if ev.Index <= l.watched { // the watch was faster, and may have brought a newer value
		return nil
	}
	i := len(l.events)
	for i > 0 && l.events[i-1].Index > ev.Index {
		i--
	}
	l.events = slices.Insert(l.events, i, ev)
	if l.latest == nil {
		l.latest = make(map[string]uint64)
	}
	l.latest[ev.Node.Key] = max(l.latest[ev.Node.Key], ev.Index)
	return l.events[i:]
}

// supersede reports whether a watched event is obsolete: a local write with the same or a
// higher index has changed the same key or a directory above it.
func (l *localWrites) supersede(ev kv.Event) bool {
	if len(l.events) == 0 {
		return false
	}
	for key := ev.Node.Key; key != "/"; key = kv.Parent(key) {
		if l.latest[key] >= ev.Index {
			return true
		}
	}
	return false
}

// after returns the local writes that the caller must apply again after a watched event.
// These are the newer writes below a directory that the event has removed or replaced.
func (l *localWrites) after(ev kv.Event) []kv.Event {
	if !ev.Node.Dir {
		return nil
	}
	var newer []kv.Event
	for _, write := range l.events {
		if write.Index > ev.Index && kv.Below(write.Node.Key, ev.Node.Key) {
			newer = append(newer, write)
		}
	}
	return newer
}

// forget removes the writes up to index, because the watch has delivered them.
func (l *localWrites) forget(index uint64) {
	l.watched = index
	n := 0
	for n < len(l.events) && l.events[n].Index <= index {
		if key := l.events[n].Node.Key; l.latest[key] <= index {
			delete(l.latest, key)
		}
		n++
	}
	l.events = l.events[n:]
}
