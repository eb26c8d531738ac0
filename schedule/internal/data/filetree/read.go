//go:build linux

package filetree

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// reader reads all files of a tree. The zero value only sums them.
//
// A second goroutine walks ahead, opens the files, and lets the kernel fetch them. The files of a new snapshot
// are in no cache, and each of them would otherwise wait for the disk.
type reader struct {
	emit       func(record) error // may be nil
	counts     func(*file) bool   // can change or skip each file; may be nil
	skipsCache bool               // a verification should read the disk
	skipsSum   bool
}

const (
	filesAhead = 128
	// pieceSize is the size of a read. The kernel fetches the first piece of each file ahead.
	pieceSize = 64 * blockSize
)

// reading is the result of a reader.
type reading struct {
	// sum omits what depends on the file system: fractions of seconds, and whether zeros are a hole.
	sum []byte
	// times is as from ChangeTimes, with each file as it was before its turn. If a later look gives the same, the
	// records show the tree at one moment.
	times []byte
}

// entry is a file that waits for its turn.
type entry struct {
	*file
	data         *os.File // nil if the file has no content of its own
	mayHaveHoles bool
}

func (r reader) read(ctx context.Context, root string) (_ reading, err error) {
	if r.emit == nil {
		r.emit = func(record) error { return nil }
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sum, times := sha256.New(), sha256.New()
	entries := make(chan entry, filesAhead)
	var walkErr error
	go func() {
		defer close(entries)
		walkErr = walk(ctx, root, func(name, sameAs string, st *unix.Stat_t) error {
			addTimes(times, name, st)
			f := &file{Name: name, SameAs: sameAs, Mode: st.Mode, UID: st.Uid, GID: st.Gid, Accessed: st.Atim, Modified: st.Mtim}
			if r.counts != nil && !r.counts(f) {
				return nil
			}
			e, err := r.open(filepath.Join(root, name), f, st)
			if err == nil {
				entries <- e
			}
			return err
		})
	}()

	buffer := make([]byte, pieceSize)
	for e := range entries {
		if err == nil {
			err = r.readEntry(ctx, e, buffer, sum)
		}
		if err != nil {
			cancel() // the loop goes on to close the files
		}
		if e.data != nil {
			_ = e.data.Close() // it was only read
		}
	}
	return reading{sum: sum.Sum(nil), times: times.Sum(nil)}, cmp.Or(err, walkErr)
}

// open completes the description of a file, and asks the kernel for its first piece.
func (r reader) open(path string, f *file, st *unix.Stat_t) (e entry, err error) {
	e.file = f
	if f.Attributes, err = attributes(path); err != nil {
		return e, &fs.PathError{Op: "getxattr", Path: path, Err: err}
	}
	switch {
	case f.is(unix.S_IFREG):
		f.Size = st.Size
	case f.is(unix.S_IFLNK):
		f.Target, err = os.Readlink(path)
	case f.is(unix.S_IFBLK), f.is(unix.S_IFCHR):
		f.Device = st.Rdev
	}
	if f.Size == 0 || f.SameAs != "" {
		return e, err
	}
	e.mayHaveHoles = st.Blocks*512 < st.Size
	if e.data, err = openFile(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK); err != nil {
		return e, err
	}
	if r.skipsCache {
		_ = unix.Fadvise(int(e.data.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
	_ = unix.Fadvise(int(e.data.Fd()), 0, min(f.Size, pieceSize), unix.FADV_WILLNEED)
	return e, nil
}

var zeroBlock [blockSize]byte

// readEntry emits a file with its content, and adds both to the sum.
func (r reader) readEntry(ctx context.Context, e entry, buffer []byte, sum hash.Hash) error {
	if !r.skipsSum {
		portable := maps.Clone(e.Attributes)
		delete(portable, selinuxLabel)
		fmt.Fprintf(sum, "%q %q %q %q %d %d %d %d %d %d\n", e.Name, e.SameAs, e.Target, portable, e.Mode, e.UID, e.GID, e.Size, e.Device, e.Modified.Sec)
	}
	if err := r.emit(record{File: e.file}); err != nil || e.data == nil {
		return err
	}
	return e.readData(buffer, func(piece record) error {
		for at := 0; at < len(piece.Data) && !r.skipsSum; at += blockSize {
			if block := piece.Data[at:min(at+blockSize, len(piece.Data))]; !bytes.HasPrefix(zeroBlock[:], block) {
				fmt.Fprintln(sum, piece.Offset+int64(at))
				sum.Write(block)
			}
		}
		return errors.Join(ctx.Err(), r.emit(piece))
	})
}

// readData emits the blocks of a file that are not in a hole, up to its known size.
func (e entry) readData(buffer []byte, emit func(record) error) (err error) {
	for at, end := int64(0), e.Size; at < e.Size; {
		if e.mayHaveHoles {
			if at, err = e.data.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
				return nil
			}
			hole, errHole := e.data.Seek(at, unix.SEEK_HOLE)
			if err := errors.Join(err, errHole); err != nil {
				return err
			}
			at &^= blockSize - 1
			end = min((hole+blockSize-1)&^(blockSize-1), e.Size)
		}
		for at < end {
			piece := buffer[:min(int64(len(buffer)), end-at)]
			n, err := e.data.ReadAt(piece, at)
			if err == nil || errors.Is(err, io.EOF) {
				err = emit(record{Offset: at, Data: piece[:n]})
			}
			if err != nil {
				return err
			}
			at += int64(len(piece))
		}
	}
	return nil
}
