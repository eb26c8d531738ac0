package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/stored"
)

// Pebble 2.1 panics if it opens a blob file that is missing or has a bad footer, also in its own goroutines. This
// file finds such damage first: checkBlobFiles before the database opens, and blobFS while it runs.

const blobSuffix = ".blob"

// checkBlobFiles fails if the database lacks a blob file. It leaves all other errors to the real Open.
func (db *DB) checkBlobFiles() error {
	o := options(db.fs, db.failure)
	o.ReadOnly = true // so no compaction reads a file
	o.CacheSize = 1 << 20
	probe, err := pebble.Open(db.dir, o)
	if err != nil {
		return nil
	}
	for file := range probe.DebugCurrentVersion().BlobFiles.All() {
		name := file.Physical.FileNum.String() + blobSuffix
		if _, err := db.fs.Stat(db.fs.PathJoin(db.dir, name)); errors.Is(err, fs.ErrNotExist) {
			return errors.Join(damage(fmt.Errorf("%s is missing", name)), probe.Close())
		}
	}
	return probe.Close()
}

// blobFS reports a bad blob file to a failure. Pebble gets an error that it does not take for damage.
type blobFS struct {
	vfs.FS
	failure *failure
}

// Open implements vfs.FS.
func (f blobFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	if !strings.HasSuffix(name, blobSuffix) {
		return f.FS.Open(name, options...)
	}
	err := f.readFooter(name)
	if errors.Is(err, fs.ErrNotExist) || stored.IsDamage(err) {
		err = damage(fmt.Errorf("%s: %w", f.PathBase(name), err))
		f.failure.report(err)
	}
	if err != nil {
		return nil, err
	}
	return f.FS.Open(name, options...)
}

func (f blobFS) readFooter(name string) error {
	file, err := f.FS.Open(name)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	_, err = blob.NewFileReader(context.Background(), readable, blob.FileReaderOptions{})
	return errors.Join(err, readable.Close())
}

// Unwrap implements vfs.FS.
func (f blobFS) Unwrap() vfs.FS { return f.FS }
