//go:build linux

package filetree

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// Receive creates a tree from the output of Send, writes it to disk, reads it again and compares it with
// the original. The root must not exist, and its parent must be private to the caller. The reported
// amounts add up to about twice Usage.Size. After an error, the caller removes the tree.
func Receive(ctx context.Context, r io.Reader, root string, report func(amount int64)) error {
	var want []byte
	err := write(root, func(w *writer) (err error) {
		want, err = w.writeAll(gob.NewDecoder(r), report)
		return err
	})
	if err != nil {
		return err
	}
	got, err := reader{emit: func(r record) error { report(r.weight()); return nil }, skipsCache: true}.read(ctx, root)
	if err == nil && !bytes.Equal(got.sum, want) {
		return errors.New("verification failed: the copy differs from the original")
	}
	return err
}

// Copy is Send and Receive on one machine.
func Copy(ctx context.Context, from, to string, report func(amount int64)) error {
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(Send(ctx, w, from)) }()
	return Receive(ctx, r, to, report)
}

// write lets a function create the files of a tree, and then completes its folders and writes it to disk.
func write(root string, fill func(*writer) error) error {
	parent, err := os.Open(filepath.Dir(root)) // Syncfs reports the failed writes from now on
	if err != nil {
		return err
	}
	defer parent.Close()
	_ = unix.Fremovexattr(int(parent.Fd()), "system.posix_acl_default") // if there is one, all files would inherit it
	w := writer{root: root, isDir: map[string]bool{}, piece: make([]byte, 16*blockSize)}
	if err := errors.Join(fill(&w), w.closeFile()); err != nil {
		return err
	}
	for _, dir := range slices.Backward(w.dirs) {
		if err := w.setMetadata(dir); err != nil {
			return err
		}
	}
	if err := unix.Syncfs(int(parent.Fd())); err != nil {
		return fmt.Errorf("sync %s: %w", root, err)
	}
	return nil
}

type writer struct {
	root  string
	dirs  []*file // they get their metadata last, because their content changes it
	isDir map[string]bool
	last  *file
	open  *os.File // of last, or nil
	size  int64    // of open
	piece []byte   // a buffer
}

func (w *writer) writeAt(data []byte, offset int64) error {
	_, err := w.open.WriteAt(data, offset)
	w.size = max(w.size, offset+int64(len(data)))
	return err
}

func (w *writer) writeAll(in *gob.Decoder, report func(int64)) (sum []byte, err error) {
	for err == nil {
		var r record
		switch err = in.Decode(&r); {
		case err != nil:
			return nil, fmt.Errorf("the transfer was interrupted: %w", err)
		case r.Error != "":
			return nil, errors.New(r.Error)
		case r.Sum != nil:
			return r.Sum, nil
		case r.File == nil:
			err = w.writeAt(r.Data, r.Offset)
		default:
			if err = w.closeFile(); err == nil {
				err = w.create(r.File)
			}
		}
		report(r.weight())
	}
	return nil, err
}

// isInside reports whether a name leads only through directories that the writer has made.
func (w *writer) isInside(name string) bool {
	return name == "." || filepath.IsLocal(name) && w.isDir[filepath.Dir(filepath.Clean(name))]
}

func (w *writer) create(f *file) (err error) {
	switch path := filepath.Join(w.root, f.Name); {
	case !w.isInside(f.Name) || f.SameAs != "" && !w.isInside(f.SameAs):
		return fmt.Errorf("%q is outside of the tree", f.Name)
	case f.SameAs != "":
		return os.Link(filepath.Join(w.root, f.SameAs), path)
	case f.is(unix.S_IFDIR):
		w.dirs, w.isDir[f.Name] = append(w.dirs, f), true
		return os.Mkdir(path, 0o700)
	case f.is(unix.S_IFREG):
		w.last = f
		w.size = 0
		w.open, err = openFile(path, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL)
		return err
	case f.is(unix.S_IFLNK):
		err = os.Symlink(f.Target, path)
	default:
		err = unix.Mknod(path, f.Mode, int(f.Device))
	}
	if err != nil {
		return fmt.Errorf("create %s: %w", f.Name, err)
	}
	return w.setMetadata(f)
}

func (w *writer) closeFile() error {
	f := w.open
	if w.open = nil; f == nil {
		return nil
	}
	var err error
	if w.size != w.last.Size {
		err = f.Truncate(w.last.Size)
	}
	return errors.Join(err, f.Close(), w.setMetadata(w.last))
}

// setMetadata sets the owner first, because that clears the setuid bit and the capabilities.
func (w *writer) setMetadata(f *file) error {
	path := filepath.Join(w.root, f.Name)
	err := unix.Lchown(path, int(f.UID), int(f.GID))
	for name, value := range f.Attributes {
		if err := unix.Lsetxattr(path, name, value, 0); err != nil && name != selinuxLabel {
			return fmt.Errorf("set attribute %s of %s: %w", name, f.Name, err)
		}
	}
	if err == nil && !f.is(unix.S_IFLNK) {
		err = unix.Chmod(path, f.Mode&^unix.S_IFMT)
	}
	if err == nil {
		err = unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{f.Accessed, f.Modified}, unix.AT_SYMLINK_NOFOLLOW)
	}
	if err != nil {
		return fmt.Errorf("set owner, mode and times of %s: %w", f.Name, err)
	}
	return nil
}
