package deploy_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// pools gives each machine of a world a simulated btrfs. Each second, each running unit appends one row to all its
// volumes. The test fails if two machines do that at once, or if the volumes of a unit differ. All fields are
// guarded by world.mu.
type pools struct {
	*world
	disks   map[string]*poolDisk
	keepers map[string]*copies.Keeper
	profile map[*unit.File][]unit.Volume

	allowsTornVolumes bool // as after an undo that keeps a new volume

	isIdle bool
	rows   map[string][]int // all acknowledged ones, by volume
	clock  int              // the last row

	copyTime    time.Duration
	cutCopies   int // the number of next copies whose connection breaks
	fullCopies  int
	backups     []savedBackup
	thinned     int
	repoFailure error
	garbles     bool // a restore returns other data
	repositoryState
}

// tree is a subvolume. Its slices are never changed.
type tree struct {
	Rows    map[string][]int
	Volumes []unit.Volume
	Version uint64
	Mark    []byte
}

func (t tree) clone() *tree { t.Rows = maps.Collect(maps.All(t.Rows)); return &t }

// poolDisk implements copies.Disk.
type poolDisk struct {
	copies.Disk // the lab tests the other methods
	p           *pools
	id          string
	trees       map[string]*tree
	plain       *tree             // the volumes outside of the pool
	shows       map[string]string // live data by volume
	writes      int
	removed     []string // networks and images

	originals map[string]time.Time // by volume
	killed    <-chan struct{}      // closed at the end of the daemon
	spareRows int                  // the room for default copies and live data; 0 is endless

	// A failed write makes the pool read-only until its repair. In a full pool, only snapshots still work.
	isFull, failsWrites, isReadOnly, isStalled bool

	refusesDifferences, hasBadBlock, refusesPoints, refusesErasure bool
}

func simulatePools(t *testing.T, test func(p *pools)) {
	t.Parallel()
	simulate(t, func(w *world) {
		p := &pools{
			world: w, disks: map[string]*poolDisk{}, keepers: map[string]*copies.Keeper{}, profile: map[*unit.File][]unit.Volume{},
			rows: map[string][]int{}, copyTime: time.Second,
		}
		dir, fences := w.TempDir(), map[*model]*guards{}
		w.configure = func(cfg *agent.Config) {
			id := cfg.Machine.ID
			if p.disks[id] == nil {
				p.disks[id] = &poolDisk{p: p, id: id, trees: map[string]*tree{}, plain: tree{}.clone(), originals: map[string]time.Time{}}
			}
			if m := w.machines[id]; fences[m] == nil { // a boot
				fences[m], p.disks[id].shows = newGuards(m), map[string]string{}
				p.disks[id].isReadOnly = false
			}
			cfg.Machine.Endpoint, cfg.Machine.Facts[label.PoolFact], cfg.Machine.Facts[label.ResticFact] = "https://"+id, "yes", "yes"
			k := copies.New(copies.Config{
				Registry: (*recordstore.Registry)(cfg.Registry), Machine: cfg.Machine, Runner: cfg.Runner, Disk: p.disks[id], Podman: p.disks[id], Transport: p.disks[id], Logger: cfg.Logger,
				Answers: func(_ context.Context, endpoint string) bool { return p.reaches(id, endpoint[len("https://"):]) },
				Open:    func(restic.Repository) copies.Repository { return p.disks[id] },
			})
			p.keepers[id], cfg.Host.Pool, cfg.Host.Fencer, cfg.Host.StateFile = k, k, fences[w.machines[id]], filepath.Join(dir, id)
			cfg.Host.JobsDir = fmt.Sprint(dir, "/", id, "-jobs-", w.machines[id].booted.UnixNano())
			cfg.SecretsDir = cfg.Host.JobsDir + "-secrets"
			store := copies.Store{Dir: filepath.Join(dir, id+".store"), Write: func(_ context.Context, w io.Writer) error { _, err := w.Write([]byte("keys")); return err }}
			store.Version = func(ctx context.Context) (uint64, int64, error) {
				root, err := w.store.Get(ctx, "/", kv.GetOptions{})
				return root.Index, 0, err
			}
			w.beside = func(ctx context.Context) {
				w.locked(func() { p.disks[id].killed = ctx.Done() })
				var watching sync.WaitGroup
				defer watching.Wait()
				watching.Go(func() { k.Watch(ctx) })
				_ = wait.Until(ctx, func() error { return k.Run(ctx, store) })
			}
			ofHost := cfg.Host.Conditions
			cfg.Host.Conditions = func(ctx context.Context) record.Conditions {
				all := record.Conditions{}
				maps.Copy(all, ofHost(ctx))
				maps.Copy(all, k.Conditions())
				return all
			}
		}
		w.onStart = p.migrate
		w.locked(func() { w.cannotWrite = p.refusesWrites })
		w.enableHealing()
		go w.repeat(time.Second, p.write)
		test(p)
	})
}

