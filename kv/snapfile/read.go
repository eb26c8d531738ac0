package snapfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/mvcc"
)

// Options are the options of Read.
type Options struct {
	// SkipChecksum accepts a file without a valid checksum, such as member/snap/db of a stopped etcd.
	SkipChecksum bool
}

// Read passes the content of a snapshot to a callback. The Dump is valid during the call. The error matches
// ErrDamaged if the file is not a complete snapshot.
func Read(path string, o Options, use func(mvcc.Dump) error) error {
	if !o.SkipChecksum {
		if err := Verify(path); err != nil {
			return err
		}
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	var db *bbolt.DB
	var tx *bbolt.Tx
	var d mvcc.Dump
	err = guard(path, func() (err error) {
		if db, err = bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second}); err != nil {
			return err
		}
		if tx, err = db.Begin(false); err != nil {
			return err
		}
		if info.Size() < tx.Size() { // the rest of a cut page would read as zeros
			return fmt.Errorf("it has %d of %d bytes", info.Size(), tx.Size())
		}
		d, err = readTables(tx)
		return err
	})
	if db != nil {
		defer db.Close()
	}
	if tx != nil {
		defer func() { _ = tx.Rollback() }() // it has only read
	}
	if err != nil {
		return err
	}
	d.Keys = func(yield func(*mvcc.KeyValue, error) bool) {
		keys := keyReader{cursor: tx.Bucket(bucketKeys).Cursor()}
		for {
			var v *mvcc.KeyValue
			err := guard(path, func() (err error) { v, err = keys.next(); return err })
			if v == nil && err == nil || !yield(v, err) || err != nil {
				return
			}
		}
	}
	return use(d)
}

// Verify compares a snapshot with the checksum at its end.
func Verify(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Size()%512 != sha256.Size {
		return fmt.Errorf("%s: %w", path, ErrNoChecksum)
	}
	sum := sha256.New()
	if _, err := io.CopyN(sum, f, info.Size()-sha256.Size); err != nil {
		return err
	}
	want, err := io.ReadAll(f)
	if err == nil && !bytes.Equal(want, sum.Sum(nil)) {
		err = fmt.Errorf("%s: %w: the checksum is wrong", path, ErrDamaged)
	}
	return err
}

// guard runs code that reads the file. bbolt maps the file, and panics if it is damaged.
func guard(path string, read func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
		if err != nil {
			err = fmt.Errorf("%s: %w: %w", path, ErrDamaged, err)
		}
	}()
	return read()
}

func readTables(tx *bbolt.Tx) (d mvcc.Dump, err error) {
	if tx.Bucket(bucketKeys) == nil || tx.Bucket(bucketMeta) == nil {
		return d, fmt.Errorf("it lacks the bucket %s or %s", bucketKeys, bucketMeta)
	}
	last, _ := tx.Bucket(bucketKeys).Cursor().Last()
	d.Revision = max(1, firstNumber(last))
	for _, key := range keysCompacted {
		d.Revision = max(d.Revision, firstNumber(tx.Bucket(bucketMeta).Get(key)))
	}
	d.Access = rbac.Access{Revision: 1, Users: map[string]rbac.User{}, Roles: map[string][]rbac.Permission{}}
	if b := tx.Bucket(bucketAuth); b != nil {
		d.Access.Enabled = bytes.Equal(b.Get(keyAuthEnabled), []byte{1})
		d.Access.Revision = uint64(max(1, firstNumber(b.Get(keyAuthRevision))))
	}
	each := func(bucket []byte, visit func(key, value []byte) error) {
		if b := tx.Bucket(bucket); b != nil && err == nil {
			err = b.ForEach(visit)
		}
	}
	each(bucketLeases, func(id, value []byte) error {
		seconds, err := varintField(value, 2)
		d.Leases = append(d.Leases, mvcc.Lease{ID: kv.LeaseID(firstNumber(id)), TTL: time.Duration(seconds) * time.Second})
		return err
	})
	each(bucketUsers, func(name, value []byte) error {
		var u authpb.User
		err := proto.Unmarshal(value, &u)
		if slices.Sort(u.Roles); u.Options.GetNoPassword() {
			u.Password = nil
		}
		d.Access.Users[string(name)] = rbac.User{Hash: u.Password, Roles: u.Roles}
		return err
	})
	each(bucketRoles, func(name, value []byte) error {
		var role authpb.Role
		var permissions []rbac.Permission
		err := proto.Unmarshal(value, &role)
		for _, p := range role.KeyPermission {
			if uint32(p.PermType) <= uint32(authpb.Permission_READWRITE) {
				permissions = append(permissions, rbac.Permission{Key: p.Key, End: p.RangeEnd, Rights: rbac.Rights(p.PermType + 1)})
			}
		}
		d.Access.Roles[string(name)] = permissions
		return err
	})
	return d, err
}

// A keyReader reads the changes from the latest to the oldest, and returns the first one of each key unless
// that is a deletion.
type keyReader struct {
	cursor *bbolt.Cursor
	seen   map[string]struct{}
}

// next returns nil at the end.
func (r *keyReader) next() (*mvcc.KeyValue, error) {
	for {
		move := r.cursor.Prev
		if r.seen == nil {
			move, r.seen = r.cursor.Last, map[string]struct{}{}
		}
		at, value := move()
		if at == nil {
			return nil, nil
		}
		var m mvccpb.KeyValue
		if err := proto.Unmarshal(value, &m); err != nil {
			return nil, err
		}
		_, replaced := r.seen[string(m.Key)]
		if r.seen[string(m.Key)] = struct{}{}; !replaced && len(at) == revisionKeyLen {
			return &mvcc.KeyValue{
				Key: m.Key, Value: m.Value, CreateRevision: m.CreateRevision, ModRevision: m.ModRevision, Version: m.Version, Lease: kv.LeaseID(m.Lease),
			}, nil
		}
	}
}

func firstNumber(b []byte) int64 {
	if len(b) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(b))
}

// varintField returns a field of an encoded message, or 0.
func varintField(b []byte, want protowire.Number) (v uint64, err error) {
	for len(b) > 0 {
		field, kind, n := protowire.ConsumeField(b)
		if n < 0 {
			return 0, protowire.ParseError(n)
		}
		if field == want && kind == protowire.VarintType {
			v, _ = protowire.ConsumeVarint(b[protowire.SizeTag(field):])
		}
		b = b[n:]
	}
	return v, nil
}
