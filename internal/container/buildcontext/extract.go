package buildcontext

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"time"
)

// maxFiles limits the entries of an archive, because empty files use up a disk, too.
const maxFiles = 2_000_000

// maxName is the longest path of Linux. An os.Root would create the folders of a longer one, step by step.
const maxName = 4096

// Extract unpacks a tar file into an empty folder, and reads the input to its end. It calls reserve with the size
// of each file, and stops at its error. It writes nothing outside the folder. After an error, the caller removes it.
func Extract(ctx context.Context, r io.Reader, dir string, reserve func(bytes int64) error) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	files := unpacker{root: root, buffer: make([]byte, 128<<10)}
	defer files.close()
	r = cancelable{ctx, r}
	archive := tar.NewReader(r)
	left := int64(MaxBytes)
	for range maxFiles {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, io.LimitReader(r, 1<<20)) // a checksum of the transport comes last
			return err
		}
		if err != nil {
			return err
		}
		if max(len(h.Name), len(h.Linkname)) > maxName {
			return fmt.Errorf("entry %.60q: it has a name of over %d bytes", h.Name, maxName)
		}
		if h.Size > left {
			return fmt.Errorf("the files have more than %d MiB", MaxBytes>>20)
		}
		left -= h.Size
		if err := reserve(h.Size); err != nil {
			return err
		}
		if err := files.create(h, archive); err != nil {
			return err
		}
	}
	return fmt.Errorf("there are more than %d files", maxFiles)
}

// unpacker creates the entries of an archive. It keeps the last folder open, because an os.Root opens each folder
// of a path again for each call.
type unpacker struct {
	root   *os.Root
	name   string   // of folder
	folder *os.Root // nil before the first entry
	buffer []byte
}

func (u *unpacker) close() {
	if u.folder != nil {
		_ = u.folder.Close() // nothing was written to it
		u.folder = nil
	}
}

func (u *unpacker) enter(name string) (err error) {
	if u.folder != nil && u.name == name {
		return nil
	}
	u.close()
	if err := u.root.MkdirAll(name, 0o755); err != nil {
		return err
	}
	u.name = name
	u.folder, err = u.root.OpenRoot(name)
	return err
}

func (u *unpacker) create(h *tar.Header, content io.Reader) error {
	name := path.Clean(h.Name)
	err := u.enter(path.Dir(name))
	if err != nil {
		return err
	}
	in := u.root
	switch h.Typeflag {
	case tar.TypeXGlobalHeader:
		return nil
	case tar.TypeSymlink:
		return u.root.Symlink(h.Linkname, name)
	case tar.TypeLink:
		return u.root.Link(h.Linkname, name)
	case tar.TypeDir:
		err = u.root.MkdirAll(name, 0o755)
	case tar.TypeReg:
		in, name = u.folder, path.Base(name)
		err = u.writeFile(name, content)
	default:
		err = fmt.Errorf("%s is neither a file, a folder nor a link", name)
	}
	if err != nil {
		return err
	}
	mode := h.FileInfo().Mode() &^ fs.ModeType
	return errors.Join(in.Chmod(name, mode), in.Chtimes(name, time.Time{}, h.ModTime))
}

func (u *unpacker) writeFile(name string, content io.Reader) error {
	f, err := u.folder.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("in %s: %w", u.name, err)
	}
	_, err = io.CopyBuffer(struct{ io.Writer }{f}, content, u.buffer) // File.ReadFrom would allocate its own buffer
	return errors.Join(err, f.Close())
}
