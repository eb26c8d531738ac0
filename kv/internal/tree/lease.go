package tree

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// Grant is [kv.Leaser.Grant].
func (w *Writer) Grant(ctx context.Context, ttl time.Duration) (kv.Lease, error) {
	// The ID is random, because a restore from a backup would repeat the values of a counter.
	l := kv.Lease{ID: 1 + rand.N[kv.LeaseID](1<<63-1), TTL: min(max(ttl, kv.MinLeaseTTL), leases.MaxTTL)}
	if _, err := w.propose.Do(ctx, Command{Op: OpGrant, Lease: l.ID, TTL: l.TTL}); err != nil {
		return kv.Lease{}, err
	}
	return l, nil
}

// Revoke is [kv.Leaser.Revoke].
func (w *Writer) Revoke(ctx context.Context, id kv.LeaseID) error {
	_, err := w.propose.Do(ctx, Command{Op: OpRevoke, Lease: id})
	return err
}

// Lease returns a lease from the state that this member has applied, or [kv.ErrLeaseNotFound].
func (t *Tree) Lease(id kv.LeaseID) (kv.Lease, error) {
	if t.hub.closed() {
		return kv.Lease{}, t.closedError()
	}
	if l, ok := t.leases.Get(id); ok {
		return l.Lease, nil
	}
	return kv.Lease{}, &kv.Error{Code: kv.CodeLeaseNotFound, Cause: id.String(), Index: t.Index()}
}

// RenewLease restarts the timer of a lease on the leader of a term. Call it from raftstore.Config.Answer.
// It returns false if it is too late, because ExpireLeases has proposed the end of the lease.
func (t *Tree) RenewLease(term uint64, id kv.LeaseID) bool { return t.leases.Renew(term, id) }

// ExpireLeases waits until leases have expired, and proposes their end. Call it in a loop from
// raftstore.Config.Lead. Only one goroutine may call it at a time.
func (t *Tree) ExpireLeases(ctx context.Context, term uint64, propose Proposer) error {
	due, err := t.leases.WaitDue(ctx, term, expireBatch)
	if err != nil {
		return err
	}
	c := Command{Op: opExpireLeases, term: term}
	for _, l := range due {
		c.due, c.granted = append(c.due, l.ID), max(c.granted, l.Granted)
	}
	_, err = propose.Do(ctx, c)
	return err
}

// lease returns a lease as the txn has left it, or nil.
func (x *txn) lease(id kv.LeaseID) *leases.Record {
	if l, changed := x.leases[id]; changed {
		return l
	}
	if l, ok := x.t.leases.Get(id); ok {
		return &l
	}
	return nil
}

func (x *txn) existingLease(id kv.LeaseID) (*leases.Record, error) {
	if l := x.lease(id); l != nil {
		return l, nil
	}
	return nil, x.kvError(kv.CodeLeaseNotFound, id.String())
}

// writeLease replaces the record of a lease. nil deletes it.
func (x *txn) writeLease(id kv.LeaseID, l *leases.Record) error {
	if x.leases == nil {
		x.leases = map[kv.LeaseID]*leases.Record{}
	}
	if x.leases[id] = l; l == nil {
		return x.b.Delete(leaseKey(tableLease, id), nil)
	}
	v := binary.AppendVarint(nil, int64(l.TTL))
	v = binary.AppendUvarint(binary.AppendUvarint(v, l.Granted), l.Detached)
	return x.b.Set(leaseKey(tableLease, id), v, nil)
}

func (x *txn) grant(c *Command) error {
	if x.lease(c.Lease) != nil {
		return x.kvError(kv.CodeKeyExists, "lease "+c.Lease.String())
	}
	return x.writeLease(c.Lease, &leases.Record{Lease: kv.Lease{ID: c.Lease, TTL: c.TTL}, Granted: x.entry})
}

