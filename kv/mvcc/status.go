package mvcc

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"slices"
)

// Status describes the state that a member has applied.
type Status struct {
	Revision int64
	// Compacted is the oldest revision that can be read. It is -1 before the first compaction.
	Compacted int64
	Keys      int64
	// Bytes is the size of all keys and values, the history included. The files have another size: Pebble
	// compresses them, and frees space some time after a compaction.
	Bytes, QuotaBytes int64
	Watches           int
	Alarms            []Alarm
	// Puts and Deletes count the keys that this process has changed.
	Puts, Deletes int64 `json:",omitempty"`
}

// An Alarm restricts the whole cluster until it is cleared.
type Alarm struct {
	Member uint64
	Type   AlarmType
}

// AlarmType says what an Alarm restricts.
type AlarmType uint8

// The types of alarms. The values are stored, and are those of etcd.
const (
	// AlarmNoSpace refuses puts and new leases with ErrNoSpace.
	AlarmNoSpace AlarmType = 1 + iota
	// AlarmCorrupt refuses all writes with ErrCorrupt. Only an operator raises it.
	AlarmCorrupt
)

// Status needs no quorum.
func (s *Store) Status() Status {
	h := s.currentHead()
	return Status{
		Revision: h.revision, Compacted: h.compacted, Keys: h.keys, Bytes: h.size, QuotaBytes: s.cfg.QuotaBytes,
		Watches: s.hub.count(), Alarms: slices.Clone(h.Alarms), Puts: s.puts.Load(), Deletes: s.deletes.Load(),
	}
}

// SetAlarm raises or clears an alarm, and reports whether that was a change.
func (s *Store) SetAlarm(ctx context.Context, a Alarm, active bool) (changed bool, err error) {
	cmd := binary.AppendUvarint(s.command(codeAlarm, 0), a.Member)
	res, err := s.proposeAsRoot(ctx, appendBool(append(cmd, byte(a.Type)), active))
	return res.Succeeded, err
}

func (h *head) exceeds(quota, more int64) bool { return more > 0 && quota > 0 && h.size+more > quota }

// raiseNoSpace returns the error for a write beyond the quota.
func (s *core) raiseNoSpace(ctx context.Context, h head) error {
	if !h.hasAlarm(AlarmNoSpace) {
		s.cfg.Logger.Error("v3: database space exceeded: delete keys, compact, and disarm the alarm", "bytes", h.size, "quota", s.cfg.QuotaBytes)
		_, _ = s.storeFor(caller{}).SetAlarm(ctx, Alarm{s.replicator.ID(), AlarmNoSpace}, true) // or the next write raises it
	}
	return ErrNoSpace
}

func (s *settings) hasAlarm(t AlarmType) bool {
	return slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Type == t })
}

func (x *applier) setAlarm(a Alarm, active bool) (changed bool, err error) {
	i := slices.Index(x.Alarms, a)
	if err := x.checkRoot(x.caller); err != nil || active == (i >= 0) || a.Type != AlarmNoSpace && a.Type != AlarmCorrupt {
		return false, err
	}
	x.changeSettings(func(s *settings) {
		if s.Alarms = slices.Clone(s.Alarms); active {
			s.Alarms = append(s.Alarms, a)
		} else {
			s.Alarms = slices.Delete(s.Alarms, i, i+1)
		}
	})
	return true, nil
}

// Hash returns a checksum of all keys at a revision, from the state of this member. All members must return
// the same checksum. It needs the role root.
func (s plumbing) Hash(ctx context.Context, revision int64) (sum uint32, err error) {
	err = s.inView(ctx, func(v *view) error {
		if revision <= 0 {
			revision = v.revision
		}
		if err := v.checkRoot(s.caller); err != nil {
			return err
		}
		if err := v.checkRevision(revision); err != nil {
			return err
		}
		table := crc32.MakeTable(crc32.Castagnoli)
		var b []byte
		return v.scan(Prefix(""), revision, func(found *KeyValue) bool {
			b = appendRecord(appendBytes(b[:0], found.Key), found)
			sum = crc32.Update(sum, table, b)
			return true
		})
	})
	return sum, err
}
