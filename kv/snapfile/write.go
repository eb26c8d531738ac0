package snapfile

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/kv/mvcc"
)

// A File is a snapshot in temporary space. Read it once, and close it.
type File struct {
	io.Reader
	size int64
	db   *bbolt.DB
	name string // empty if the file has no name any more
}

// Create converts a dump to a snapshot. It needs space in a directory; the empty name is the system's
// directory for temporary files.
func Create(dir string, d mvcc.Dump) (*File, error) {
	temp, err := os.CreateTemp(dir, ".snapshot-")
	if err != nil {
		return nil, fmt.Errorf("write a snapshot: %w", err)
	}
	f := &File{}
	if os.Remove(temp.Name()) != nil { // without a name, a crash leaves nothing behind
		f.name = temp.Name()
	}
	f.db, err = bbolt.Open(temp.Name(), 0o600, &bbolt.Options{
		NoSync: true, NoGrowSync: true, FreelistType: bbolt.FreelistMapType,
		OpenFile: func(string, int, os.FileMode) (*os.File, error) { return temp, nil },
	})
	if err == nil {
		err = f.db.Update(func(tx *bbolt.Tx) error { return writeTables(tx, d) })
	}
	if err == nil {
		err = writeKeys(f.db, d)
	}
	if err == nil {
		err = f.db.View(func(tx *bbolt.Tx) error { f.size = tx.Size(); return nil })
	}
	if err == nil {
		err = temp.Truncate(f.size) // the last pages may be free, and were then never written
	}
	sum := sha256.New()
	if err == nil {
		_, err = io.Copy(sum, io.NewSectionReader(temp, 0, f.size))
	}
	if err != nil {
		return nil, fmt.Errorf("write a snapshot: %w", errors.Join(err, f.Close()))
	}
	f.Reader = io.MultiReader(io.NewSectionReader(temp, 0, f.size), bytes.NewReader(sum.Sum(nil)))
	return f, nil
}

// Size returns the length of the snapshot, with its checksum.
func (f *File) Size() int64 { return f.size + sha256.Size }

// Close frees the space.
func (f *File) Close() (err error) {
	if f.db != nil {
		err = f.db.Close()
	}
	if f.name != "" {
		err = errors.Join(err, os.Remove(f.name))
	}
	return err
}

// writeTables writes all but the keys. It names no storage version, so etcd takes the file for one of 3.5.
func writeTables(tx *bbolt.Tx, d mvcc.Dump) (err error) {
	for _, name := range [][]byte{
		bucketKeys, bucketMeta, bucketLeases, bucketAuth, bucketUsers, bucketRoles,
		[]byte("alarm"), []byte("cluster"), []byte("members"), []byte("members_removed"),
	} {
		if _, err := tx.CreateBucket(name); err != nil {
			return err
		}
	}
	put := func(bucket, key, value []byte) { err = errors.Join(err, tx.Bucket(bucket).Put(key, value)) }
	putMessage := func(bucket []byte, name string, m proto.Message) {
		value, failure := proto.Marshal(m)
		err = errors.Join(err, failure)
		put(bucket, []byte(name), value)
	}
	put(bucketMeta, []byte("consistent_index"), number(1))
	put(bucketMeta, []byte("term"), number(1))
	for _, key := range keysCompacted { // they also keep the revision if its change was a deletion
		put(bucketMeta, key, revisionKey(d.Revision, 0))
	}
	for _, l := range d.Leases {
		value := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(l.ID))
		value = protowire.AppendVarint(protowire.AppendTag(value, 2, protowire.VarintType), uint64(l.TTL/time.Second))
		put(bucketLeases, number(uint64(l.ID)), value)
	}
	enabled := []byte{0}
	if d.Access.Enabled {
		enabled[0] = 1
	}
	put(bucketAuth, keyAuthEnabled, enabled)
	put(bucketAuth, keyAuthRevision, number(d.Access.Revision))
	for name, u := range d.Access.Users {
		putMessage(bucketUsers, name, &authpb.User{
			Name: []byte(name), Password: u.Hash, Roles: u.Roles, Options: &authpb.UserAddOptions{NoPassword: len(u.Hash) == 0},
		})
	}
	for name, permissions := range d.Access.Roles {
		role := &authpb.Role{Name: []byte(name)}
		for _, p := range permissions {
			role.KeyPermission = append(role.KeyPermission, &authpb.Permission{PermType: authpb.Permission_Type(p.Rights) - 1, Key: p.Key, RangeEnd: p.End})
		}
		putMessage(bucketRoles, name, role)
	}
	return err
}

// writeKeys commits often: bbolt keeps a transaction in memory, and splits its pages only at the commit.
func writeKeys(db *bbolt.DB, d mvcc.Dump) error {
	var pending [][2][]byte
	var count uint64
	size := 0
	commit := func(tx *bbolt.Tx) error {
		for _, pair := range pending {
			if err := tx.Bucket(bucketKeys).Put(pair[0], pair[1]); err != nil {
				return err
			}
		}
		pending, size = nil, 0
		return nil
	}
	for v, err := range d.Keys {
		if err != nil {
			return err
		}
		value, err := proto.Marshal(&mvccpb.KeyValue{
			Key: v.Key, Value: v.Value, CreateRevision: v.CreateRevision, ModRevision: v.ModRevision, Version: v.Version, Lease: int64(v.Lease),
		})
		pending, size, count = append(pending, [2][]byte{revisionKey(v.ModRevision, count), value}), size+len(value), count+1
		if err == nil && (len(pending) == 4096 || size > 16<<20) {
			err = db.Update(commit)
		}
		if err != nil {
			return err
		}
	}
	return db.Update(commit)
}
