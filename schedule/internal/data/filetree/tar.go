//go:build linux

package filetree

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// This file has the form of a tree that users keep. The root of a folder is "./", and a single file has its own name.

// ErrChanged means that a tree has changed while it was read.
var ErrChanged = errors.New("the files have changed while they were read")

// attributePrefix begins the records in which GNU tar keeps extended attributes.
const attributePrefix = "SCHILY.xattr."

// kinds has the type in a tar file for each type of file. A socket has none, and no content.
var kinds = map[uint32]byte{
	unix.S_IFREG: tar.TypeReg, unix.S_IFDIR: tar.TypeDir, unix.S_IFLNK: tar.TypeSymlink,
	unix.S_IFCHR: tar.TypeChar, unix.S_IFBLK: tar.TypeBlock, unix.S_IFIFO: tar.TypeFifo,
}

// WriteTar writes a tree as it was at one moment, or fails with ErrChanged. If the tree is in use, it reads it
// twice, because a write through mmap may change no time. After an error, the output is no valid tar file.
func WriteTar(ctx context.Context, w io.Writer, root string, isInUse bool) error {
	return writeTar(w, root, filepath.Base(root), func(emit func(record) error) error {
		first, err := reader{emit: emit, skipsSum: !isInUse}.read(ctx, root)
		again := first
		switch {
		case err != nil:
		case isInUse:
			again, err = reader{}.read(ctx, root)
		default:
			again.times, err = ChangeTimes(ctx, root)
		}
		if err == nil && !(bytes.Equal(first.times, again.times) && bytes.Equal(first.sum, again.sum)) {
			return ErrChanged
		}
		return err
	})
}

// WriteSnapshot is like WriteTar for a tree that cannot change. The name is for a root that is a single file.
func WriteSnapshot(ctx context.Context, w io.Writer, root, name string) error {
	return writeTar(w, root, name, func(emit func(record) error) error {
		_, err := reader{emit: emit, skipsSum: true}.read(ctx, root)
		return err
	})
}

func writeTar(w io.Writer, root, name string, read func(emit func(record) error) error) error {
	if _, err := os.Lstat(root); err != nil {
		return err
	}
	out := tarWriter{Writer: tar.NewWriter(w), base: name}
	err := read(out.add)
	if err == nil {
		return errors.Join(out.fill(out.size), out.Close())
	}
	if out.Flush() == nil { // tar accepts a file that ends between two entries
		_ = out.WriteHeader(&tar.Header{Name: "./THE-EXPORT-HAS-FAILED", Size: 1 << 20, Mode: 0o600})
	}
	return changedIfGone(root, err)
}

// changedIfGone returns ErrChanged for a file that has vanished from a tree.
func changedIfGone(root string, err error) error {
	if _, rootErr := os.Lstat(root); rootErr == nil && errors.Is(err, os.ErrNotExist) {
		return ErrChanged
	}
	return err
}

type tarWriter struct {
	*tar.Writer
	base          string
	written, size int64 // of the last file
}

func (w *tarWriter) add(r record) error {
	if r.File == nil {
		if err := w.fill(r.Offset); err != nil {
			return err
		}
		n, err := w.Write(r.Data)
		w.written += int64(n)
		return err
	}
	f := r.File
	if err := w.fill(w.size); err != nil || f.is(unix.S_IFSOCK) {
		return err
	}
	h := &tar.Header{
		Format: tar.FormatPAX, Typeflag: kinds[f.Mode&unix.S_IFMT], Name: "./" + f.Name, Size: f.Size, Linkname: f.Target,
		Mode: int64(f.Mode &^ unix.S_IFMT), Uid: int(f.UID), Gid: int(f.GID), ModTime: time.Unix(f.Modified.Unix()),
		Devmajor: int64(unix.Major(f.Device)), Devminor: int64(unix.Minor(f.Device)), PAXRecords: map[string]string{},
	}
	switch {
	case f.SameAs != "":
		h.Typeflag, h.Linkname, h.Size = tar.TypeLink, "./"+f.SameAs, 0
	case f.is(unix.S_IFDIR) && f.Name == ".":
		h.Name = "./"
	case f.is(unix.S_IFDIR):
		h.Name += "/"
	case f.Name == ".":
		h.Name = w.base
	}
	for name, value := range f.Attributes {
		h.PAXRecords[attributePrefix+name] = string(value)
	}
	w.written, w.size = 0, h.Size
	if err := w.WriteHeader(h); err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	return nil
}

// fill writes a hole as zeros.
func (w *tarWriter) fill(until int64) error {
	var zeros []byte
	for w.written < until {
		if zeros == nil {
			zeros = make([]byte, min(until-w.written, 64*blockSize))
		}
		n, err := w.Write(zeros[:min(until-w.written, int64(len(zeros)))])
		if w.written += int64(n); err != nil {
			return err
		}
	}
	return nil
}

