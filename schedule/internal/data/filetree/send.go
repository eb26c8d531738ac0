//go:build linux

// Package filetree copies a directory or a file through a stream, and verifies the copy. It keeps numeric
// owners, modes, times, symbolic and hard links, special files, extended attributes (with them ACLs and
// capabilities) and holes.
//
// The stream is a sequence of gob records. Package archive/tar cannot write holes, and the program tar
// differs between machines.
package filetree

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"
)

// record is a file, a piece of the last file, or the end of the stream with Sum or Error.
type record struct {
	File   *file
	Offset int64
	Data   []byte
	Sum    []byte
	Error  string
}

type file struct {
	Name               string // "." for the root; a directory comes before its content
	Mode, UID, GID     uint32
	Size               int64 // of a regular file
	Device             uint64
	Accessed, Modified unix.Timespec
	Target             string // of a symbolic link
	SameAs             string // an earlier Name, for a hard link
	Attributes         map[string][]byte
}

func (f *file) is(kind uint32) bool { return f.Mode&unix.S_IFMT == kind }

// weight returns the share of a record in Usage.Size.
func (r record) weight() int64 {
	if r.File != nil {
		return fileWeight
	}
	return int64(len(r.Data))
}

const (
	blockSize  = 4096
	fileWeight = 256
	// selinuxLabel follows the policy of each machine, so a copy may have another one.
	selinuxLabel = "security.selinux"
)

// Usage estimates what a copy takes. Other versions read its JSON, and the first ones wrote only Size.
type Usage struct {
	// Size is the amount of work, in bytes.
	Size   int64 `json:"size"`
	Inodes int64 `json:"inodes,omitempty"`
	// Rounded has the bytes on disk for each usual size of a block.
	Rounded map[int]int64 `json:"rounded,omitempty"`
}

// Space returns the bytes on a file system that reports this size of a block. ZFS and NFS report much more
// than a small file takes.
func (u Usage) Space(block int) int64 {
	return cmp.Or(u.Rounded[block], u.Rounded[blockSize], u.Size)
}

// Measure returns the Usage of a tree.
func Measure(ctx context.Context, root string) (Usage, error) {
	u := Usage{Rounded: map[int]int64{}}
	err := walk(ctx, root, func(_, sameAs string, st *unix.Stat_t) error {
		var stored int64
		u.Size += fileWeight
		if sameAs == "" {
			u.Inodes++
		}
		if kind := st.Mode & unix.S_IFMT; kind == unix.S_IFDIR {
			stored = 1 // fileWeight covers its entries
		} else if kind == unix.S_IFREG && sameAs == "" {
			stored = min(st.Size, st.Blocks*512)
			u.Size += stored
		}
		for block := int64(1 << 10); block <= 64<<10; block *= 2 {
			u.Rounded[int(block)] += fileWeight + (stored+block-1)/block*block
		}
		return nil
	})
	return u, err
}

// Send writes a tree for Receive. It fails if the tree changes meanwhile. Receive gets the error, too.
func Send(ctx context.Context, w io.Writer, root string) error {
	out := gob.NewEncoder(w)
	var after []byte
	got, err := reader{emit: func(r record) error { return out.Encode(r) }}.read(ctx, root)
	if err == nil {
		after, err = ChangeTimes(ctx, root)
	}
	if err == nil && !bytes.Equal(got.times, after) {
		err = fmt.Errorf("another program has changed %s during the copy", root)
	}
	if err != nil {
		return errors.Join(err, out.Encode(record{Error: err.Error()}))
	}
	return out.Encode(record{Sum: got.sum})
}

// ChangeTimes returns a hash that differs after a write to the tree.
func ChangeTimes(ctx context.Context, root string) ([]byte, error) {
	sum := sha256.New()
	err := walk(ctx, root, func(name, _ string, st *unix.Stat_t) error {
		addTimes(sum, name, st)
		return nil
	})
	return sum.Sum(nil), err
}

// addTimes adds a file to the hash of ChangeTimes. Backups store that hash, so the text must stay.
func addTimes(sum hash.Hash, name string, st *unix.Stat_t) {
	fmt.Fprintf(sum, "%s %d {%d %d}\n", name, st.Size, st.Ctim.Sec, st.Ctim.Nsec)
}

// Sum returns a hash of all that both btrfs and restic keep of the files below a folder. It omits sockets, and the
// times of folders.
func Sum(ctx context.Context, root string) ([]byte, error) {
	counts := func(f *file) bool {
		if f.is(unix.S_IFDIR) {
			f.Modified.Sec = 0
		}
		return f.Name != "." && !f.is(unix.S_IFSOCK)
	}
	got, err := reader{counts: counts, skipsCache: true}.read(ctx, root)
	return got.sum, err
}

// walk visits all files in lexical order. It follows no links.
func walk(ctx context.Context, root string, visit func(name, sameAs string, st *unix.Stat_t) error) error {
	linked := map[[2]uint64]string{} // first name by device and inode
	return filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if err := unix.Lstat(path, &st); err != nil {
			return &fs.PathError{Op: "lstat", Path: path, Err: err}
		}
		name, _ := filepath.Rel(root, path) // the path begins with root
		inode := [2]uint64{st.Dev, st.Ino}
		sameAs := linked[inode]
		if sameAs == "" && st.Nlink > 1 && !d.IsDir() {
			linked[inode] = name
		}
		return visit(name, sameAs, &st)
	})
}

// openFile saves the system calls with which os.OpenFile offers each file to the poller.
func openFile(path string, flags int) (*os.File, error) {
	for {
		fd, err := unix.Open(path, flags|unix.O_CLOEXEC|unix.O_LARGEFILE, 0o600)
		if err == nil {
			return os.NewFile(uintptr(fd), path), nil
		}
		if !errors.Is(err, unix.EINTR) {
			return nil, &fs.PathError{Op: "open", Path: path, Err: err}
		}
	}
}

// boundAttribute matches the attributes that belong to one place, and so are neither copied nor compared:
// XFS's second view of ACLs, the kernel's signature of an inode, and the marks that tell copies apart.
var boundAttribute = regexp.MustCompile(`^(trusted\.SGI_|security\.evm$|(trusted|user)\.strake\.)`)

func attributes(path string) (map[string][]byte, error) {
	if n, err := unix.Llistxattr(path, nil); err == nil && n == 0 || errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	all, buffer := map[string][]byte{}, make([]byte, 64<<10) // the kernel's limit for a list, and for a value
	n, err := unix.Llistxattr(path, buffer)
	if err != nil {
		return nil, err
	}
	for _, name := range strings.FieldsFunc(string(buffer[:n]), func(r rune) bool { return r == 0 }) {
		if boundAttribute.MatchString(name) {
			continue
		}
		if n, err = unix.Lgetxattr(path, name, buffer); err != nil {
			return nil, err
		}
		all[name] = bytes.Clone(buffer[:n])
	}
	return all, nil
}
