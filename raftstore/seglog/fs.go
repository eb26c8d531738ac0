package seglog

import (
	"errors"
	"io"
	"os"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// FS is the file system of a log. Tests use one that simulates crashes, see raftsim.
type FS interface {
	raftstore.FS
	// Open opens a file for reading.
	Open(path string) (File, error)
	// OpenReadWrite opens a file for reading and writing, and creates it if it does not
	// exist. The name of a new file may be lost in a crash before SyncDir is called.
	OpenReadWrite(path string) (File, error)
	// SyncDir makes the names in a directory durable. Open calls it because an earlier
	// process may have been killed in the middle of an operation.
	SyncDir(dir string) error
	// Lock locks a file until the result is closed or the process ends. It returns an error
	// if the file is already locked.
	Lock(path string) (io.Closer, error)
}

// File is an open file.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Size() (int64, error)
	// Sync makes the content and the size durable.
	Sync() error
}

// osFS is the file system of the operating system.
type osFS struct{ durable.FS }

func (osFS) Open(path string) (File, error) { return openFile(path, os.O_RDONLY) }

func (osFS) OpenReadWrite(path string) (File, error) { return openFile(path, os.O_RDWR|os.O_CREATE) }

func (osFS) Lock(path string) (io.Closer, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := lock(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return lockedFile{f}, nil
}

type lockedFile struct{ *os.File }

// Close unlocks first. A child process has the descriptor until its exec, and would keep the lock.
func (f lockedFile) Close() error { return errors.Join(unlock(f.File), f.File.Close()) }

func openFile(path string, flag int) (File, error) {
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

type osFile struct{ *os.File }

func (f osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

func (f osFile) Sync() error { return syncData(f.File) }
