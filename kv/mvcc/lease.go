package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// MaxLeaseTTL is the longest TTL of a lease, as in etcd.
const MaxLeaseTTL = 9_000_000_000 * time.Second

// A Lease deletes its keys when it ends. It gives the guarantees of [kv.Leaser]: it never expires early,
// and its renewals write nothing to a disk. The leases of the two key spaces are separate.
type Lease struct {
	ID  kv.LeaseID
	TTL time.Duration // whole seconds
}

// LeaseStatus is the result of [Store.TimeToLive].
type LeaseStatus struct {
	Lease
	Remaining time.Duration
	Keys      [][]byte
}

// Grant creates a lease. It picks an ID if that is 0, and rounds the TTL up to whole seconds and to
// Config.MinLeaseTTL. Errors: ErrLeaseExists, ErrTTLTooLarge and ErrNoSpace.
func (s *Store) Grant(ctx context.Context, l Lease) (Lease, error) {
	if l.TTL > MaxLeaseTTL {
		return Lease{}, ErrTTLTooLarge
	}
	if l.ID == 0 {
		l.ID = 1 + rand.N[kv.LeaseID](math.MaxInt64)
	}
	l.TTL = (max(l.TTL, s.cfg.MinLeaseTTL) + time.Second - 1).Truncate(time.Second)
	err := s.admit(ctx, 1, func(h head) error { return h.checkUser(s.caller) })
	if err == nil {
		_, err = s.propose(ctx, binary.AppendVarint(appendNumber(s.command(codeGrant, 0), int64(l.ID)), int64(l.TTL/time.Second)))
	}
	if err != nil {
		return Lease{}, err
	}
	return l, nil
}

// Revoke ends a lease, or fails with ErrLeaseNotFound. It deletes the keys of the lease in one revision, and
// returns the revision of the store.
func (s *Store) Revoke(ctx context.Context, id kv.LeaseID) (revision int64, err error) {
	if err := s.admit(ctx, 0, func(h head) error { return h.checkUser(s.caller) }); err != nil {
		return 0, err
	}
	res, err := s.propose(ctx, appendNumber(s.command(codeRevoke, 0), int64(id)))
	return res.Revision, err
}

// The first byte of a request to the leader. The IDs of leases follow.
const (
	askRenew = 1 + iota
	askRemaining
)

// Answer is the leader's side of KeepAlive and TimeToLive. The length of each request is one more than a
// multiple of 8. The answer has a number for each lease: the remaining time, or -1 if it is too late to
// renew it.
func (s plumbing) Answer(term uint64, request []byte) (answer []byte) {
	d := stored.Decoder{Rest: request}
	question := d.Byte()
	for _, id := range decodeLeases(&d) {
		left, exists := s.leases.Remaining(term, id)
		if question == askRenew && !s.leases.Renew(term, id) {
			left = -1
		} else if !exists { // the caller finds the lease only if it is granted meanwhile
			left = MaxLeaseTTL
		}
		answer = appendNumber(answer, int64(left))
	}
	return answer
}

func (s *Store) ask(ctx context.Context, question byte, ids []kv.LeaseID) ([]time.Duration, error) {
	answer, err := s.replicator.AskLeader(ctx, appendLeases([]byte{question}, ids))
	if err == nil && len(answer) != 8*len(ids) {
		err = fmt.Errorf("the leader has answered with %d bytes for %d leases", len(answer), len(ids))
	}
	var left []time.Duration
	for ; err == nil && len(answer) > 0; answer = answer[8:] {
		left = append(left, time.Duration(lastNumber(answer[:8])))
	}
	return left, err
}

