// Package pebbleguard keeps a failing disk from crashing a process that uses Pebble.
package pebbleguard

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Wrap wraps fsys so that a disk error does not crash the process. Pebble panics on a
// write error, often in its own goroutines, where the caller cannot recover. Wrap therefore
// hides disk errors from Pebble. At the first error of an operation that changes the disk:
//
//  1. Wrap reports the error to the callback, only once. The callback must not
//     use the database.
//  2. Wrap stops changing the disk. The files are then as after a power loss, and Pebble
//     can open them again.
//  3. Wrap keeps later writes in memory, so that the database works until it is closed.
//
// Pebble then reports success for data that is not on disk. So the caller must check for a
// reported disk error after each flush, after each checkpoint and after each read with
// OnlyReadGuaranteedDurable.
//
// Wrap also syncs a directory before a marker file in it is created or removed. Pebble 2.1
// does not, so on some file systems a crash could leave a marker that names a missing file.
//
// A failed write to fsys must not modify its buffer, since Wrap then writes the same
// buffer to memory.
func Wrap(fsys vfs.FS, failed func(error)) vfs.FS {
	return &guardFS{FS: fsys, failed: failed, memory: vfs.NewMem()}
}

// guardFS uses FS until the first error, and memory after it.
type guardFS struct {
	vfs.FS
	failed func(error)
	once   sync.Once
	frozen atomic.Bool // an operation has failed
	memory *vfs.MemFS  // files written after the first error, all in one directory
}

// check reports whether err is a disk error, and if so stops all further writes to the disk.
// fs.ErrNotExist and fs.ErrExist are not disk errors.
func (f *guardFS) check(op, path string, err error) bool {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return false
	}
	f.once.Do(func() {
		if !strings.Contains(err.Error(), path) { // errors of the operating system contain the path
			err = fmt.Errorf("%s %s: %w", op, path, err)
		}
		// Report the error first. Once f.frozen is set, writes succeed without reaching the
		// disk, and callers must already know not to trust them.
		f.failed(err)
		f.frozen.Store(true)
	})
	return true
}

// change runs an operation that modifies the disk. It returns false if the disk has failed,
// now or earlier; the caller must fall back to f.memory.
func (f *guardFS) change(op, path string, do func() error) (bool, error) {
	if f.frozen.Load() {
		return false, nil
	}
	err := do()
	if f.check(op, path, err) {
		return false, nil
	}
	return true, err
}

// inMemory returns the name in f.memory of the file with the given path.
func inMemory(path string) string { return strings.ReplaceAll(path, "/", "%") }

func (f *guardFS) create(op, name string, create func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	done, err := f.change(op, name, func() (err error) {
		file, err = create()
		return err
	})
	if !done {
		return f.memory.Create(inMemory(name), vfs.WriteCategoryUnspecified)
	}
	if err != nil {
		return nil, err
	}
	return &guardFile{File: file, fs: f, name: name}, nil
}

// Create implements vfs.FS.
func (f *guardFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := f.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	return f.create("create", name, func() (vfs.File, error) { return f.FS.Create(name, category) })
}

