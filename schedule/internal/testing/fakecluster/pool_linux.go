package fakecluster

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

// Pools gives each machine of a world a simulated btrfs. Each second, each running unit appends one row to all its
// volumes. The test fails if two machines do that at once, or if the volumes of a unit differ. All fields are
// guarded by world.mu.
type Pools struct {
	*World
	Disks   map[string]*PoolDisk
	Keepers map[string]*copies.Keeper
	profile map[*unit.File][]unit.Volume

	AllowsTornVolumes bool // as after an undo that keeps a new volume

	IsIdle bool
	Rows   map[string][]int // all acknowledged ones, by volume
	Clock  int              // the last row

	CopyTime    time.Duration
	Borrowed    int // the volumes that a restore has copied from another application
	CutCopies   int // the number of next copies whose connection breaks
	FullCopies  int
	Backups     []SavedBackup
	Thinned     int
	RepoFailure error
	Garbles     bool // a restore returns other data
	repositoryState
}

// Tree is a subvolume. Its slices are never changed.
type Tree struct {
	Rows    map[string][]int
	Volumes []unit.Volume
	Version uint64
	Mark    []byte
}

func (t Tree) Clone() *Tree { t.Rows = maps.Collect(maps.All(t.Rows)); return &t }

// PoolDisk implements copies.Disk.
type PoolDisk struct {
	copies.Disk // the lab tests the other methods
	P           *Pools
	id          string
	Trees       map[string]*Tree
	Plain       *Tree             // the volumes outside of the pool
	Shown       map[string]string // live data by volume
	Writes      int
	Removed     []string // networks and images

	Originals map[string]time.Time // by volume
	killed    <-chan struct{}      // closed at the end of the daemon
	SpareRows int                  // the room for default copies and live data; 0 is endless

	// A failed write makes the pool read-only until its repair. In a full pool, only snapshots still work.
	IsFull, FailsWrites, isReadOnly, IsStalled bool

	RefusesDifferences, HasBadBlock, RefusesPoints, RefusesErasure bool
}

