// Package atomicfile replaces a file in one step: a reader sees the old content or all of the new. It also locks files.
// It writes a temporary file and renames it. A symbolic link at the path is replaced, not followed.
package atomicfile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Options describe the new file.
type Options struct {
	// Mode is the exact mode of the file. There is no default.
	Mode fs.FileMode
	// Umask lets the umask of the process remove bits from Mode.
	Umask bool
	// Owner owns the file. Default: the user of the process.
	Owner *Owner
	// DirMode, if it is not 0, lets Write and WriteFunc make missing directories, as os.MkdirAll does.
	DirMode fs.FileMode
	// Sync makes the file and its name survive a loss of power.
	Sync bool
	// Temp is the name of the temporary file, in the directory of the path or in the root. With a fixed
	// name, a write removes the file that a killed process has left, but writes must not overlap.
	// Default: a random, hidden name.
	Temp string
}

// Owner is a user and a group. An ID of -1 keeps the default.
type Owner struct{ UID, GID int }

// Write replaces the file at path with the content of r. Without DirMode, the directory must exist.
func Write(path string, r io.Reader, o Options) error { return WriteFunc(path, copyFrom(r), o) }

// WriteFunc is like Write, for the content that fill writes. If fill fails, the old file stays.
func WriteFunc(path string, fill func(io.Writer) error, o Options) error {
	if o.DirMode != 0 {
		if err := os.MkdirAll(filepath.Dir(path), o.DirMode); err != nil {
			return err
		}
	}
	dir, name := filepath.Split(path)
	return replace(prefix(dir), name, fill, o)
}

// WriteIn is like Write, but touches nothing outside of root.
func WriteIn(root *os.Root, name string, r io.Reader, o Options) error {
	return replace(root, name, copyFrom(r), o)
}

// Remove removes a file if it exists.
func Remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// RemoveEmpty removes those of the directories that are empty, in order.
func RemoveEmpty(dirs ...string) {
	for _, dir := range dirs {
		_ = syscall.Rmdir(dir)
	}
}

// SyncDir makes the names in a directory survive a loss of power, as Options.Sync does.
func SyncDir(path string) error { return syncDir(prefix(""), path) }

// SyncDirIn is like SyncDir, for a directory in root.
func SyncDirIn(root *os.Root, name string) error { return syncDir(root, name) }

func copyFrom(r io.Reader) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	}
}

func replace(dir directory, name string, fill func(io.Writer) error, o Options) error {
	temp := o.Temp
	if temp == "" {
		temp = ".new-" + rand.Text()
	} else {
		_ = dir.Remove(temp) // if it stays, OpenFile fails
	}
	mode := fs.FileMode(0o600) // private until the file has its owner
	if o.Umask {
		mode = o.Mode
	}
	f, err := dir.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	if err = cmp.Or(complete(f, fill, o), f.Close()); err == nil {
		err = dir.Rename(temp, name)
	}
	if err != nil {
		_ = dir.Remove(temp) // the first error matters more
		return err
	}
	if o.Sync {
		return syncDir(dir, filepath.Dir(name))
	}
	return nil
}

func complete(f *os.File, fill func(io.Writer) error, o Options) error {
	err := fill(f)
	if err == nil && o.Owner != nil {
		err = f.Chown(o.Owner.UID, o.Owner.GID) // before Chmod, because it clears the setuid bit
	}
	if err == nil && !o.Umask {
		err = f.Chmod(o.Mode)
	}
	if err == nil && o.Sync {
		err = f.Sync()
	}
	return err
}

// syncDir syncs a directory where that is possible: not on Windows, not without the permission to read
// it, and not on some network file systems.
func syncDir(dir directory, name string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := dir.OpenFile(name, os.O_RDONLY, 0)
	if err == nil {
		err = cmp.Or(d.Sync(), d.Close())
	}
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// directory is an *os.Root or a prefix.
type directory interface {
	OpenFile(name string, flag int, mode fs.FileMode) (*os.File, error)
	Rename(from, to string) error
	Remove(name string) error
}

// prefix is the path of a directory with its last separator, or "". Unlike an os.Root, it needs no
// permission to read the directory, and its errors have whole paths.
type prefix string

func (p prefix) OpenFile(name string, flag int, mode fs.FileMode) (*os.File, error) {
	return os.OpenFile(string(p)+name, flag, mode)
}
func (p prefix) Rename(from, to string) error { return os.Rename(string(p)+from, string(p)+to) }
func (p prefix) Remove(name string) error     { return os.Remove(string(p) + name) }