// ReuseForWrite implements vfs.FS.
func (f *guardFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.create("reuse", from, func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

// OpenReadWrite implements vfs.FS.
func (f *guardFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.create("open", name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

// Open implements vfs.FS. A file in memory is newer than the one on disk.
func (f *guardFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if f.frozen.Load() {
		if file, err := f.memory.Open(inMemory(name)); err == nil {
			return file, nil
		}
	}
	return f.FS.Open(name, opts...)
}

// OpenDir implements vfs.FS.
func (f *guardFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &guardFile{File: dir, fs: f, name: name}, nil
}

// Stat implements vfs.FS.
func (f *guardFS) Stat(name string) (vfs.FileInfo, error) {
	if f.frozen.Load() {
		if info, err := f.memory.Stat(inMemory(name)); err == nil {
			return info, nil
		}
	}
	return f.FS.Stat(name)
}

// Rename implements vfs.FS.
func (f *guardFS) Rename(from, to string) error {
	done, err := f.change("rename", from, func() error { return f.FS.Rename(from, to) })
	if !done {
		_ = f.memory.Rename(inMemory(from), inMemory(to)) // fails if the file is on disk, where it keeps its name
	}
	return err
}

// Link implements vfs.FS.
func (f *guardFS) Link(from, to string) error {
	_, err := f.change("link", from, func() error { return f.FS.Link(from, to) })
	return err
}

// MkdirAll implements vfs.FS.
func (f *guardFS) MkdirAll(dir string, perm fs.FileMode) error {
	_, err := f.change("mkdir", dir, func() error { return f.FS.MkdirAll(dir, perm) })
	return err
}

// syncBeforeMarker syncs the directory of a marker file that is about to be created or
// removed. It does nothing for other files.
func (f *guardFS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(f.PathBase(name), "marker.") {
		return nil
	}
	dir, err := f.OpenDir(f.PathDir(name))
	if f.check("open", f.PathDir(name), err) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// Remove implements vfs.FS. An error does not count as a disk failure, since a leftover file
// does no harm.
func (f *guardFS) Remove(name string) error {
	if err := f.syncBeforeMarker(name); err != nil {
		return err
	}
	if f.frozen.Load() {
		return nil
	}
	return f.FS.Remove(name)
}

// RemoveAll implements vfs.FS.
func (f *guardFS) RemoveAll(name string) error {
	if f.frozen.Load() {
		return nil
	}
	return f.FS.RemoveAll(name)
}

// Unwrap implements vfs.FS.
func (f *guardFS) Unwrap() vfs.FS { return f.FS }

// guardFile is a file or directory that was opened before the disk failed. Only one
// goroutine writes to it.
type guardFile struct {
	vfs.File
	fs      *guardFS
	name    string
	written int64
	copied  vfs.File // in memory; nil until the first write after the failure
}

// Write implements vfs.File.
func (f *guardFile) Write(p []byte) (n int, err error) {
	done, err := f.fs.change("write", f.name, func() (err error) {
		n, err = f.File.Write(p)
		return err
	})
	if done {
		f.written += int64(n)
		return n, err
	}
	return f.copy().Write(p)
}

// copy returns a copy of the file in memory, with everything written so far.
func (f *guardFile) copy() vfs.File {
	if f.copied == nil {
		// Ignore errors: creating a file in memory never fails. If the disk cannot be read,
		// the copy is too short, and its reader reports that.
		f.copied, _ = f.fs.memory.Create(inMemory(f.name), vfs.WriteCategoryUnspecified)
		_, _ = io.Copy(f.copied, io.NewSectionReader(f.File, 0, f.written))
	}
	return f.copied
}

// WriteAt implements vfs.File.
func (f *guardFile) WriteAt(p []byte, off int64) (n int, err error) {
	done, err := f.fs.change("write", f.name, func() (err error) {
		n, err = f.File.WriteAt(p, off)
		return err
	})
	if !done {
		return len(p), nil
	}
	return n, err
}

// Sync implements vfs.File.
func (f *guardFile) Sync() error {
	_, err := f.fs.change("sync", f.name, f.File.Sync)
	return err
}

// SyncData implements vfs.File.
func (f *guardFile) SyncData() error {
	_, err := f.fs.change("sync", f.name, f.File.SyncData)
	return err
}

// SyncTo implements vfs.File.
func (f *guardFile) SyncTo(length int64) (full bool, err error) {
	_, err = f.fs.change("sync", f.name, func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// Close implements vfs.File.
func (f *guardFile) Close() error {
	if f.copied != nil {
		_ = f.copied.Close() // never fails
	}
	err := f.File.Close()
	if f.fs.check("close", f.name, err) {
		return nil
	}
	return err
}

var (
	_ vfs.FS   = (*guardFS)(nil)
	_ vfs.File = (*guardFile)(nil)
)
