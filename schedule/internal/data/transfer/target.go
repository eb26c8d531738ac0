//go:build linux

package transfer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// incoming is a volume on its way to this machine.
type incoming struct {
	unit.Volume
	summary
	index int // in Move.Volumes
	path  string
}

// Copy does step 1 for a move that is preparing, and all steps for one that is copying.
func (c *Copier) Copy(ctx context.Context, m record.Move, report func(record.MoveProgress)) error {
	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	case <-ctx.Done():
		return ctx.Err()
	}
	var all []incoming
	var progress record.MoveProgress
	needed := map[uint64]demand{} // by device
	for i, v := range m.Volumes {
		if slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return isPart(v, o) }) {
			continue
		}
		next, err := c.prepare(ctx, m, i)
		if err == nil {
			err = next.checkDisk(needed)
		}
		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		all, progress.Size = append(all, next), progress.Size+next.Size
	}
	if report(progress); m.Phase != record.MoveCopying {
		return nil
	}
	for _, v := range all {
		if err := c.receive(ctx, m, v, func(n int64) { progress.Done += n / 2; report(progress) }); err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
	}
	for _, v := range all { // the later volumes and the verification may have taken hours
		if now, err := c.getSummary(ctx, m, v.index); err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		} else if !bytes.Equal(now.Changes, v.Changes) {
			return fmt.Errorf("another program has changed volume %s during the copy", v.Name)
		}
	}
	return nil
}

func (c *Copier) getSummary(ctx context.Context, m record.Move, index int) (s summary, err error) {
	err = c.get(ctx, m, index, "summary", func(r io.Reader) error { return json.NewDecoder(r).Decode(&s) })
	return s, err
}

// prepare finds the place of a volume, and removes the unfinished copy that a power cut has left there.
func (c *Copier) prepare(ctx context.Context, m record.Move, index int) (v incoming, err error) {
	v = incoming{Volume: m.Volumes[index], index: index}
	if v.summary, err = c.getSummary(ctx, m, index); err != nil {
		return v, err
	}
	if err := c.locate(ctx, &v); err != nil {
		return v, err
	}
	return v, errors.Join(c.checkUnused(ctx, v), makeParents(filepath.Dir(v.path), v.Parents), os.RemoveAll(v.staging()))
}

// locate sets the path of a volume. It defines one that has none yet.
func (c *Copier) locate(ctx context.Context, v *incoming) (err error) {
	if v.path, _, err = c.inspect(ctx, v.Volume); errors.Is(err, fs.ErrNotExist) {
		if err = c.define(ctx, *v); err == nil {
			v.path, _, err = c.inspect(ctx, v.Volume)
		}
	}
	return err
}

// makeParents creates the missing folders as they are on the source, because they may be in the home of a user.
func makeParents(dir string, like []parent) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(like) == 0 || like[0].Name != filepath.Base(dir) { // an earlier version, or a link on one machine
		return os.MkdirAll(dir, 0o755)
	}
	if err := cmp.Or(makeParents(filepath.Dir(dir), like[1:]), os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	f, err := os.OpenFile(dir, unix.O_DIRECTORY|unix.O_NOFOLLOW, 0) // that user may have replaced it
	if err != nil {
		return err
	}
	return errors.Join(f.Chown(int(like[0].UID), int(like[0].GID)), unix.Fchmod(int(f.Fd()), like[0].Mode), f.Close())
}

func (c *Copier) define(ctx context.Context, v incoming) error {
	if c.containers != nil {
		return c.containers.DefineVolume(ctx, v.Volume, v.Settings)
	}
	return nil
}

// checkUnused accepts an empty place, or a copy that the cluster has given up. Other files may be in use.
func (c *Copier) checkUnused(ctx context.Context, v incoming) error {
	if entries, err := os.ReadDir(v.path); errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	records, err := c.reg.Volumes(ctx)
	if err == nil && !slices.ContainsFunc(records, func(r record.Volume) bool { return r.Name == v.Name && r.Machine == c.machine && r.Forgotten }) {
		return fmt.Errorf("the target has other data in %s: move it away first", v.path)
	}
	return err
}

// checkDisk adds the volume to the demand on its device, and checks that the device can meet it.
func (v incoming) checkDisk(needed map[uint64]demand) error {
	if pool.IsMountPoint(v.path) {
		return fmt.Errorf("%s is a mount point on the target: make it a link to a folder on that disk", v.path)
	}
	var parent unix.Stat_t
	var disk unix.Statfs_t
	dir := filepath.Dir(v.path)
	if err := errors.Join(unix.Stat(dir, &parent), unix.Statfs(dir, &disk)); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	d := needed[parent.Dev]
	needed[parent.Dev] = demand{d.bytes + v.Space(int(disk.Bsize)), d.inodes + v.Inodes}
	return needed[parent.Dev].check(dir, &disk)
}

// receive does steps 2 and 3.
func (c *Copier) receive(ctx context.Context, m record.Move, v incoming, report func(int64)) error {
	defer os.RemoveAll(v.staging())
	var tree string
	err := c.get(ctx, m, v.index, "files", func(stream io.Reader) (err error) {
		tree, err = v.fetch(stream, func(r io.Reader, tree string) error { return filetree.Receive(ctx, r, tree, report) })
		return err
	})
	if err != nil {
		return err
	}
	if err := errors.Join(ctx.Err(), c.checkUnused(ctx, v)); err != nil {
		return err
	}
	if err := c.reg.RecordSpareCopy(ctx, v.Name, c.machine); err != nil {
		return err
	}
	if _, err := install(tree, v.path); err != nil {
		return err
	}
	return c.define(ctx, v)
}
