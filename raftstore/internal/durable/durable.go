// Package durable makes file operations atomic and durable. After a power loss an operation has
// either happened completely or not at all.
package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Disk has the basic operations of a file system. A power loss may undo them until SyncDir
// has synced the directory.
type Disk interface {
	// Mkdir makes a directory. If it exists, Mkdir may return fs.ErrExist.
	Mkdir(dir string) error
	ReadFile(path string) ([]byte, error)
	// WriteFile creates or replaces a file and syncs its content, but not its name.
	WriteFile(path string, data []byte) error
	Rename(from, to string) error
	RemoveAll(path string) error
	List(dir string) ([]string, error)
	// SyncDir makes the names in a directory durable.
	SyncDir(dir string) error
}

// FS is a raftstore.FS on a Disk.
type FS struct{ Disk }

// OS returns the file system of the operating system.
func OS() FS { return FS{osDisk{}} }

// MkdirAll makes a directory and its missing parents, the outermost first. Each one is durable
// before the next is made.
func (f FS) MkdirAll(dir string) error {
	if _, err := f.List(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := filepath.Dir(dir)
	if parent != dir {
		if err := f.MkdirAll(parent); err != nil {
			return err
		}
	}
	if err := f.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return f.SyncDir(parent)
}

// WriteFile replaces a file. It writes a temporary file and renames it, so a power loss leaves
// either the old or the new file.
func (f FS) WriteFile(path string, data []byte) error {
	tmp := path + ".tmp"
	if err := f.Disk.WriteFile(tmp, data); err != nil {
		return errors.Join(err, f.RemoveAll(tmp))
	}
	return f.Rename(tmp, path)
}

// Rename renames a file or a directory.
func (f FS) Rename(from, to string) error {
	if err := f.Disk.Rename(from, to); err != nil {
		return err
	}
	return f.SyncDir(filepath.Dir(to))
}

type osDisk struct{}

func (osDisk) Mkdir(dir string) error               { return os.Mkdir(dir, 0o700) }
func (osDisk) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }
func (osDisk) Rename(from, to string) error         { return os.Rename(from, to) }
func (osDisk) RemoveAll(path string) error          { return os.RemoveAll(path) }

func (osDisk) WriteFile(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func (osDisk) List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, err
}

func (osDisk) SyncDir(dir string) error { return Sync(dir) }

// Sync syncs a file or directory of the operating system.
func Sync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
