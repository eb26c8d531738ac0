package fakecluster

import (
	"context"
	"fmt"
	"io/fs"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file lets a poolDisk implement copies.Places, with the volumes in poolDisk.plain.

// ReadTime is the time in which restic reads a volume in place.
const ReadTime = 5 * time.Second

func (d *PoolDisk) Accept(ctx context.Context, volumes []unit.Volume) error {
	return d.MakeRoom(ctx, volumes)
}

func (d *PoolDisk) Stamp(_ context.Context, v unit.Volume, recorded string) (stamp string, err error) {
	d.P.Locked(func() {
		if rows := d.Plain.Rows[v.Name]; len(rows) > 0 {
			stamp = fmt.Sprint(len(rows), rows[len(rows)-1])
		}
		if _, exists := d.P.Copies[Place{d.id, v.Name}]; !exists && !epoch.IsOpen(recorded) {
			err = fs.ErrNotExist
		}
	})
	return stamp, err
}

func (*PoolDisk) Measure(context.Context, unit.Volume) (int64, error) { return 3 << 40, nil }

// MeasureIn counts a byte for each row.
func (d *PoolDisk) MeasureIn(_ context.Context, name, volume string) (bytes int64, err error) {
	err = d.use(name, func(t *Tree) error {
		for name, rows := range t.Rows {
			if volume == "" || volume == name {
				bytes += int64(len(rows))
			}
		}
		return nil
	})
	return bytes, err
}

func (*PoolDisk) MeasureFormer(context.Context, unit.Volume) (int64, error) { return 0, nil }

// withTree lends a function a tree that is no subvolume, and returns it.
func (d *PoolDisk) withTree(name string, t *Tree, use func(dir string) error) (*Tree, error) {
	d.P.Locked(func() { d.Trees[name] = t })
	defer d.P.Locked(func() { delete(d.Trees, name) })
	return t, use(name)
}

func (d *PoolDisk) Present(ctx context.Context, name string, volumes []unit.Volume, save func(string, map[string]string) error) error {
	if err := wait.Sleep(ctx, ReadTime); err != nil {
		return err
	}
	view := &Tree{Rows: map[string][]int{}, Volumes: volumes}
	d.P.Locked(func() {
		for _, v := range volumes {
			view.Rows[v.Name] = d.Plain.Rows[v.Name]
		}
	})
	_, err := d.withTree("view of "+name, view, func(dir string) error { return save(dir, map[string]string{}) })
	return err
}

func (d *PoolDisk) Withdraw(ctx context.Context, s restic.Snapshot, _ bool) error {
	return d.Forget(ctx, s.ID)
}

func (d *PoolDisk) Fetch(ctx context.Context, v unit.Volume, _ bool, _ func(int64), fill transfer.Filler) error {
	t, err := d.withTree("download", &Tree{}, func(dir string) error { return fill(ctx, dir) })
	d.P.Locked(func() { d.Trees["fetched "+transfer.Folder(v.Name)] = t })
	return err
}

func (d *PoolDisk) Discard(ctx context.Context, v unit.Volume) error {
	return d.Delete(ctx, "fetched "+transfer.Folder(v.Name))
}

func (d *PoolDisk) Install(ctx context.Context, v unit.Volume, _ []record.Volume) error {
	mark := epoch.New(time.Now())
	err := d.use("fetched "+transfer.Folder(v.Name), func(t *Tree) error {
		d.Plain.Rows[v.Name] = t.Rows[v.Name]
		d.P.Copies[Place{d.id, v.Name}] = DataCopy{Mark: mark}
		return nil
	})
	if err == nil {
		err = d.P.Registry.ReplaceEpoch(ctx, v.Name, d.id, mark)
	}
	if err != nil {
		return err
	}
	return d.Discard(ctx, v)
}

func (d *PoolDisk) Unpack(ctx context.Context, _ string, _ func(int64), fill transfer.Filler) error {
	t, err := d.withTree("download", &Tree{}, func(dir string) error { return fill(ctx, dir) })
	d.P.Locked(func() { d.P.Extracted = t })
	return err
}
