package mvcc

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"

	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// A Dump is the content of a store at one revision, without the history. Package kv/snapfile converts it
// to and from the snapshot files of etcd.
type Dump struct {
	Revision int64
	// Access is opaque. It has the users and roles of the v3 API.
	Access rbac.Access
	Leases []Lease
	// Keys yields each key once, and ends at an error. Each KeyValue is valid until the next one.
	Keys iter.Seq2[*KeyValue, error]
}

// Export passes the state of this member to a callback. The Dump is valid during the call, which should be
// short: a member that receives a snapshot waits for it.
func (s *Store) Export(ctx context.Context, use func(Dump) error) error {
	if err := s.awaitCaughtUp(ctx); err != nil {
		return err
	}
	return s.inView(ctx, func(v *view) error {
		if err := v.checkRoot(s.caller); err != nil {
			return err
		}
		all, err := v.allLeases()
		if err != nil {
			return err
		}
		return use(Dump{Revision: v.revision, Access: v.Access, Leases: all, Keys: func(yield func(*KeyValue, error) bool) {
			more := true
			err := v.scan(Prefix(""), v.revision, func(found *KeyValue) bool {
				more = yield(found, nil)
				return more
			})
			if err != nil && more {
				yield(nil, err)
			}
		}})
	})
}

// Import fills a store that never had a key, or fails with ErrNotEmpty. It takes one revision after that of
// the Dump, and compacts the history. So a watch either continues without a gap, or learns of the gap.
//
// Call Import on the leader. It takes many commands, and no client may use the store meanwhile.
// After an error, discard the store.
func (s *Store) Import(ctx context.Context, d Dump) error {
	access, _ := json.Marshal(d.Access) // cannot fail for this type
	if _, err := s.proposeAsRoot(ctx, appendBytes(binary.AppendVarint(s.command(codeImport, len(access)), d.Revision+1), access)); err != nil {
		return err
	}
	s = s.storeFor(caller{}) // the caller may be unknown to the imported users
	s.importing.Lock()       // a key would outlive a lease that ends before the key arrives
	defer s.importing.Unlock()
	for _, l := range d.Leases {
		if _, err := s.Grant(ctx, l); err != nil {
			return fmt.Errorf("lease %v: %w", l.ID, err)
		}
	}
	const batchBytes = 512 << 10
	cmd, record := s.command(codeImported, batchBytes), []byte(nil)
	for v, err := range d.Keys {
		if err != nil {
			return err
		}
		record = appendRecord(record[:0], v)
		if cmd = appendBytes(appendBytes(cmd, v.Key), record); len(cmd) >= batchBytes {
			if _, err := s.propose(ctx, cmd); err != nil {
				return err
			}
			cmd = s.command(codeImported, batchBytes)
		}
	}
	_, err := s.propose(ctx, cmd)
	return err
}

func (x *applier) beginImport(revision int64, access rbac.Access) error {
	switch err := x.checkRoot(x.caller); {
	case err != nil:
		return err
	case x.revision != 1:
		return ErrNotEmpty
	case revision < 2 || revision > math.MaxInt64/2:
		return errMalformed
	}
	x.revision, x.compacted, x.cleaned = revision, revision, revision
	x.changeSettings(func(s *settings) { s.Access = access })
	return nil
}

func decodeImported(d *stored.Decoder) (all []KeyValue) {
	for len(d.Rest) > 0 {
		v, err := decodeRecord(d.Bytes(), d.Bytes())
		if all = append(all, v); err != nil || len(v.Key) == 0 {
			d.Fail()
		}
	}
	return all
}

func (x *applier) importKeys(all []KeyValue) error {
	seen := make(map[string]bool, len(all))
	for _, v := range all {
		switch old, err := x.current(v.Key); {
		case err != nil:
			return err
		case old != nil || seen[string(v.Key)]:
			return ErrDuplicateKey
		case v.ModRevision >= x.compacted || v.CreateRevision < 1 || v.ModRevision < v.CreateRevision:
			return ErrFutureRevision
		}
		seen[string(v.Key)] = true
	}
	var err error
	for i := range all {
		if v := &all[i]; v.Lease != 0 && x.lease(v.Lease) == nil { // etcd keeps such a key, too
			v.Lease = 0
		}
		err = errors.Join(err, x.setCurrent(all[i].Key, nil, &all[i]))
	}
	return err
}
