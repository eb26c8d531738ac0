package deploy_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
)

// repositoryState is a part of pools. A poolDisk is also the copies.Repository of its machine.
type repositoryState struct {
	touched     map[string]uint64 // the version for the last TouchChanged, by subvolume
	downloads   []time.Time
	stepTime    time.Duration // of each step of a restore
	isRotten    bool          // the repository has lost the volume rows of each backup
	isAway      bool          // it answers no request
	thinFailure error
	needless    int // the backups that each thinning deletes
	extracted   *tree
}

var errRepositoryAway = errors.New("connection refused")

// savedBackup is an entry of the repository.
type savedBackup struct {
	restic.Snapshot
	machine       string
	tree          *tree
	file          []byte
	isIncremental bool
	isForgotten   bool
}

// badFile is the file that a bad block hits. It stands for all rows of its volume.
const badFile = "rows/_data/table"

func (d *poolDisk) TouchChanged(_ context.Context, name string, since uint64) error {
	return d.use(name, func(*tree) error {
		if d.p.touched == nil {
			d.p.touched = map[string]uint64{}
		}
		d.p.touched[name] = since
		return nil
	})
}

func (d *poolDisk) Grow(ctx context.Context, _ int64) error { return d.MakeRoom(ctx, nil) }

// Guard reports each second. The pool never fills.
func (*poolDisk) Guard(ctx context.Context, report func(int64), work func(context.Context) error) error {
	ended := make(chan error)
	go func() { ended <- work(ctx) }()
	for {
		select {
		case err := <-ended:
			return err
		case <-time.After(time.Second):
			report(1 << 20)
		}
	}
}

func (d *poolDisk) Extract(_ context.Context, name, _ string, _ func(int64)) error {
	return d.use(name, func(t *tree) error {
		d.p.extracted = t.clone()
		return nil
	})
}

func (d *poolDisk) Save(ctx context.Context, dir string, o restic.SaveOptions) (restic.Snapshot, error) {
	d.p.pause(ctx, 5*time.Second)
	b := savedBackup{machine: d.id, isIncremental: o.Parent != ""}
	var earlier []restic.Snapshot
	d.p.locked(func() {
		for _, old := range d.p.backups {
			earlier = append(earlier, old.Snapshot)
		}
	})
	b.Snapshot = o.Next(earlier)
	b.Tags = append(b.Tags, fmt.Sprint("bytes:", 4<<20))
	if strings.HasSuffix(dir, ".store") {
		b.file, _ = os.ReadFile(filepath.Join(dir, copies.StoreFile)) // its test notices an error
		dir = ""
	}
	err := d.use(dir, func(t *tree) error {
		since, isTouched := d.p.touched[dir]
		delete(d.p.touched, dir)
		switch {
		case d.p.isAway:
			return errRepositoryAway
		case d.p.repoFailure != nil:
			return d.p.repoFailure
		case b.isIncremental && o.Mounts == nil && (!isTouched || since > d.p.backup(o.Parent).tree.Version):
			d.p.Errorf("%s lets restic skip files that have changed since backup %s", d.id, o.Parent)
		case t != nil && d.hasBadBlock && !o.MayLack:
			return syscall.EIO
		}
		if t != nil {
			b.tree = t.clone()
		}
		if t != nil && d.hasBadBlock {
			b.Lacks = []string{badFile}
			b.tree.Rows["rows"] = nil
		}
		b.ID = fmt.Sprint(len(d.p.backups))
		d.p.backups = append(d.p.backups, b)
		return nil
	})
	return b.Snapshot, err
}

func (d *poolDisk) Snapshots(_ context.Context, tags ...string) (all []restic.Snapshot, _ error) {
	d.p.mu.Lock()
	defer d.p.mu.Unlock()
	if d.p.isAway {
		return nil, errRepositoryAway
	}
	for _, b := range slices.Backward(d.p.backups) {
		if !b.isForgotten && (len(tags) == 0 || slices.ContainsFunc(tags, b.HasTag)) {
			all = append(all, b.Snapshot)
		}
	}
	restic.Sort(all, time.Time{})
	return all, nil
}

func (p *pools) backup(id string) *savedBackup { i, _ := strconv.Atoi(id); return &p.backups[i] }

func (d *poolDisk) Restore(ctx context.Context, s restic.Snapshot, dir string, report func(restic.Step)) error {
	var stepTime time.Duration
	d.p.locked(func() {
		stepTime = d.p.stepTime
		d.p.downloads = append(d.p.downloads, time.Now())
	})
	for _, step := range []restic.Step{restic.Downloading, restic.Retrying, restic.Verifying} {
		report(step)
		if err := wait.Sleep(ctx, stepTime); err != nil {
			return err
		}
	}
	return d.use(dir, func(t *tree) error {
		if d.p.isAway {
			return errRepositoryAway
		}
		*t = *d.p.backup(s.ID).tree.clone()
		if d.p.garbles || d.p.isRotten {
			t.Rows["rows"] = nil
		}
		switch {
		case d.p.isRotten:
			return &restic.LossError{Files: []string{badFile}, Count: 1, Cause: restic.ErrDamaged}
		case s.Lacks != nil:
			return &restic.LossError{Files: s.Lacks, Count: len(s.Lacks)}
		}
		return nil
	})
}

func (d *poolDisk) Dump(_ context.Context, w io.Writer, id, _ string) error {
	return d.use("", func(*tree) error { _, err := io.Copy(w, bytes.NewReader(d.p.backup(id).file)); return err })
}

func (d *poolDisk) Forget(_ context.Context, id string) error {
	return d.use("", func(*tree) error {
		d.p.backup(id).isForgotten = true
		return nil
	})
}

func (d *poolDisk) Thin(ctx context.Context, history string, _ time.Time) (int, error) {
	record, err := d.p.reg.Repository(ctx)
	if err == nil && history != record.History.Name {
		d.p.Errorf("%s thins the history %q, want %q", d.id, history, record.History.Name)
	}
	return d.p.needless, d.use("", func(*tree) error {
		d.p.thinned++
		return d.p.thinFailure
	})
}

func (*poolDisk) Verify(context.Context) error { return nil }
