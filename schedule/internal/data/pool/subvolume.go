//go:build linux

package pool

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
)

const (
	// unfinishedSuffix ends the name of a file that stands beside a snapshot until all of it is on the disk.
	unfinishedSuffix = ".unfinished"
	// silenceLimit is the time in which a receiver must take the end of a stream.
	silenceLimit = time.Minute
	// streamLimit is the time for one snapshot. The caller ends a stream that stands still.
	streamLimit = 7 * 24 * time.Hour
)

// ErrNested means that a snapshot would be incomplete. The subvolume itself works.
var ErrNested = errors.New("a program has made a subvolume inside the data, and snapshots would omit its files")

// List returns the names of all whole subvolumes. A missing pool has none.
func (p *Pool) List(ctx context.Context) (names []string, _ error) {
	if err := p.Mount(ctx, false); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	err := fs.WalkDir(os.DirFS(p.Dir), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // it was just deleted
			return nil
		case err != nil || !d.IsDir() || !strings.Contains(name, "/"):
			return err
		case !exists(p.Path(name) + unfinishedSuffix):
			names = append(names, name)
		}
		return fs.SkipDir
	})
	return names, err
}

// Create makes an empty subvolume, and the pool if it is missing.
func (p *Pool) Create(ctx context.Context, name string) error {
	if err := p.makeFolder(ctx, name); err != nil {
		return err
	}
	return run(ctx, "btrfs", "subvolume", "create", p.Path(name))
}

func (p *Pool) makeFolder(ctx context.Context, name string) error {
	if err := p.Mount(ctx, true); err != nil {
		return err
	}
	if exists(p.Path(name)) { // btrfs would put a snapshot inside it
		return fmt.Errorf("%s: %w", p.Path(name), fs.ErrExist)
	}
	return os.MkdirAll(filepath.Dir(p.Path(name)), 0o700)
}

// Clone makes a snapshot, which is on the disk at once. Only a read-only one can be sent.
func (p *Pool) Clone(ctx context.Context, from, to string, readOnly bool) error {
	if err := p.makeFolder(ctx, to); err != nil {
		return err
	}
	if readOnly {
		return run(ctx, "btrfs", "subvolume", "snapshot", "-r", p.Path(from), p.Path(to))
	}
	return run(ctx, "btrfs", "subvolume", "snapshot", p.Path(from), p.Path(to))
}

// Rename renames a subvolume inside its folder.
func (p *Pool) Rename(from, to string) error {
	if err := os.Rename(p.Path(from), p.Path(to)); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(p.Path(to)))
}

// Delete deletes a subvolume if it exists, and its folder with the last one.
func (p *Pool) Delete(ctx context.Context, name string) error {
	if !exists(p.Path(name)) {
		return nil
	}
	defer atomicfile.RemoveEmpty(filepath.Dir(p.Path(name)))
	return run(ctx, "btrfs", "subvolume", "delete", p.Path(name))
}

// The requests BTRFS_IOC_GET_SUBVOL_INFO and BTRFS_IOC_GET_SUBVOL_ROOTREF, with the offsets of their results
// ctransid and num_items. The program btrfs prints no ctransid.
const (
	getInfo, infoVersion       = 0x81f8943c, 344
	getChildren, childrenCount = 0xd000943d, 4088
)

func ask(dir *os.File, request uintptr, data *[4096]byte) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), request, uintptr(unsafe.Pointer(data)))
	if errno == 0 || errno == unix.EOVERFLOW && request == getChildren { // the first children are enough
		return nil
	}
	return errno
}

// Version writes the pool to the disk, and returns a number that grows with each change of a subvolume. A local
// snapshot has the number of its origin. It fails if the pool takes no writes.
func (p *Pool) Version(name string) (uint64, error) {
	dir, err := os.Open(p.Path(name))
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	var info, children [4096]byte
	var system unix.Statfs_t
	switch err := errors.Join(unix.Syncfs(int(dir.Fd())), unix.Fstatfs(int(dir.Fd()), &system), ask(dir, getInfo, &info), ask(dir, getChildren, &children)); {
	case system.Flags&unix.ST_RDONLY != 0:
		return 0, fmt.Errorf("the pool %s: %w", p.Dir, unix.EROFS)
	case err != nil:
		return 0, fmt.Errorf("%s: %w", dir.Name(), err)
	case children[childrenCount] > 0:
		return 0, fmt.Errorf("%w; see: btrfs subvolume list -o %s", ErrNested, dir.Name())
	}
	return binary.NativeEndian.Uint64(info[infoVersion:]), nil
}

// Receive returns nil when the snapshot of Send is whole and on the disk. Otherwise nothing of it stays.
func (p *Pool) Receive(ctx context.Context, r io.Reader, name string, report func(bytes int64)) error {
	if err := p.discard(ctx, name); err != nil {
		return err
	}
	if err := p.makeFolder(ctx, name); err != nil {
		return err
	}
	dir, mark := filepath.Dir(p.Path(name)), p.Path(name)+unfinishedSuffix
	defer atomicfile.RemoveEmpty(dir)
	err := p.Guard(ctx, report, func(ctx context.Context) error {
		if err := os.WriteFile(mark, nil, 0o600); err != nil { // btrfs commits it no later than the subvolume
			return err
		}
		return command.Stream{In: r, Grace: 5 * time.Second}.Run(ctx, streamLimit, "btrfs", "--quiet", "receive", "--chroot", dir)
	})
	if err == nil {
		_, err = p.Version(name)
	}
	if err != nil {
		return errors.Join(err, p.discard(context.WithoutCancel(ctx), name))
	}
	return errors.Join(os.Remove(mark), atomicfile.SyncDir(dir))
}

// discard deletes a snapshot if it is unfinished.
func (p *Pool) discard(ctx context.Context, name string) error {
	if !exists(p.Path(name) + unfinishedSuffix) {
		return nil
	}
	if err := p.Delete(ctx, name); err != nil {
		return err
	}
	defer atomicfile.RemoveEmpty(filepath.Dir(p.Path(name)))
	return os.Remove(p.Path(name) + unfinishedSuffix)
}

func (p *Pool) removeUnfinished(ctx context.Context) error {
	marks, err := fs.Glob(os.DirFS(p.Dir), "*/*"+unfinishedSuffix)
	for _, mark := range marks {
		err = errors.Join(err, p.discard(ctx, strings.TrimSuffix(mark, unfinishedSuffix)))
	}
	return err
}