func (p *pools) write() {
	writers := map[string]string{}
	for id, m := range p.machines {
		for _, u := range m.units {
			if u.IsDown() || u.Pending || p.isIdle || p.refusesWrites(u) || p.Failed() {
				continue
			}
			p.clock++
			last := map[int]bool{}
			for _, v := range p.volumesOf(u) {
				t := p.disks[id].at(v.Name)
				if t == nil || writers[v.Name] != "" && writers[v.Name] != id || len(t.Rows[v.Name]) == 0 && len(p.rows[v.Name]) > 5 {
					p.Errorf("%s writes %s on %s, where it has no data, or beside %q", u.Name, v.Name, id, writers[v.Name])
					return
				}
				if rows := t.Rows[v.Name]; len(rows) > 0 {
					last[rows[len(rows)-1]] = true
				}
				t.Rows[v.Name], p.rows[v.Name] = append(slices.Clip(t.Rows[v.Name]), p.clock), append(p.rows[v.Name], p.clock)
				writers[v.Name], t.Version = id, t.Version+1
			}
			if len(last) > 1 && !p.allowsTornVolumes {
				p.Errorf("%s finds its volumes torn on %s: they end with the rows %v", u.Name, id, last)
			}
		}
	}
}

func (p *pools) volumesOf(u *modelUnit) []unit.Volume {
	if _, isKnown := p.profile[u.file]; !isKnown {
		p.profile[u.file] = unit.ProfileOf(u.Name, u.file).Volumes
	}
	return p.profile[u.file]
}

func (p *pools) usesPool(u *modelUnit) bool {
	return slices.ContainsFunc(p.volumesOf(u), func(v unit.Volume) bool { return p.disks[u.machine.id].shows[v.Name] != "" })
}

// refusesWrites is a write of a unit to its volumes.
func (p *pools) refusesWrites(u *modelUnit) bool {
	d := p.disks[u.machine.id]
	hasFault := d != nil && (d.isFull || d.failsWrites || d.isReadOnly)
	return hasFault && p.usesPool(u) && (d.tryWrite() != nil || d.isFull)
}

// at returns the tree that the place of a volume shows.
func (d *poolDisk) at(volume string) *tree {
	if live := d.shows[volume]; live != "" {
		return d.trees[live]
	}
	return d.plain
}

func (p *pools) reaches(from, to string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.connects(from, to)
}

