package state

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/salvage"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

var _ raftstore.Verifier = (*Machine)(nil)

// hashCommand is the command of [Machine.HashCommand]. The codes of kv/internal/tree and kv/mvcc are below its byte.
var hashCommand = []byte{0xff}

// hashLevel is the cluster level of hashCommand.
const hashLevel = 6

// CommandLevel returns the cluster level of a command that belongs to the Machine, and not to a Section.
func CommandLevel(cmd []byte) (level int, isOwn bool) {
	if len(cmd) != 1 || cmd[0] != hashCommand[0] {
		return 0, false
	}
	return hashLevel, true
}

// HashCommand implements [raftstore.Verifier].
func (m *Machine) HashCommand() []byte { return hashCommand }

// A hashedSection is a Section whose content counts for the hash.
type hashedSection interface {
	// Content returns the rule that tells the content in a database.
	Content(r pebble.Reader) (ContentRule, error)
}

// A ContentRule gets each record, also those of other sections. It returns the value to hash, which must be
// equal on all members and in all versions.
type ContentRule func(key, value []byte) (content []byte, counts bool, err error)

// BeginHash implements [raftstore.Verifier].
func (m *Machine) BeginHash() func(context.Context) (string, error) {
	db := m.ref.Acquire()
	if db == nil {
		return func(context.Context) (string, error) { return "", ErrClosed }
	}
	snapshot := db.NewSnapshot()
	return func(ctx context.Context) (string, error) {
		defer db.Release()
		defer snapshot.Close()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(db.closing, cancel)()
		sum, err := m.hash(ctx, snapshot)
		return sum, db.failure.or(err)
	}
}

// hash reads each record, and hashes the store index and the content of the sections.
func (m *Machine) hash(ctx context.Context, r pebble.Reader) (string, error) {
	meta, err := ReadMeta(r)
	if err != nil {
		return "", err
	}
	var rules []ContentRule
	for _, s := range m.sections {
		if hashed, ok := s.(hashedSection); ok {
			rule, err := hashed.Content(r)
			if err != nil {
				return "", err
			}
			rules = append(rules, rule)
		}
	}
	sum := contentHash{Hash: sha256.New()}
	sum.add(metaState, binary.AppendUvarint(nil, meta.Index))
	err = stored.Scan(r, nil, nil, func(key, value []byte) (bool, error) {
		for _, rule := range rules {
			content, counts, err := rule(key, value)
			if err != nil {
				return false, err
			}
			if counts {
				sum.add(key, content)
			}
		}
		return true, ctx.Err()
	})
	return hex.EncodeToString(sum.Sum(nil)[:16]), err
}

type contentHash struct {
	hash.Hash
	lengths [16]byte
}

func (h *contentHash) add(key, value []byte) {
	binary.BigEndian.PutUint64(h.lengths[:], uint64(len(key)))
	binary.BigEndian.PutUint64(h.lengths[8:], uint64(len(value)))
	h.Write(h.lengths[:])
	h.Write(key)
	h.Write(value)
}

// Verify implements [raftstore.Verifier]. It reads the disk, and no block of the running database's cache.
func (m *Machine) Verify(ctx context.Context, dir string) error {
	db, _, err := m.cfg.open(dir, true)
	if err != nil {
		return fmt.Errorf("verify %s: %w", dir, err)
	}
	// The records alone would miss the filters, and the blocks with nothing but old versions.
	err = verifyTables(ctx, db)
	if err == nil {
		_, err = m.hash(ctx, db)
	}
	if err = errors.Join(asDamage(db.failure.or(err)), db.Close()); err != nil {
		return fmt.Errorf("verify %s: %w", dir, err)
	}
	return nil
}

func verifyTables(ctx context.Context, db *DB) error {
	levels, err := db.SSTables()
	if err != nil {
		return err
	}
	o := options(db.fs, db.failure)
	o.EnsureDefaults()
	for _, tables := range levels {
		for _, t := range tables {
			if err := ctx.Err(); err != nil {
				return err
			}
			name := t.BackingSSTNum.String() + salvage.TableSuffix
			r, err := salvage.OpenTable(ctx, o, db.fs.PathJoin(db.dir, name))
			if err == nil {
				err = errors.Join(r.ValidateBlockChecksums(), r.Close())
			}
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}

// Failures implements [raftstore.Verifier].
func (m *Machine) Failures() <-chan error { return m.cfg.failures }

// asDamage makes an error match raftstore.ErrCorrupt, if Pebble has found a wrong checksum.
func asDamage(err error) error {
	if err == nil || errors.Is(err, raftstore.ErrCorrupt) || !stored.IsDamage(err) {
		return err
	}
	return damage(err)
}

// damage keeps the first line of Pebble's text. The rest has a stack, or a note for Pebble's own use.
func damage(err error) error {
	text, _, _ := strings.Cut(err.Error(), "\n")
	return fmt.Errorf("%w: %s", raftstore.ErrCorrupt, text)
}

// checkpointError is asDamage for an error of Pebble's Checkpoint, which reads the manifest and links each table.
func checkpointError(err error) error {
	if record.IsInvalidRecord(err) {
		return damage(fmt.Errorf("MANIFEST: %w", err))
	}
	if link, ok := errors.AsType[*os.LinkError](err); ok {
		if _, err := os.Stat(link.Old); errors.Is(err, fs.ErrNotExist) { // Pebble deletes no file during a checkpoint
			return damage(fmt.Errorf("%s is missing", filepath.Base(link.Old)))
		}
	}
	return asDamage(err)
}

// openError is asDamage for an error of Pebble's Open. Pebble does not mark all its complaints about files, such
// as a missing table. So each error counts, unless it comes from the system or from the lock.
func openError(fsys vfs.FS, dir string, err error) error {
	_, hasErrno := errors.AsType[syscall.Errno](err)
	isFromSystem := hasErrno && !errors.Is(err, fs.ErrNotExist)
	if isFromSystem || errors.Is(err, pebble.ErrDBDoesNotExist) {
		return err
	}
	lock, lockErr := pebble.LockDirectory(dir, fsys)
	if lockErr != nil {
		return err
	}
	return errors.Join(damage(err), lock.Close())
}

// NoteRead takes the result of a read, and returns it. If the read has met damage, the Machine fails.
func (db *DB) NoteRead(err error) error {
	if errors.Is(err, raftstore.ErrCorrupt) { // the Section has found it
		db.failure.report(err)
	}
	db.failure.noteDamage(err)
	return err
}

// noteDamage reports a wrong checksum. Pebble itself does not report one that a read finds in a blob file.
func (f *failure) noteDamage(err error) {
	if stored.IsDamage(err) {
		f.report(err)
	}
}