// ReadTar creates a folder from a tar file, which may be compressed with gzip, and writes it to disk. The root must
// not exist, and its parent must be private to the caller. Folders without an entry get the owner and mode of like,
// if that is a folder. It reports whether the file has an entry for the root. After an error, the caller removes the tree.
func ReadTar(ctx context.Context, r io.Reader, root, like string) (hasRoot bool, err error) {
	folder := file{Mode: unix.S_IFDIR | 0o755, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid()), Modified: unix.NsecToTimespec(time.Now().UnixNano())}
	if st := new(unix.Stat_t); unix.Stat(like, st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
		folder.Mode, folder.UID, folder.GID = st.Mode, st.Uid, st.Gid
	}
	folder.Accessed = folder.Modified
	buffered := bufio.NewReaderSize(r, 64<<10)
	source := &endReader{Reader: buffered}
	if magic, _ := buffered.Peek(2); string(magic) == "\x1f\x8b" { // the next read reports an error
		if source.Reader, err = gzip.NewReader(buffered); err != nil {
			return false, err
		}
	}
	err = write(root, func(w *writer) error {
		in, folders := tar.NewReader(source), map[string]*file{}
		var addFolder func(name string) error
		addFolder = func(name string) error {
			if folders[name] != nil {
				return nil
			}
			if name != "." {
				if err := addFolder(filepath.Dir(name)); err != nil {
					return err
				}
			}
			folders[name] = new(folder)
			folders[name].Name = name
			return w.create(folders[name])
		}
		for err := addFolder("."); ; err = ctx.Err() {
			var h *tar.Header
			if err == nil {
				h, err = in.Next()
			}
			switch {
			case errors.Is(err, io.EOF) && !source.hasEnded:
				_, err = io.Copy(io.Discard, source) // gzip has its checksum at the end
				return err
			case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
				return errors.New("the tar file is incomplete")
			case errors.Is(err, tar.ErrHeader):
				return errors.New("the input is no tar file, or is damaged; of all compressions, only gzip works")
			case err != nil:
				return err
			case h.Typeflag == tar.TypeXGlobalHeader:
				continue
			case max(len(h.Name), len(h.Linkname)) > unix.PathMax: // each folder of a name costs time
				return fmt.Errorf("entry %.60q: it has a name of over %d bytes", h.Name, unix.PathMax)
			}
			f, err := fileOf(h)
			switch {
			case err != nil:
			case f.is(unix.S_IFDIR):
				if err = addFolder(f.Name); err == nil {
					*folders[f.Name], hasRoot = *f, hasRoot || f.Name == "."
				}
			default:
				if err = addFolder(filepath.Dir(f.Name)); err == nil {
					err = w.addFile(f, in)
				}
			}
			if errors.Is(err, io.ErrUnexpectedEOF) {
				err = errors.New("the tar file is incomplete")
			}
			if err != nil {
				return fmt.Errorf("entry %q: %w", h.Name, err)
			}
		}
	})
	return hasRoot, err
}

// endReader notes that a read has asked for more than there is. Package tar accepts a file without its end mark.
type endReader struct {
	io.Reader
	hasEnded bool
}

func (r *endReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.hasEnded = r.hasEnded || err != nil && n < len(p)
	return n, err
}

func fileOf(h *tar.Header) (*file, error) {
	modified, err := unix.TimeToTimespec(h.ModTime)
	f := &file{
		Name: filepath.Clean(h.Name), Mode: uint32(h.Mode) & 0o7777, UID: uint32(h.Uid), GID: uint32(h.Gid), Size: h.Size, Target: h.Linkname,
		Device: unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor)), Accessed: modified, Modified: modified, Attributes: map[string][]byte{},
	}
	for kind, flag := range kinds {
		if flag == h.Typeflag || kind == unix.S_IFREG && h.Typeflag == tar.TypeGNUSparse {
			f.Mode |= kind
		}
	}
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, attributePrefix); ok && !boundAttribute.MatchString(name) {
			f.Attributes[name] = []byte(value)
		}
	}
	switch {
	case !filepath.IsLocal(f.Name):
		return nil, errors.New("it is outside of the volume")
	case h.Typeflag == tar.TypeLink:
		f.SameAs = filepath.Clean(h.Linkname)
	case f.Mode&unix.S_IFMT == 0:
		return nil, fmt.Errorf("it has the unknown type %q", h.Typeflag)
	}
	return f, err
}

// addFile creates a file with its content. Blocks of zeros become holes.
func (w *writer) addFile(f *file, content io.Reader) error {
	if err := w.create(f); err != nil || w.open == nil {
		return err
	}
	buffer := w.piece
	for at := int64(0); at < f.Size; at += int64(len(buffer)) {
		piece := buffer[:min(int64(len(buffer)), f.Size-at)]
		if _, err := io.ReadFull(content, piece); err != nil {
			return err
		}
		if len(bytes.TrimLeft(piece, "\x00")) == 0 {
			continue
		}
		if err := w.writeAt(piece, at); err != nil {
			return err
		}
	}
	return w.closeFile()
}
