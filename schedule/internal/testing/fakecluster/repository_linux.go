package fakecluster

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
	Downloads   []time.Time
	StepTime    time.Duration // of each step of a restore
	IsRotten    bool          // the repository has lost the volume rows of each backup
	IsAway      bool          // it answers no request
	ThinFailure error
	Needless    int // the backups that each thinning deletes
	Extracted   *Tree
}

var errRepositoryAway = errors.New("connection refused")

// SavedBackup is an entry of the repository.
type SavedBackup struct {
	restic.Snapshot
	Machine       string
	Tree          *Tree
	file          []byte
	IsIncremental bool
	IsForgotten   bool
}

// badFile is the file that a bad block hits. It stands for all rows of its volume.
const badFile = "rows/_data/table"

func (d *PoolDisk) TouchChanged(_ context.Context, name string, since uint64) error {
	return d.use(name, func(*Tree) error {
		if d.P.touched == nil {
			d.P.touched = map[string]uint64{}
		}
		d.P.touched[name] = since
		return nil
	})
}

func (d *PoolDisk) Grow(ctx context.Context, _ int64) error { return d.MakeRoom(ctx, nil) }

// Guard reports each second. The pool never fills.
func (*PoolDisk) Guard(ctx context.Context, report func(int64), work func(context.Context) error) error {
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

func (d *PoolDisk) Extract(_ context.Context, name, _ string, _ func(int64)) error {
	return d.use(name, func(t *Tree) error {
		d.P.Extracted = t.Clone()
		return nil
	})
}

func (d *PoolDisk) Save(ctx context.Context, dir string, o restic.SaveOptions) (restic.Snapshot, error) {
	d.P.pause(ctx, 5*time.Second)
	b := SavedBackup{Machine: d.id, IsIncremental: o.Parent != ""}
	var earlier []restic.Snapshot
	d.P.Locked(func() {
		for _, old := range d.P.Backups {
			earlier = append(earlier, old.Snapshot)
		}
	})
	b.Snapshot = o.Next(earlier)
	b.Tags = append(b.Tags, fmt.Sprint("bytes:", 4<<20))
	if strings.HasSuffix(dir, ".store") {
		b.file, _ = os.ReadFile(filepath.Join(dir, copies.StoreFile)) // its test notices an error
		dir = ""
	}
	err := d.use(dir, func(t *Tree) error {
		since, isTouched := d.P.touched[dir]
		delete(d.P.touched, dir)
		switch {
		case d.P.IsAway:
			return errRepositoryAway
		case d.P.RepoFailure != nil:
			return d.P.RepoFailure
		case b.IsIncremental && o.Mounts == nil && (!isTouched || since > d.P.Backup(o.Parent).Tree.Version):
			d.P.Errorf("%s lets restic skip files that have changed since backup %s", d.id, o.Parent)
		case t != nil && d.HasBadBlock && !o.MayLack:
			return syscall.EIO
		}
		if t != nil {
			b.Tree = t.Clone()
		}
		if t != nil && d.HasBadBlock {
			b.Lacks = []string{badFile}
			b.Tree.Rows["rows"] = nil
		}
		b.ID = fmt.Sprint(len(d.P.Backups))
		d.P.Backups = append(d.P.Backups, b)
		return nil
	})
	return b.Snapshot, err
}

func (d *PoolDisk) Snapshots(_ context.Context, tags ...string) (all []restic.Snapshot, _ error) {
	d.P.Mu.Lock()
	defer d.P.Mu.Unlock()
	if d.P.IsAway {
		return nil, errRepositoryAway
	}
	for _, b := range slices.Backward(d.P.Backups) {
		if !b.IsForgotten && (len(tags) == 0 || slices.ContainsFunc(tags, b.HasTag)) {
			all = append(all, b.Snapshot)
		}
	}
	restic.Sort(all, time.Time{})
	return all, nil
}

func (p *Pools) Backup(id string) *SavedBackup { i, _ := strconv.Atoi(id); return &p.Backups[i] }

func (d *PoolDisk) Restore(ctx context.Context, s restic.Snapshot, dir string, report func(restic.Step)) error {
	var stepTime time.Duration
	d.P.Locked(func() {
		stepTime = d.P.StepTime
		d.P.Downloads = append(d.P.Downloads, time.Now())
	})
	for _, step := range []restic.Step{restic.Downloading, restic.Retrying, restic.Verifying} {
		report(step)
		if err := wait.Sleep(ctx, stepTime); err != nil {
			return err
		}
	}
	return d.use(dir, func(t *Tree) error {
		if d.P.IsAway {
			return errRepositoryAway
		}
		*t = *d.P.Backup(s.ID).Tree.Clone()
		if d.P.Garbles || d.P.IsRotten {
			t.Rows["rows"] = nil
		}
		switch {
		case d.P.IsRotten:
			return &restic.LossError{Files: []string{badFile}, Count: 1, Cause: restic.ErrDamaged}
		case s.Lacks != nil:
			return &restic.LossError{Files: s.Lacks, Count: len(s.Lacks)}
		}
		return nil
	})
}

func (d *PoolDisk) Dump(_ context.Context, w io.Writer, id, _ string) error {
	return d.use("", func(*Tree) error { _, err := io.Copy(w, bytes.NewReader(d.P.Backup(id).file)); return err })
}

func (d *PoolDisk) Forget(_ context.Context, id string) error {
	return d.use("", func(*Tree) error {
		d.P.Backup(id).IsForgotten = true
		return nil
	})
}

func (d *PoolDisk) Thin(ctx context.Context, history string, _ time.Time) (int, error) {
	record, err := d.P.Registry.Repository(ctx)
	if err == nil && history != record.History.Name {
		d.P.Errorf("%s thins the history %q, want %q", d.id, history, record.History.Name)
	}
	return d.P.Needless, d.use("", func(*Tree) error {
		d.P.Thinned++
		return d.P.ThinFailure
	})
}

func (*PoolDisk) Verify(context.Context) error { return nil }