// KeepAlive renews leases with one request to the leader. It returns a Lease for each ID. The TTL is 0 if
// that lease has ended for good. A retry is safe.
func (s *Store) KeepAlive(ctx context.Context, ids ...kv.LeaseID) ([]Lease, error) {
	if h := s.currentHead(); h.checkRoot(s.caller) != nil {
		err := s.inView(ctx, func(v *view) (err error) {
			for i := 0; i < len(ids) && err == nil; i++ {
				err = v.checkLease(s.caller, ids[i], rbac.Write)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	for {
		left, err := s.ask(ctx, askRenew, ids)
		if err != nil {
			return nil, err
		}
		all, ending := make([]Lease, len(ids)), false
		for i, id := range ids {
			l, exists := s.leases.Get(id)
			all[i], ending = Lease{id, l.TTL}, ending || exists && left[i] < 0
		}
		if !ending {
			return all, nil
		}
		// An election may still save a lease that is ending, so wait for the outcome.
		if err := wait.Sleep(ctx, 20*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

// TimeToLive describes a lease, or fails with ErrLeaseNotFound.
func (s *Store) TimeToLive(ctx context.Context, id kv.LeaseID, withKeys bool) (st LeaseStatus, err error) {
	left, err := s.ask(ctx, askRemaining, []kv.LeaseID{id})
	if err != nil {
		return st, err
	}
	err = s.inView(ctx, func(v *view) error {
		if err = v.checkUser(s.caller); err == nil && withKeys {
			err = v.checkLease(s.caller, id, rbac.Read)
		}
		if err == nil && withKeys {
			st.Keys, err = v.attached(id)
		}
		return err
	})
	l, exists := s.leases.Get(id)
	if err == nil && !exists {
		err = ErrLeaseNotFound
	}
	if err != nil {
		return LeaseStatus{}, err
	}
	st.Lease, st.Remaining = Lease{id, l.TTL}, min(left[0], l.TTL)
	return st, nil
}

// Leases returns all leases, ordered by ID.
func (s *Store) Leases(ctx context.Context) (all []Lease, err error) {
	if err := s.Sync(ctx); err != nil {
		return nil, err
	}
	err = s.inView(ctx, func(v *view) error {
		if err = v.checkUser(s.caller); err == nil {
			all, err = v.allLeases()
		}
		for i := 0; i < len(all) && err == nil; i++ {
			err = v.checkLease(s.caller, all[i].ID, rbac.Read)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// expireBatch is the largest number of leases that one command ends.
const expireBatch = 200

// expireLeases waits until leases have expired, and proposes their end.
func (s *Store) expireLeases(ctx context.Context, term uint64) error {
	due, err := s.leases.WaitDue(ctx, term, expireBatch)
	if err != nil {
		return err
	}
	s.importing.Lock()
	defer s.importing.Unlock()
	var granted uint64
	var ids []kv.LeaseID
	for _, l := range due {
		granted, ids = max(granted, l.Granted), append(ids, l.ID)
	}
	cmd := binary.AppendUvarint(binary.AppendUvarint(s.command(codeExpire, 8*len(ids)), term), granted)
	_, err = s.propose(ctx, appendLeases(cmd, ids))
	return err
}

// lease returns a lease as the batch has left it, or nil.
func (x *applier) lease(id kv.LeaseID) *leases.Record {
	if l, changed := x.leases[id]; changed {
		return l
	}
	if l, ok := x.store.leases.Get(id); ok {
		return &l
	}
	return nil
}

func (x *applier) noteLease(id kv.LeaseID, l *leases.Record) {
	if x.leases == nil {
		x.leases = map[kv.LeaseID]*leases.Record{}
	}
	x.leases[id] = l
}

func (x *applier) grant(id kv.LeaseID, seconds int64) error {
	switch err := x.checkUser(x.caller); {
	case err != nil:
		return err
	case id == 0 || seconds < 1 || seconds > int64(MaxLeaseTTL/time.Second):
		return errMalformed
	case x.hasAlarm(AlarmNoSpace):
		return ErrNoSpace
	case x.lease(id) != nil:
		return ErrLeaseExists
	}
	x.noteLease(id, &leases.Record{Lease: kv.Lease{ID: id, TTL: time.Duration(seconds) * time.Second}, Granted: x.entry})
	return x.batch.Set(leaseKey(tableLease, id), binary.AppendUvarint(binary.AppendVarint(nil, seconds), x.entry), nil)
}

func (x *applier) revoke(id kv.LeaseID) error {
	if err := x.checkLease(x.caller, id, rbac.Write); err != nil {
		return err
	}
	if x.lease(id) == nil {
		return ErrLeaseNotFound
	}
	keys, err := x.attached(id)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = x.delete(&Delete{Span: Span{Key: keys[i]}}, &Result{})
	}
	x.noteLease(id, nil)
	return errors.Join(err, x.endRevision(), x.batch.Delete(leaseKey(tableLease, id), nil))
}

// expire ignores a command that has come too late. A former leader forwards its commands to the next one,
// which may have renewed the leases. An ID may also have been granted again.
func (x *applier) expire(term, granted uint64, ids []kv.LeaseID) error {
	for _, id := range ids {
		if l := x.lease(id); l != nil && term == x.term && l.Granted <= granted {
			if err := x.revoke(id); err != nil {
				return err
			}
		}
	}
	return nil
}

// attached returns the keys of a lease, in order.
func (v *view) attached(id kv.LeaseID) (keys [][]byte, err error) {
	r, err := v.tables()
	if err != nil {
		return nil, err
	}
	prefix := leaseKey(tableAttached, id)
	err = stored.Scan(r, prefix, Prefix(string(prefix)).End, func(key, _ []byte) (bool, error) {
		keys = append(keys, bytes.Clone(key[len(prefix):]))
		return true, nil
	})
	return keys, err
}

func (v *view) allLeases() (all []Lease, err error) {
	records, err := readLeases(v.reader)
	for _, l := range records {
		all = append(all, Lease{l.ID, l.TTL})
	}
	return all, err
}

func readLeases(r pebble.Reader) (all []leases.Record, err error) {
	err = stored.Scan(r, []byte{tableLease}, tableEnd(tableLease), func(k, v []byte) (bool, error) {
		key, d := stored.Decoder{Rest: k[1:]}, stored.Decoder{Rest: v}
		l := kv.Lease{ID: kv.LeaseID(key.Int64()), TTL: time.Duration(d.Varint()) * time.Second}
		if all = append(all, leases.Record{Lease: l, Granted: d.Uvarint()}); !key.Done() || !d.Done() {
			return false, fmt.Errorf("malformed lease %x", k)
		}
		return true, nil
	})
	return all, err
}

func appendLeases(b []byte, ids []kv.LeaseID) []byte {
	for _, id := range ids {
		b = appendNumber(b, int64(id))
	}
	return b
}

func decodeLeases(d *stored.Decoder) (ids []kv.LeaseID) {
	for len(d.Rest) >= 8 {
		ids = append(ids, kv.LeaseID(d.Int64()))
	}
	return ids
}
