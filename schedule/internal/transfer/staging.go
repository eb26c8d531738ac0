//go:build linux

package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/atomicfile"
)

// This file puts files in the place of a volume, for a move, an import and a restore. The files first go into a staging
// folder on the same disk, while a guard keeps the reserve of that disk. Then install renames them.

// Filler puts a subvolume's layout into an empty folder.
type Filler func(ctx context.Context, dir string) error

// A copy leaves these bytes and inodes free, because the store may be on the same disk.
const reserve, reserveInodes = 128 << 20, 1000

// demand is what volumes take on one file system.
type demand struct{ bytes, inodes int64 }

// check fails unless the file system of dir can meet the demand and keep the reserve.
func (d demand) check(dir string, disk *unix.Statfs_t) error {
	if free, need := disk.Bavail*uint64(disk.Bsize), uint64(d.bytes+reserve); free < need {
		return fmt.Errorf("the target needs %d MiB in %s, and has %d MiB free", need>>20, dir, free>>20)
	}
	if need := uint64(d.inodes + reserveInodes); disk.Files > 0 && disk.Ffree < need { // btrfs reports no inodes
		return fmt.Errorf("the target needs %d inodes in %s, and has %d free", need, dir, disk.Ffree)
	}
	return nil
}

// reserveGuard ends a stream when the disk of dir is down to its reserve. An estimate can be too low, and
// other programs write, too.
type reserveGuard struct {
	io.Reader
	dir       string
	unchecked int // bytes since the last check
}

func (g *reserveGuard) Read(p []byte) (int, error) {
	if g.unchecked >= 16<<10 { // a few hundred empty files
		g.unchecked = 0
		var disk unix.Statfs_t
		if err := unix.Statfs(g.dir, &disk); err != nil {
			return 0, fmt.Errorf("%s: %w", g.dir, err)
		}
		if err := (demand{}).check(g.dir, &disk); err != nil {
			return 0, fmt.Errorf("the disk is down to its reserve: %w", err)
		}
	}
	n, err := g.Reader.Read(p)
	g.unchecked += n
	return n, err
}

// guardDisk ends a Filler when the disk is down to its reserve, and flushes the result.
func guardDisk(ctx context.Context, dir string, report func(bytes int64), fill Filler) error {
	folder, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer folder.Close()
	var before, disk unix.Statfs_t
	if err := cmp.Or(unix.Statfs(dir, &before), demand{}.check(dir, &before)); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ended := make(chan error)
	go func() { ended <- fill(ctx, dir) }()
	for tick := time.Tick(100 * time.Millisecond); ; {
		select {
		case err := <-ended:
			return cmp.Or(context.Cause(ctx), err, os.NewSyscallError("syncfs", unix.Syncfs(int(folder.Fd()))))
		case <-tick:
			if err := cmp.Or(unix.Statfs(dir, &disk), demand{}.check(dir, &disk)); err != nil {
				cancel(fmt.Errorf("the disk is down to its reserve: %w", err))
			}
			used := before.Bfree - min(before.Bfree, disk.Bfree)
			report(int64(used * uint64(disk.Bsize)))
		}
	}
}

// install renames a tree. Files that have the name so far become PATH.kept-1, PATH.kept-2 and so on.
// It returns that name, or "".
func install(tree, path string) (kept string, err error) {
	if kept, err = setAside(path); err != nil {
		return "", err
	}
	return kept, errors.Join(os.Rename(tree, path), atomicfile.SyncDir(filepath.Dir(path)))
}

// setAside frees a path for install.
func setAside(path string) (kept string, _ error) {
	if isEmptyFile(path) {
		return "", os.Remove(path)
	}
	_ = unix.Rmdir(path) // succeeds only if it is empty
	exists := func(name string) bool { _, err := os.Lstat(name); return err == nil }
	for n := 1; exists(path); n++ {
		if kept = fmt.Sprint(path, ".kept-", n); !exists(kept) {
			if err := os.Rename(path, kept); err != nil {
				return "", err
			}
		}
	}
	return kept, nil
}

// isEmptyFile is true for the file that the mount of a single file leaves behind.
func isEmptyFile(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

const lostAndFound = "lost+found"

// installInside is install for a mount point, which cannot be renamed.
func installInside(tree, place string) error {
	kept := filepath.Join(place, ".kept-1")
	for n := 2; exists(kept); n++ {
		kept = filepath.Join(place, fmt.Sprint(".kept-", n))
	}
	if err := os.Mkdir(kept, 0o700); err != nil {
		return err
	}
	defer atomicfile.RemoveEmpty(kept)
	var root unix.Stat_t
	if err := unix.Stat(tree, &root); err != nil {
		return &fs.PathError{Op: "stat", Path: tree, Err: err}
	}
	if err := moveEntries(place, kept); err != nil {
		return err
	}
	if err := moveEntries(tree, place); err != nil {
		return err
	}
	return errors.Join(os.Chown(place, int(root.Uid), int(root.Gid)), unix.Chmod(place, root.Mode&^unix.S_IFMT), atomicfile.SyncDir(place))
}

// moveEntries leaves out what belongs to the disk or to a restore.
func moveEntries(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name := e.Name()
		if name == lostAndFound || strings.HasPrefix(name, ".kept-") || strings.HasSuffix(name, stagingSuffix) {
			continue
		}
		if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

func exists(path string) bool { _, err := os.Lstat(path); return err == nil }
