package state

import (
	"bufio"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/salvage"
)

// writeBufferBytes is the size of a write to a table file or a blob file. Pebble writes each block of 4 KiB by
// itself, and the kernel then needs more time than the rest of a flush.
const writeBufferBytes = 256 << 10

// bufferFS buffers the writes to table files and blob files. Pebble reads such a file only after it has closed it.
type bufferFS struct{ vfs.FS }

// Create implements vfs.FS.
func (f bufferFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	hasBlocks := strings.HasSuffix(name, salvage.TableSuffix) || strings.HasSuffix(name, blobSuffix)
	if err != nil || !hasBlocks {
		return file, err
	}
	return bufferedFile{File: file, buffer: bufio.NewWriterSize(file, writeBufferBytes)}, nil
}

// Unwrap implements vfs.FS.
func (f bufferFS) Unwrap() vfs.FS { return f.FS }

// A bufferedFile implements vfs.File. It empties its buffer before each sync.
type bufferedFile struct {
	vfs.File
	buffer *bufio.Writer
}

func (f bufferedFile) Write(b []byte) (int, error) { return f.buffer.Write(b) }

func (f bufferedFile) Sync() error { return errors.Join(f.buffer.Flush(), f.File.Sync()) }

func (f bufferedFile) SyncData() error { return errors.Join(f.buffer.Flush(), f.File.SyncData()) }

func (f bufferedFile) SyncTo(length int64) (fullSync bool, err error) {
	if err := f.buffer.Flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

func (f bufferedFile) Close() error { return errors.Join(f.buffer.Flush(), f.File.Close()) }