func (d *poolDisk) RoundTrip(r *http.Request) (*http.Response, error) {
	d.p.awaitResume(d.id)
	if !d.p.asks(d.id, r.Host) {
		return nil, errCut
	}
	var k *copies.Keeper
	var delay time.Duration
	d.p.locked(func() { k, delay = d.p.keepers[r.Host], d.p.copyTime })
	response := httptest.NewRecorder()
	if k.ServeHTTP(response, r); !r.URL.Query().Has("send") {
		return response.Result(), nil
	}
	isCut := wait.Sleep(r.Context(), delay) != nil || !d.p.reaches(d.id, r.Host)
	d.p.locked(func() {
		isCut = isCut || d.p.cutCopies > 0
		d.p.cutCopies = max(0, d.p.cutCopies-1)
	})
	result := response.Result()
	if isCut {
		half := io.LimitReader(result.Body, int64(response.Body.Len()/2))
		result.Body = io.NopCloser(io.MultiReader(half, iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	return result, nil
}

// use calls a function with a subvolume, or with nil for the empty name.
func (d *poolDisk) use(name string, f func(*tree) error) error {
	d.p.awaitResume(d.id)
	d.p.mu.Lock()
	defer d.p.mu.Unlock()
	if name != "" && d.trees[name] == nil {
		return fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return f(d.trees[name])
}

// change is use for a call that reaches the disk below the pool.
func (d *poolDisk) change(name string, f func(*tree) error) error {
	for {
		var isStalled bool
		var killed <-chan struct{}
		d.p.locked(func() { isStalled, killed = d.isStalled, d.killed })
		if !isStalled {
			break
		}
		select {
		case <-killed:
			return context.Canceled
		case <-time.After(time.Second):
		}
	}
	return d.use(name, func(t *tree) error {
		if err := d.tryWrite(); err != nil {
			return err
		}
		return f(t)
	})
}

func (d *poolDisk) tryWrite() error {
	if d.isReadOnly = d.isReadOnly || d.failsWrites; d.isReadOnly {
		return syscall.EROFS
	}
	return nil
}

func (d *poolDisk) Health(context.Context) error {
	return d.use("", func(*tree) error {
		switch {
		case d.isReadOnly:
			return syscall.EROFS
		case d.isFull:
			return syscall.ENOSPC
		}
		return nil
	})
}

func (d *poolDisk) Repair(context.Context) error {
	return d.use("", func(*tree) error {
		if d.failsWrites {
			return syscall.EIO
		}
		if m := d.p.machines[d.id]; m != nil {
			for _, u := range m.units {
				if !u.IsDown() && d.p.usesPool(u) {
					return syscall.EBUSY
				}
			}
		}
		d.isReadOnly = false
		return nil
	})
}

// Spare counts a mebibyte for each row. The snapshots of a group share their rows.
func (d *poolDisk) Spare() (bytes int64) {
	d.p.locked(func() {
		rows := map[string]int{}
		for _, t := range d.trees {
			for volume, all := range t.Rows {
				rows[volume] = max(rows[volume], len(all))
			}
		}
		bytes = int64(cmp.Or(d.spareRows, 1<<30)) << 20
		for _, n := range rows {
			bytes -= int64(n) << 20
		}
		if d.isFull {
			bytes = -1
		}
	})
	return bytes
}

func (*poolDisk) Settle(context.Context, string, unit.Volume) (bool, error) { return true, nil }

func (d *poolDisk) SetOriginalAside(_ context.Context, v unit.Volume) error {
	return d.use("", func(*tree) error {
		if len(d.plain.Rows[v.Name]) > 0 {
			d.originals[v.Name] = time.Now()
		}
		return nil
	})
}

func (d *poolDisk) Original(_ context.Context, v unit.Volume) (since time.Time, _ error) {
	d.p.locked(func() { since = d.originals[v.Name] })
	return since, nil
}

func (d *poolDisk) DeleteOriginal(_ context.Context, v unit.Volume) error {
	d.p.locked(func() { delete(d.originals, v.Name) })
	return nil
}

func (d *poolDisk) put(name string, t *tree) error {
	switch {
	case d.tryWrite() != nil:
		return syscall.EROFS
	case d.trees[name] != nil:
		return fs.ErrExist
	}
	d.trees[name], d.writes = t.clone(), d.writes+1
	return nil
}

func (*poolDisk) Path(name string) string                   { return name }
func (*poolDisk) Expect(context.Context, unit.Volume) error { return nil }

func (d *poolDisk) MakeRoom(context.Context, []unit.Volume) error {
	return d.use("", func(*tree) error {
		if d.isFull {
			return syscall.ENOSPC
		}
		return nil
	})
}

func (*poolDisk) Describe(ctx context.Context, _ string) error { return ctx.Err() }

func (d *poolDisk) List(context.Context) (names []string, _ error) {
	d.p.locked(func() { names = slices.Sorted(maps.Keys(d.trees)) })
	return names, nil
}

func (d *poolDisk) Create(_ context.Context, name string) error {
	return d.use("", func(*tree) error { return d.put(name, &tree{}) })
}

func (d *poolDisk) Clone(_ context.Context, from, to string, _ bool) error {
	return d.change(from, func(t *tree) error { return d.put(to, t) })
}

func (d *poolDisk) CopyVolume(_ context.Context, from, to string, v unit.Volume) error {
	return d.use(from, func(t *tree) error {
		d.trees[to].Rows[v.Name] = t.Rows[v.Name]
		d.trees[to].Volumes = append(slices.Clip(d.trees[to].Volumes), v)
		return nil
	})
}

func (d *poolDisk) Rename(from, to string) error {
	var isRefused bool
	d.p.locked(func() { isRefused = d.refusesPoints && strings.Contains(to, "/undo-") })
	if isRefused {
		return syscall.ENOSPC
	}
	if err := d.Clone(context.Background(), from, to, false); err != nil {
		return err
	}
	return d.Delete(context.Background(), from)
}

func (d *poolDisk) Delete(_ context.Context, name string) error {
	return d.change("", func(*tree) error {
		delete(d.trees, name)
		return nil
	})
}

func (d *poolDisk) Version(name string) (version uint64, err error) {
	err = d.change(name, func(t *tree) error {
		version = t.Version
		return nil
	})
	return version, err
}

func (d *poolDisk) ReadMark(name string) (mark []byte, err error) {
	err = d.use(name, func(t *tree) error {
		if mark = t.Mark; mark == nil {
			return fs.ErrNotExist
		}
		return nil
	})
	return mark, err
}

func (d *poolDisk) WriteMark(name string, mark []byte) error {
	return d.change(name, func(t *tree) error {
		if d.isFull {
			return syscall.ENOSPC
		}
		t.Mark = mark
		t.Version++
		return nil
	})
}

type stream struct {
	Parent string
	Tree   *tree
}

func (d *poolDisk) Send(_ context.Context, w io.Writer, name, parent string) error {
	return d.use(name, func(t *tree) error { return json.NewEncoder(w).Encode(stream{parent, t}) })
}

func (d *poolDisk) Receive(ctx context.Context, r io.Reader, name string, report func(int64)) error {
	var s stream
	text, err := io.ReadAll(r)
	if err := errors.Join(err, json.Unmarshal(text, &s), d.MakeRoom(ctx, nil)); err != nil {
		return err
	}
	err = d.use(s.Parent, func(parent *tree) error {
		if parent == nil {
			d.p.fullCopies++
		} else if d.refusesDifferences {
			return errors.New("the parent is damaged")
		}
		return d.put(name, s.Tree)
	})
	if err != nil {
		return err
	}
	if report(int64(len(text))); ctx.Err() != nil {
		return errors.Join(context.Cause(ctx), d.Delete(ctx, name))
	}
	return nil
}

func (d *poolDisk) Volumes(name string) (all []unit.Volume, err error) {
	err = d.use(name, func(t *tree) error { all = slices.Clone(t.Volumes); return nil })
	return all, err
}

func (d *poolDisk) Sum(_ context.Context, name string) (sum string, err error) {
	err = d.use(name, func(t *tree) error {
		if sum = fmt.Sprint(t.Rows); d.hasBadBlock {
			sum = "of a part"
			return syscall.EIO
		}
		return nil
	})
	return sum, err
}

func (d *poolDisk) Adopt(ctx context.Context, name string, _ unit.Unit, v unit.Volume) error {
	var rows []int
	var delay time.Duration
	d.p.locked(func() { rows, delay = d.plain.Rows[v.Name], d.p.copyTime })
	if err := errors.Join(d.MakeRoom(ctx, nil), wait.Sleep(ctx, delay)); err != nil {
		return err
	}
	return d.use(name, func(t *tree) error {
		t.Rows[v.Name], t.Volumes, t.Version = rows, append(slices.Clip(t.Volumes), v), t.Version+1
		return nil
	})
}

func (d *poolDisk) Release(ctx context.Context, live string, v unit.Volume) error {
	defer d.p.pause(ctx, 3*time.Second)
	return d.use(live, func(t *tree) error {
		d.plain.Rows[v.Name], d.shows[v.Name], d.p.copies[place{d.id, v.Name}] = t.Rows[v.Name], "", dataCopy{}
		return nil
	})
}

func (d *poolDisk) Shows(ctx context.Context, live string, v unit.Volume) error {
	d.p.pause(ctx, 500*time.Millisecond)
	return d.use(live, func(*tree) error {
		if d.shows[v.Name] != live {
			return errors.New("the place has other files")
		}
		return nil
	})
}

func (d *poolDisk) Attach(_ context.Context, live string, v unit.Volume) error {
	return d.use(live, func(*tree) error { d.shows[v.Name], d.plain.Rows[v.Name] = live, nil; return nil })
}

func (d *poolDisk) Detach(_ context.Context, live string, v unit.Volume) error {
	return d.use(live, func(*tree) error {
		if d.shows[v.Name] == live {
			d.shows[v.Name] = ""
		}
		return nil
	})
}

func (d *poolDisk) Drop(ctx context.Context, live string, v unit.Volume) error {
	return errors.Join(d.Detach(ctx, live, v), d.use(live, func(t *tree) error {
		delete(t.Rows, v.Name)
		t.Volumes, t.Version = slices.DeleteFunc(slices.Clone(t.Volumes), func(o unit.Volume) bool { return o == v }), t.Version+1
		return nil
	}))
}
