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

	"github.com/strakeproject/strake/internal/host/atomicfile"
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

// checkReserve fails if the disk of dir is down to its reserve. An estimate can be too low, and other programs write, too.
func checkReserve(dir string) (disk unix.Statfs_t, _ error) {
	if err := unix.Statfs(dir, &disk); err != nil {
		return disk, fmt.Errorf("%s: %w", dir, err)
	}
	if err := (demand{}).check(dir, &disk); err != nil {
		return disk, fmt.Errorf("the disk is down to its reserve: %w", err)
	}
	return disk, nil
}

// staging returns the folder for the unfinished files of a move or an import.
func (v incoming) staging() string {
	return filepath.Join(filepath.Dir(v.path), "."+filepath.Base(v.path)+".strake-incoming")
}

// fetch lets a function turn a stream into a tree in the staging folder, and returns its path. The caller removes that folder.
func (v incoming) fetch(stream io.Reader, unpack func(r io.Reader, tree string) error) (tree string, _ error) {
	if err := os.Mkdir(v.staging(), 0o700); err != nil {
		return "", err
	}
	tree = filepath.Join(v.staging(), dataName)
	return tree, unpack(&reserveGuard{Reader: stream, dir: filepath.Dir(v.path)}, tree)
}

// reserveGuard ends a stream when checkReserve fails.
type reserveGuard struct {
	io.Reader
	dir       string
	unchecked int // bytes since the last check
}

func (g *reserveGuard) Read(p []byte) (int, error) {
	if g.unchecked >= 16<<10 { // a few hundred empty files
		g.unchecked = 0
		if _, err := checkReserve(g.dir); err != nil {
			return 0, err
		}
	}
	n, err := g.Reader.Read(p)
	g.unchecked += n
	return n, err
}

// guardDisk is reserveGuard for a program that writes by itself. It ends the Filler, or flushes the result.
func guardDisk(ctx context.Context, dir string, report func(bytes int64), fill Filler) error {
	folder, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer folder.Close()
	var before unix.Statfs_t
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
			disk, err := checkReserve(dir)
			if err != nil {
				cancel(err)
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
	if !exists(path) {
		return "", nil
	}
	kept = unusedName(path + ".kept-")
	if err := os.Rename(path, kept); err != nil {
		return "", err
	}
	return kept, nil
}

// unusedName returns a prefix with the first number that gives no existing path.
func unusedName(prefix string) string {
	for n := 1; ; n++ {
		if name := fmt.Sprint(prefix, n); !exists(name) {
			return name
		}
	}
}

// isEmptyFile is true for the file that the mount of a single file leaves behind.
func isEmptyFile(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

const lostAndFound = "lost+found"

// installInside is install for a mount point, which cannot be renamed.
func installInside(tree, place string) error {
	kept := unusedName(filepath.Join(place, ".kept-"))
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