func RunPools(t *testing.T, test func(p *Pools)) {
	t.Parallel()
	Run(t, func(w *World) {
		p := &Pools{
			World: w, Disks: map[string]*PoolDisk{}, Keepers: map[string]*copies.Keeper{}, profile: map[*unit.File][]unit.Volume{},
			Rows: map[string][]int{}, CopyTime: time.Second,
		}
		dir, fences := w.TempDir(), map[*Model]*guards{}
		w.Configure = func(cfg *agent.Config) {
			id := cfg.Machine.ID
			if p.Disks[id] == nil {
				p.Disks[id] = &PoolDisk{P: p, id: id, Trees: map[string]*Tree{}, Plain: Tree{}.Clone(), Originals: map[string]time.Time{}}
			}
			if m := w.Machines[id]; fences[m] == nil { // a boot
				fences[m], p.Disks[id].Shown = newGuards(m), map[string]string{}
				p.Disks[id].isReadOnly = false
			}
			cfg.Machine.Endpoint, cfg.Machine.Facts[label.PoolFact], cfg.Machine.Facts[label.ResticFact] = "https://"+id, "yes", "yes"
			k := copies.New(copies.Config{
				Registry: (*recordstore.Registry)(cfg.Registry), Machine: cfg.Machine, Runner: cfg.Runner, Disk: p.Disks[id], Podman: p.Disks[id], Transport: p.Disks[id], Logger: cfg.Logger,
				Answers: func(_ context.Context, endpoint string) bool { return p.reaches(id, endpoint[len("https://"):]) },
				Open:    func(restic.Repository) copies.Repository { return p.Disks[id] },
			})
			p.Keepers[id], cfg.Host.Pool, cfg.Host.Fencer, cfg.Host.StateFile = k, k, fences[w.Machines[id]], filepath.Join(dir, id)
			cfg.Host.JobsDir = fmt.Sprint(dir, "/", id, "-jobs-", w.Machines[id].booted.UnixNano())
			cfg.SecretsDir = cfg.Host.JobsDir + "-secrets"
			store := copies.Store{Dir: filepath.Join(dir, id+".store"), Write: func(_ context.Context, w io.Writer) error { _, err := w.Write([]byte("keys")); return err }}
			store.Version = func(ctx context.Context) (uint64, int64, error) {
				root, err := w.Store.Get(ctx, "/", kv.GetOptions{})
				return root.Index, 0, err
			}
			w.Beside = func(ctx context.Context) {
				w.Locked(func() { p.Disks[id].killed = ctx.Done() })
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
		w.OnStart = p.Migrate
		w.Locked(func() { w.cannotWrite = p.refusesWrites })
		w.EnableHealing()
		go w.Repeat(time.Second, p.write)
		test(p)
	})
}

func (p *Pools) write() {
	writers := map[string]string{}
	for id, m := range p.Machines {
		for _, u := range m.Units {
			if u.IsDown() || u.Pending || p.IsIdle || p.refusesWrites(u) || p.Failed() {
				continue
			}
			p.Clock++
			last := map[int]bool{}
			for _, v := range p.volumesOf(u) {
				t := p.Disks[id].At(v.Name)
				if t == nil || writers[v.Name] != "" && writers[v.Name] != id || len(t.Rows[v.Name]) == 0 && len(p.Rows[v.Name]) > 5 {
					p.Errorf("%s writes %s on %s, where it has no data, or beside %q", u.Name, v.Name, id, writers[v.Name])
					return
				}
				if rows := t.Rows[v.Name]; len(rows) > 0 {
					last[rows[len(rows)-1]] = true
				}
				t.Rows[v.Name], p.Rows[v.Name] = append(slices.Clip(t.Rows[v.Name]), p.Clock), append(p.Rows[v.Name], p.Clock)
				writers[v.Name], t.Version = id, t.Version+1
			}
			if len(last) > 1 && !p.AllowsTornVolumes {
				p.Errorf("%s finds its volumes torn on %s: they end with the rows %v", u.Name, id, last)
			}
		}
	}
}

func (p *Pools) volumesOf(u *ModelUnit) []unit.Volume {
	if _, isKnown := p.profile[u.File]; !isKnown {
		p.profile[u.File] = unit.ProfileOf(u.Name, u.File).Volumes
	}
	return p.profile[u.File]
}

func (p *Pools) usesPool(u *ModelUnit) bool {
	return slices.ContainsFunc(p.volumesOf(u), func(v unit.Volume) bool { return p.Disks[u.Machine.ID].Shown[v.Name] != "" })
}

// refusesWrites is a write of a unit to its volumes.
func (p *Pools) refusesWrites(u *ModelUnit) bool {
	d := p.Disks[u.Machine.ID]
	hasFault := d != nil && (d.IsFull || d.FailsWrites || d.isReadOnly)
	return hasFault && p.usesPool(u) && (d.tryWrite() != nil || d.IsFull)
}

// At returns the tree that the place of a volume shows.
func (d *PoolDisk) At(volume string) *Tree {
	if live := d.Shown[volume]; live != "" {
		return d.Trees[live]
	}
	return d.Plain
}

func (p *Pools) reaches(from, to string) bool {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	return p.Connects(from, to)
}

func (d *PoolDisk) RoundTrip(r *http.Request) (*http.Response, error) {
	d.P.awaitResume(d.id)
	if !d.P.Asks(d.id, r.Host) {
		return nil, ErrCut
	}
	var k *copies.Keeper
	var delay time.Duration
	d.P.Locked(func() { k, delay = d.P.Keepers[r.Host], d.P.CopyTime })
	response := httptest.NewRecorder()
	if k.ServeHTTP(response, r); !r.URL.Query().Has("send") {
		return response.Result(), nil
	}
	isCut := wait.Sleep(r.Context(), delay) != nil || !d.P.reaches(d.id, r.Host)
	d.P.Locked(func() {
		isCut = isCut || d.P.CutCopies > 0
		d.P.CutCopies = max(0, d.P.CutCopies-1)
	})
	result := response.Result()
	if isCut {
		half := io.LimitReader(result.Body, int64(response.Body.Len()/2))
		result.Body = io.NopCloser(io.MultiReader(half, iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	return result, nil
}

// use calls a function with a subvolume, or with nil for the empty name.
func (d *PoolDisk) use(name string, f func(*Tree) error) error {
	d.P.awaitResume(d.id)
	d.P.Mu.Lock()
	defer d.P.Mu.Unlock()
	if name != "" && d.Trees[name] == nil {
		return fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return f(d.Trees[name])
}

// change is use for a call that reaches the disk below the pool.
func (d *PoolDisk) change(name string, f func(*Tree) error) error {
	for {
		var isStalled bool
		var killed <-chan struct{}
		d.P.Locked(func() { isStalled, killed = d.IsStalled, d.killed })
		if !isStalled {
			break
		}
		select {
		case <-killed:
			return context.Canceled
		case <-time.After(time.Second):
		}
	}
	return d.use(name, func(t *Tree) error {
		if err := d.tryWrite(); err != nil {
			return err
		}
		return f(t)
	})
}

func (d *PoolDisk) tryWrite() error {
	if d.isReadOnly = d.isReadOnly || d.FailsWrites; d.isReadOnly {
		return syscall.EROFS
	}
	return nil
}

func (d *PoolDisk) Health(context.Context) error {
	return d.use("", func(*Tree) error {
		switch {
		case d.isReadOnly:
			return syscall.EROFS
		case d.IsFull:
			return syscall.ENOSPC
		}
		return nil
	})
}

func (d *PoolDisk) Repair(context.Context) error {
	return d.use("", func(*Tree) error {
		if d.FailsWrites {
			return syscall.EIO
		}
		if m := d.P.Machines[d.id]; m != nil {
			for _, u := range m.Units {
				if !u.IsDown() && d.P.usesPool(u) {
					return syscall.EBUSY
				}
			}
		}
		d.isReadOnly = false
		return nil
	})
}

// Spare counts a mebibyte for each row. The snapshots of a group share their rows.
func (d *PoolDisk) Spare() (bytes int64) {
	d.P.Locked(func() {
		rows := map[string]int{}
		for _, t := range d.Trees {
			for volume, all := range t.Rows {
				rows[volume] = max(rows[volume], len(all))
			}
		}
		bytes = int64(cmp.Or(d.SpareRows, 1<<30)) << 20
		for _, n := range rows {
			bytes -= int64(n) << 20
		}
		if d.IsFull {
			bytes = -1
		}
	})
	return bytes
}

func (*PoolDisk) Settle(context.Context, string, unit.Volume) (bool, error) { return true, nil }

func (d *PoolDisk) SetOriginalAside(_ context.Context, v unit.Volume) error {
	return d.use("", func(*Tree) error {
		if len(d.Plain.Rows[v.Name]) > 0 {
			d.Originals[v.Name] = time.Now()
		}
		return nil
	})
}

func (d *PoolDisk) Original(_ context.Context, v unit.Volume) (since time.Time, _ error) {
	d.P.Locked(func() { since = d.Originals[v.Name] })
	return since, nil
}

func (d *PoolDisk) DeleteOriginal(_ context.Context, v unit.Volume) error {
	d.P.Locked(func() { delete(d.Originals, v.Name) })
	return nil
}

func (d *PoolDisk) put(name string, t *Tree) error {
	switch {
	case d.tryWrite() != nil:
		return syscall.EROFS
	case d.Trees[name] != nil:
		return fs.ErrExist
	}
	d.Trees[name], d.Writes = t.Clone(), d.Writes+1
	return nil
}

func (*PoolDisk) Path(name string) string { return name }

func (*PoolDisk) Expect(context.Context, unit.Volume) error { return nil }

func (d *PoolDisk) MakeRoom(context.Context, []unit.Volume) error {
	return d.use("", func(*Tree) error {
		if d.IsFull {
			return syscall.ENOSPC
		}
		return nil
	})
}

func (*PoolDisk) Describe(ctx context.Context, _ string) error { return ctx.Err() }

func (d *PoolDisk) List(context.Context) (names []string, _ error) {
	d.P.Locked(func() { names = slices.Sorted(maps.Keys(d.Trees)) })
	return names, nil
}

func (d *PoolDisk) Create(_ context.Context, name string) error {
	return d.use("", func(*Tree) error { return d.put(name, &Tree{}) })
}

func (d *PoolDisk) Clone(_ context.Context, from, to string, _ bool) error {
	return d.change(from, func(t *Tree) error { return d.put(to, t) })
}

func (d *PoolDisk) CopyVolume(_ context.Context, from, to string, v unit.Volume) error {
	return d.use(from, func(t *Tree) error {
		d.Trees[to].Rows[v.Name] = t.Rows[v.Name]
		d.Trees[to].Volumes = append(slices.Clip(d.Trees[to].Volumes), v)
		return nil
	})
}

func (d *PoolDisk) Rename(from, to string) error {
	var isRefused bool
	d.P.Locked(func() { isRefused = d.RefusesPoints && strings.Contains(to, "/undo-") })
	if isRefused {
		return syscall.ENOSPC
	}
	if err := d.Clone(context.Background(), from, to, false); err != nil {
		return err
	}
	return d.Delete(context.Background(), from)
}

func (d *PoolDisk) Delete(_ context.Context, name string) error {
	return d.change("", func(*Tree) error {
		delete(d.Trees, name)
		return nil
	})
}

func (d *PoolDisk) Version(name string) (version uint64, err error) {
	err = d.change(name, func(t *Tree) error {
		version = t.Version
		return nil
	})
	return version, err
}

func (d *PoolDisk) ReadMark(name string) (mark []byte, err error) {
	err = d.use(name, func(t *Tree) error {
		if mark = t.Mark; mark == nil {
			return fs.ErrNotExist
		}
		return nil
	})
	return mark, err
}

func (d *PoolDisk) WriteMark(name string, mark []byte) error {
	return d.change(name, func(t *Tree) error {
		if d.IsFull {
			return syscall.ENOSPC
		}
		t.Mark = mark
		t.Version++
		return nil
	})
}

type stream struct {
	Parent string
	Tree   *Tree
}

func (d *PoolDisk) Send(_ context.Context, w io.Writer, name, parent string) error {
	return d.use(name, func(t *Tree) error { return json.NewEncoder(w).Encode(stream{parent, t}) })
}

func (d *PoolDisk) Receive(ctx context.Context, r io.Reader, name string, report func(int64)) error {
	var s stream
	text, err := io.ReadAll(r)
	if err := errors.Join(err, json.Unmarshal(text, &s), d.MakeRoom(ctx, nil)); err != nil {
		return err
	}
	err = d.use(s.Parent, func(parent *Tree) error {
		if parent == nil {
			d.P.FullCopies++
		} else if d.RefusesDifferences {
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

func (d *PoolDisk) Volumes(name string) (all []unit.Volume, err error) {
	err = d.use(name, func(t *Tree) error { all = slices.Clone(t.Volumes); return nil })
	return all, err
}

func (d *PoolDisk) Sum(_ context.Context, name string) (sum string, err error) {
	err = d.use(name, func(t *Tree) error {
		if sum = fmt.Sprint(t.Rows); d.HasBadBlock {
			sum = "of a part"
			return syscall.EIO
		}
		return nil
	})
	return sum, err
}

func (d *PoolDisk) Adopt(ctx context.Context, name string, _ unit.Unit, v unit.Volume) error {
	var rows []int
	var delay time.Duration
	d.P.Locked(func() { rows, delay = d.Plain.Rows[v.Name], d.P.CopyTime })
	if err := errors.Join(d.MakeRoom(ctx, nil), wait.Sleep(ctx, delay)); err != nil {
		return err
	}
	return d.use(name, func(t *Tree) error {
		t.Rows[v.Name], t.Volumes, t.Version = rows, append(slices.Clip(t.Volumes), v), t.Version+1
		return nil
	})
}

func (d *PoolDisk) Release(ctx context.Context, live string, v unit.Volume) error {
	defer d.P.pause(ctx, 3*time.Second)
	return d.use(live, func(t *Tree) error {
		d.Plain.Rows[v.Name], d.Shown[v.Name], d.P.Copies[Place{d.id, v.Name}] = t.Rows[v.Name], "", DataCopy{}
		return nil
	})
}

func (d *PoolDisk) Shows(ctx context.Context, live string, v unit.Volume) error {
	d.P.pause(ctx, 500*time.Millisecond)
	return d.use(live, func(*Tree) error {
		if d.Shown[v.Name] != live {
			return errors.New("the place has other files")
		}
		return nil
	})
}

func (d *PoolDisk) Attach(_ context.Context, live string, v unit.Volume) error {
	return d.use(live, func(*Tree) error { d.Shown[v.Name], d.Plain.Rows[v.Name] = live, nil; return nil })
}

func (d *PoolDisk) Detach(_ context.Context, live string, v unit.Volume) error {
	return d.use(live, func(*Tree) error {
		if d.Shown[v.Name] == live {
			d.Shown[v.Name] = ""
		}
		return nil
	})
}

func (d *PoolDisk) Drop(ctx context.Context, live string, v unit.Volume) error {
	return errors.Join(d.Detach(ctx, live, v), d.use(live, func(t *Tree) error {
		delete(t.Rows, v.Name)
		t.Volumes, t.Version = slices.DeleteFunc(slices.Clone(t.Volumes), func(o unit.Volume) bool { return o == v }), t.Version+1
		return nil
	}))
}