// revoke removes the files of a lease in the order of their keys, and then the lease.
func (x *txn) revoke(id kv.LeaseID) error {
	if _, err := x.existingLease(id); err != nil {
		return err
	}
	// All keys begin with a slash.
	attached, err := x.attachments(leaseKey(tableAttached, id), append(leaseKey(tableAttached, id), '/'+1), "/")
	if err != nil {
		return err
	}
	for _, a := range attached {
		r, err := x.record(a.key)
		if err != nil {
			return err
		}
		if r == nil || r.lease != id {
			return fmt.Errorf("lease %v lists %q, which does not belong to it", id, a.key)
		}
		if _, err := x.removeNode(kv.ActionExpire, a.key, r); err != nil {
			return err
		}
		x.t.expired.Add(1)
	}
	return x.writeLease(id, nil)
}

// expireLeases ignores a command that has come too late. A former leader forwards its commands to the
// next one, which may have renewed the leases. An ID may also have been granted again.
func (x *txn) expireLeases(c *Command) error {
	for _, id := range c.due {
		if l := x.lease(id); l != nil && c.term == x.term && l.Granted <= c.granted {
			if err := x.revoke(id); err != nil {
				return err
			}
		}
	}
	return nil
}

// setLifetime gives a new record the TTL or the lease of a command.
func (x *txn) setLifetime(key string, r *record, c *Command) error {
	r.expires, r.lease, r.leaseTTL = x.expiry(c), c.Lease, 0
	if c.Lease == 0 {
		return nil
	}
	if r.dir {
		return x.kvError(kv.CodeNotFile, key)
	}
	l, err := x.existingLease(c.Lease)
	if err == nil {
		r.leaseTTL = l.TTL
	}
	return err
}

// reattach moves a file from one lease to another. Each may be 0.
func (x *txn) reattach(key string, from, to kv.LeaseID) error {
	if from != 0 && from != to {
		l := x.lease(from)
		if l == nil {
			return fmt.Errorf("%q belongs to lease %v, which does not exist", key, from)
		}
		l.Detached++
		if err := errors.Join(x.writeLease(from, l), x.b.Delete(append(leaseKey(tableAttached, from), key...), nil)); err != nil {
			return err
		}
	}
	if to == 0 || to == from {
		return nil
	}
	return x.b.Set(append(leaseKey(tableAttached, to), key...), nil, nil)
}

// detachBelow detaches all files below a directory. It reads the whole table, so that a large
// directory need not be read.
func (x *txn) detachBelow(dir string) error {
	attached, err := x.attachments([]byte{tableAttached}, tableEnd(tableAttached), dirPrefix(dir))
	for _, a := range attached {
		err = errors.Join(err, x.reattach(a.key, a.lease, 0))
	}
	return err
}

type attachment struct {
	lease kv.LeaseID
	key   string
}

// attachments returns the entries in a range of tableAttached whose keys have a prefix.
func (x *txn) attachments(lower, upper []byte, prefix string) (all []attachment, err error) {
	b, err := x.b.Readable()
	if err != nil {
		return nil, err
	}
	err = stored.Scan(b, lower, upper, func(k, _ []byte) (bool, error) {
		if len(k) <= leaseKeyLen {
			return false, fmt.Errorf("malformed attachment %x", k)
		}
		if key := k[leaseKeyLen:]; len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix {
			all = append(all, attachment{kv.LeaseID(binary.BigEndian.Uint64(k[1:])), string(key)})
		}
		return true, nil
	})
	return all, err
}

const leaseKeyLen = 1 + 8

func leaseKey(table byte, id kv.LeaseID) []byte {
	return binary.BigEndian.AppendUint64([]byte{table}, uint64(id))
}

func readLeases(r pebble.Reader) ([]leases.Record, error) {
	var all []leases.Record
	err := stored.Scan(r, []byte{tableLease}, tableEnd(tableLease), func(k, v []byte) (bool, error) {
		key, d := stored.Decoder{Rest: k[1:]}, stored.Decoder{Rest: v}
		l := leases.Record{Lease: kv.Lease{ID: kv.LeaseID(key.Int64()), TTL: time.Duration(d.Varint())}, Granted: d.Uvarint()}
		if l.Detached = d.Uvarint(); !key.Done() || !d.Done() {
			return false, fmt.Errorf("malformed lease %x", k)
		}
		all = append(all, l)
		return true, nil
	})
	return all, err
}
