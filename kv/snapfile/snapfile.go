// Package snapfile reads and writes the snapshot files of etcd 3, as "etcdctl snapshot save" makes them. It
// is the way from etcd to Strake, and the way back:
//
//	err := snapfile.Read(path, snapfile.Options{}, func(d mvcc.Dump) error {
//		return member.RestoreV3(ctx, d, member.Config{DataDir: dir})
//	})
//
// A file is a bbolt database, followed by its SHA-256. Both directions carry the current keys with their
// revisions, the leases, and the users and roles. They drop the history, the alarms and the members. A
// snapshot never has the keys of the v2 API.
package snapfile

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// The buckets, and the keys in them that have a fixed name.
var (
	bucketKeys   = []byte("key") // by revisionKey, a mvccpb.KeyValue
	bucketMeta   = []byte("meta")
	bucketLeases = []byte("lease") // by ID, a message with the ID as field 1 and the TTL as field 2
	bucketAuth   = []byte("auth")
	bucketUsers  = []byte("authUsers") // by name, an authpb.User
	bucketRoles  = []byte("authRoles") // by name, an authpb.Role

	keyAuthEnabled  = []byte("authEnabled")
	keyAuthRevision = []byte("authRevision")
	keysCompacted   = [][]byte{[]byte("scheduledCompactRev"), []byte("finishedCompactRev")}
)

// ErrDamaged means that a file is no snapshot, or not a complete one.
var ErrDamaged = errors.New("not a complete snapshot of etcd")

// ErrNoChecksum means that a file does not end with a checksum. It matches ErrDamaged.
var ErrNoChecksum = fmt.Errorf("%w: it has no checksum", ErrDamaged)

// revisionKeyLen is the length of a revisionKey. The key of a deletion has one more byte.
const revisionKeyLen = 8 + 1 + 8

// revisionKey names one change. n orders the changes of a revision.
func revisionKey(revision int64, n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(number(uint64(revision)), '_'), n)
}

func number(n uint64) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 0, revisionKeyLen), n)
}
