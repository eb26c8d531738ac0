//go:build linux

package pool

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

// TouchChanged gives a new ctime to each regular file of a writable clone that has changed after the version since.
// That version is the result of Version for an earlier snapshot of the same data in this pool.
//
// A backup program skips a file whose size and times are unchanged. But a snapshot can have the new time of a file
// without its last write, and a write through mmap may set no time. The transaction numbers of btrfs have no such gap:
//
//  1. A snapshot has all of one transaction and nothing of the next. Its version is at most that transaction.
//  2. The transaction that adds data to a file writes its number into the extent and into the inode.
//  3. A reflink keeps the number of its extent, and a hole has no extent. But both update the inode.
//  4. A file with chattr +C is no exception: btrfs never overwrites a block that a snapshot shares.
func (p *Pool) TouchChanged(ctx context.Context, name string, since uint64) error {
	dir, err := os.OpenFile(p.Path(name), directoryFlags, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	changed, err := changedInodes(ctx, dir, since)
	if err != nil {
		return fmt.Errorf("find the changed files of %s: %w", dir.Name(), err)
	}
	return touchInodes(ctx, dir, changed)
}

const directoryFlags = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_NOATIME | unix.O_CLOEXEC

// These numbers are from linux/btrfs.h and linux/btrfs_tree.h.
const (
	treeSearch = 0xc0709411 // BTRFS_IOC_TREE_SEARCH_V2

	inodeItem     = 1   // BTRFS_INODE_ITEM_KEY
	inodeTransID  = 8   // the offset of transid in btrfs_inode_item
	extentItem    = 108 // BTRFS_EXTENT_DATA_KEY
	extentTransID = 0   // the offset of generation in btrfs_file_extent_item

	itemHeaderSize = 32 // btrfs_ioctl_search_header
)

// search is btrfs_ioctl_search_args_v2. The kernel sorts items by inode, type and offset, and returns all between
// the two keys. It skips the blocks of the tree that are older than minTransID.
type search struct {
	tree                   uint64 // 0 is the subvolume of the file descriptor
	minInode, maxInode     uint64
	minOffset, maxOffset   uint64
	minTransID, maxTransID uint64
	minType, maxType       uint32
	count                  uint32 // the limit of items before the call, and their number after it
	_                      [9]uint32
	size                   uint64
	items                  [256 << 10]byte // an item has less than 64 KiB
}

// changedInodes returns the inodes of a subvolume that a transaction after since has changed.
func changedInodes(ctx context.Context, subvolume *os.File, since uint64) (map[uint64]bool, error) {
	s := &search{
		maxInode:   math.MaxUint64,
		maxType:    math.MaxUint8,
		maxOffset:  math.MaxUint64,
		minTransID: since + 1,
		maxTransID: math.MaxUint64,
	}
	s.size = uint64(len(s.items))
	changed := map[uint64]bool{}
	for ctx.Err() == nil {
		s.count = math.MaxUint32
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, subvolume.Fd(), treeSearch, uintptr(unsafe.Pointer(s)))
		if errno != 0 {
			return nil, errno
		}
		if s.count == 0 {
			return changed, nil
		}
		rest := s.items[:]
		for range s.count {
			inode := binary.NativeEndian.Uint64(rest[8:])
			offset := binary.NativeEndian.Uint64(rest[16:])
			kind := binary.NativeEndian.Uint32(rest[24:])
			size := binary.NativeEndian.Uint32(rest[28:])
			if transIDOf(kind, rest[itemHeaderSize:][:size]) > since { // a new block also has old items
				changed[inode] = true
			}
			rest = rest[itemHeaderSize+size:]
			s.continueAfter(inode, kind, offset)
		}
	}
	return nil, ctx.Err()
}

// continueAfter lets the next call begin behind an item. No item has the highest type.
func (s *search) continueAfter(inode uint64, kind uint32, offset uint64) {
	s.minInode = inode
	s.minType = kind
	s.minOffset = offset + 1
	if s.minOffset == 0 {
		s.minType++
	}
}

// transIDOf returns the transaction that wrote an inode or an extent, and 0 for other items.
func transIDOf(kind uint32, item []byte) uint64 {
	switch kind {
	case inodeItem:
		return binary.LittleEndian.Uint64(item[inodeTransID:])
	case extentItem:
		return binary.LittleEndian.Uint64(item[extentTransID:])
	}
	return 0
}

// touchInodes touches the regular files below dir that are in the set. It opens each folder from its parent, so
// the length of a path has no limit.
func touchInodes(ctx context.Context, dir *os.File, inodes map[uint64]bool) error {
	if len(inodes) == 0 {
		return nil
	}
	names, err := dir.Readdirnames(0)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := touchEntry(ctx, dir, name, inodes); err != nil {
			return err
		}
	}
	return nil
}

func touchEntry(ctx context.Context, dir *os.File, name string, inodes map[uint64]bool) error {
	path := filepath.Join(dir.Name(), name)
	var s unix.Stat_t
	if err := unix.Fstatat(int(dir.Fd()), name, &s, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("stat %s: %w", path, err)
	}
	switch kind := s.Mode & unix.S_IFMT; {
	case kind == unix.S_IFDIR:
		fd, err := unix.Openat(int(dir.Fd()), name, directoryFlags, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", path, err)
		}
		child := os.NewFile(uintptr(fd), path)
		defer child.Close()
		return touchInodes(ctx, child, inodes)
	case kind == unix.S_IFREG && inodes[s.Ino]:
		if err := touch(int(dir.Fd()), name, s.Atim); err != nil {
			return fmt.Errorf("touch %s: %w", path, err)
		}
	}
	return nil
}

// touch changes only the ctime of a file. It sets the atime to the value that it has.
func touch(dir int, name string, atime unix.Timespec) error {
	times := []unix.Timespec{atime, {Nsec: unix.UTIME_OMIT}}
	err := unix.UtimesNanoAt(dir, name, times, unix.AT_SYMLINK_NOFOLLOW)
	if !errors.Is(err, unix.EPERM) {
		return err
	}
	// A file with chattr +a or +i refuses times. It accepts the flags that it has, which also sets the ctime.
	fd, err := unix.Openat(dir, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS)
	if err != nil {
		return err
	}
	return unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(flags))
}
