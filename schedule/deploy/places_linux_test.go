package deploy_test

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

// readTime is the time in which restic reads a volume in place.
const readTime = 5 * time.Second

func (d *poolDisk) Accept(ctx context.Context, volumes []unit.Volume) error {
	return d.MakeRoom(ctx, volumes)
}

func (d *poolDisk) Stamp(_ context.Context, v unit.Volume, recorded string) (stamp string, err error) {
	d.p.locked(func() {
		if rows := d.plain.Rows[v.Name]; len(rows) > 0 {
			stamp = fmt.Sprint(len(rows), rows[len(rows)-1])
		}
		if _, exists := d.p.copies[place{d.id, v.Name}]; !exists && !epoch.IsOpen(recorded) {
			err = fs.ErrNotExist
		}
	})
	return stamp, err
}

func (*poolDisk) Measure(context.Context, unit.Volume) (int64, error) { return 3 << 40, nil }

// MeasureIn counts a byte for each row.
func (d *poolDisk) MeasureIn(_ context.Context, name, volume string) (bytes int64, err error) {
	err = d.use(name, func(t *tree) error {
		for name, rows := range t.Rows {
			if volume == "" || volume == name {
				bytes += int64(len(rows))
			}
		}
		return nil
	})
	return bytes, err
}

func (*poolDisk) MeasureFormer(context.Context, unit.Volume) (int64, error) { return 0, nil }

// withTree lends a function a tree that is no subvolume, and returns it.
func (d *poolDisk) withTree(name string, t *tree, use func(dir string) error) (*tree, error) {
	d.p.locked(func() { d.trees[name] = t })
	defer d.p.locked(func() { delete(d.trees, name) })
	return t, use(name)
}

func (d *poolDisk) Present(ctx context.Context, name string, volumes []unit.Volume, save func(string, map[string]string) error) error {
	if err := wait.Sleep(ctx, readTime); err != nil {
		return err
	}
	view := &tree{Rows: map[string][]int{}, Volumes: volumes}
	d.p.locked(func() {
		for _, v := range volumes {
			view.Rows[v.Name] = d.plain.Rows[v.Name]
		}
	})
	_, err := d.withTree("view of "+name, view, func(dir string) error { return save(dir, map[string]string{}) })
	return err
}

func (d *poolDisk) Withdraw(ctx context.Context, s restic.Snapshot, _ bool) error {
	return d.Forget(ctx, s.ID)
}

func (d *poolDisk) Fetch(ctx context.Context, v unit.Volume, _ bool, _ func(int64), fill transfer.Filler) error {
	t, err := d.withTree("download", &tree{}, func(dir string) error { return fill(ctx, dir) })
	d.p.locked(func() { d.trees["fetched "+transfer.Folder(v.Name)] = t })
	return err
}

func (d *poolDisk) Discard(ctx context.Context, v unit.Volume) error {
	return d.Delete(ctx, "fetched "+transfer.Folder(v.Name))
}

func (d *poolDisk) Install(ctx context.Context, v unit.Volume, _ []record.Volume) error {
	mark := epoch.New(time.Now())
	err := d.use("fetched "+transfer.Folder(v.Name), func(t *tree) error {
		d.plain.Rows[v.Name] = t.Rows[v.Name]
		d.p.copies[place{d.id, v.Name}] = dataCopy{mark: mark}
		return nil
	})
	if err == nil {
		err = d.p.reg.ReplaceEpoch(ctx, v.Name, d.id, mark)
	}
	if err != nil {
		return err
	}
	return d.Discard(ctx, v)
}

func (d *poolDisk) Unpack(ctx context.Context, _ string, _ func(int64), fill transfer.Filler) error {
	t, err := d.withTree("download", &tree{}, func(dir string) error { return fill(ctx, dir) })
	d.p.locked(func() { d.p.extracted = t })
	return err
}
