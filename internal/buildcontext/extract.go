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
		if err := create(root, h, archive); err != nil {
			return err
		}
	}
	return fmt.Errorf("there are more than %d files", maxFiles)
}

func create(root *os.Root, h *tar.Header, content io.Reader) error {
	name := path.Clean(h.Name)
	err := root.MkdirAll(path.Dir(name), 0o755)
	if err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeXGlobalHeader:
		return nil
	case tar.TypeSymlink:
		return root.Symlink(h.Linkname, name)
	case tar.TypeLink:
		return root.Link(h.Linkname, name)
	case tar.TypeDir:
		err = root.MkdirAll(name, 0o755)
	case tar.TypeReg:
		err = writeFile(root, name, content)
	default:
		err = fmt.Errorf("%s is neither a file, a folder nor a link", name)
	}
	if err != nil {
		return err
	}
	mode := h.FileInfo().Mode() &^ fs.ModeType
	return errors.Join(root.Chmod(name, mode), root.Chtimes(name, time.Time{}, h.ModTime))
}

func writeFile(root *os.Root, name string, content io.Reader) error {
	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}
