package tree

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// Op is the operation of a Command. The values are stored in the log.
type Op uint8

// The operations. Most correspond to a write method of kv.Store. The others remove expired
// nodes, store or delete a member's name and client URLs, or begin or end leases.
const (
	OpSet Op = 1 + iota
	OpCreate
	OpCreateInOrder
	OpUpdate
	OpDelete
	OpCompareAndSwap
	OpCompareAndDelete
	OpExpire
	OpPutMember
	OpDropMember
	OpGrant
	OpRevoke
	opExpireLeases
)

var opNames = [...]string{
	OpSet: "set", OpCreate: "create", OpCreateInOrder: "create-in-order", OpUpdate: "update", OpDelete: "delete",
	OpCompareAndSwap: "compare-and-swap", OpCompareAndDelete: "compare-and-delete",
	OpExpire: "expire", OpPutMember: "put-member", OpDropMember: "drop-member",
	OpGrant: "grant", OpRevoke: "revoke", opExpireLeases: "expire-leases",
}

// String returns the name of the operation, such as "compare-and-swap".
func (o Op) String() string {
	if o == 0 || int(o) >= len(opNames) {
		return fmt.Sprintf("Op(%d)", uint8(o))
	}
	return opNames[o]
}

// Command is one change to the tree, as stored in the raft log. Each Op uses some of
// the fields; Encode ignores the others.
type Command struct {
	Op  Op
	Key string // of all operations on a node; must be clean, see kv.Clean

	Value     string        // set, create, update and swap
	TTL       time.Duration // set, create, update, swap and grant; 0 is no TTL, negative is already expired
	Dir       bool          // set and create: make a directory; delete: allow an empty directory
	Refresh   bool          // set, update and swap: change only the TTL and wake no watcher
	Recursive bool          // delete: allow a directory with children

	PrevValue string // compare-and-*: expected value; empty matches any
	PrevIndex uint64 // compare-and-*: expected ModifiedIndex; 0 matches any

	Max int // expire: maximum number of nodes to remove

	Member kv.Member // put-member: ID, Name and ClientURLs; drop-member: ID

	Lease kv.LeaseID // grant and revoke; optional for set, create, update and swap

	// expire-leases: the leases, the term of the decision, and the last entry that has granted one of them
	due           []kv.LeaseID
	term, granted uint64
}

// level returns the cluster level that the command needs.
func (c *Command) level() int {
	if c.Op >= OpGrant || c.Lease != 0 {
		return kv.LeaseLevel
	}
	return 0
}

const (
	flagDir = 1 << iota
	flagRefresh
	flagRecursive
	flagLease
	flagsKnown = flagDir | flagRefresh | flagRecursive | flagLease
)

var errCommand = errors.New("tree: malformed command")

// Encode returns the command encoded for the log.
func (c *Command) Encode() []byte {
	b := make([]byte, 1, 32+len(c.Key)+len(c.Value)+len(c.PrevValue))
	b[0] = byte(c.Op)
	switch c.Op {
	case OpExpire:
		return binary.AppendUvarint(b, uint64(max(c.Max, 0)))
	case OpDropMember:
		return binary.AppendUvarint(b, c.Member.ID)
	case OpPutMember:
		return appendMember(binary.AppendUvarint(b, c.Member.ID), c.Member)
	case OpGrant:
		return binary.AppendVarint(appendLease(b, c.Lease), int64(c.TTL))
	case OpRevoke:
		return appendLease(b, c.Lease)
	case opExpireLeases:
		b = binary.AppendUvarint(binary.AppendUvarint(b, c.term), c.granted)
		for _, id := range c.due {
			b = appendLease(b, id)
		}
		return b
	}
	b = append(b, c.flags())
	b = appendString(b, c.Key)
	if c.writes() {
		b = appendString(b, c.Value)
		b = binary.AppendVarint(b, int64(c.TTL))
	}
	if c.compares() {
		b = appendString(b, c.PrevValue)
		b = binary.AppendUvarint(b, c.PrevIndex)
	}
	if c.flags()&flagLease != 0 {
		b = appendLease(b, c.Lease)
	}
	return b
}

func appendLease(b []byte, id kv.LeaseID) []byte { return binary.BigEndian.AppendUint64(b, uint64(id)) }

// decodeCommand is the inverse of Encode.
func decodeCommand(b []byte) (Command, error) {
	d := stored.Decoder{Rest: b}
	c := Command{Op: Op(d.Byte())}
	switch {
	case c.Op == OpExpire:
		n := d.Uvarint()
		if !d.Done() { // see expireLimit
			n = d.Uvarint()
		}
		if n > math.MaxInt32 {
			return Command{}, errCommand
		}
		c.Max = int(n)
	case c.Op == OpDropMember:
		c.Member.ID = d.Uvarint()
	case c.Op == OpPutMember:
		c.Member.ID = d.Uvarint()
		decodeMember(&d, &c.Member)
	case c.Op == OpGrant:
		c.Lease, c.TTL = kv.LeaseID(d.Int64()), time.Duration(d.Varint())
		if c.Lease == 0 || c.TTL < kv.MinLeaseTTL || c.TTL > leases.MaxTTL {
			d.Fail()
		}
	case c.Op == OpRevoke:
		c.Lease = kv.LeaseID(d.Int64())
	case c.Op == opExpireLeases:
		for c.term, c.granted = d.Uvarint(), d.Uvarint(); len(d.Rest) > 0; {
			c.due = append(c.due, kv.LeaseID(d.Int64()))
		}
	case c.Op >= OpSet && c.Op <= OpCompareAndDelete:
		c.decodeWrite(&d)
	default:
		return Command{}, errCommand
	}
	if !d.Done() {
		return Command{}, errCommand
	}
	return c, nil
}

// expireLimit returns the time up to which an encoded OpExpire removes nodes. Only the commands of
// format 1 have one, before Max.
func expireLimit(cmd []byte) int64 {
	d := stored.Decoder{Rest: cmd[1:]}
	if limit := d.Varint(); !d.Done() {
		return limit
	}
	return never
}

func (c *Command) decodeWrite(d *stored.Decoder) {
	flags := d.Byte()
	c.Dir, c.Refresh, c.Recursive = flags&flagDir != 0, flags&flagRefresh != 0, flags&flagRecursive != 0
	if c.writes() && !c.compares() {
		d.All = string(d.Rest) // key and value are released at the same time, so they may share memory
	}
	c.Key = d.Text()
	if c.writes() {
		c.Value = d.Text()
		c.TTL = time.Duration(d.Varint())
	}
	if c.compares() {
		c.PrevValue = d.Text()
		c.PrevIndex = d.Uvarint()
	}
	if flags&flagLease != 0 {
		c.Lease = kv.LeaseID(d.Int64())
	}
	// Refuse keys that are not clean: all members must store the same key.
	if flags&^flagsKnown != 0 || flags != c.flags() || !isClean(c.Key) {
		d.Fail()
	}
}

// flags returns the encoded flags that the operation uses.
func (c *Command) flags() byte {
	var f byte
	switch c.Op {
	case OpSet, OpCreate, OpCreateInOrder, OpDelete:
		if c.Dir {
			f |= flagDir
		}
	}
	switch c.Op {
	case OpSet, OpUpdate, OpCompareAndSwap:
		if c.Refresh {
			f |= flagRefresh
		}
	}
	if c.Op == OpDelete && c.Recursive {
		f |= flagRecursive
	}
	if c.writes() && c.Lease != 0 {
		f |= flagLease
	}
	return f
}

// writes reports whether the operation has a value and a TTL.
func (c *Command) writes() bool {
	switch c.Op {
	case OpSet, OpCreate, OpCreateInOrder, OpUpdate, OpCompareAndSwap:
		return true
	}
	return false
}

// compares reports whether the operation has a condition.
func (c *Command) compares() bool {
	return c.Op == OpCompareAndSwap || c.Op == OpCompareAndDelete
}

// validate checks what can be checked without reading the tree. Errors have index 0,
// as etcd 3.4 returns for malformed requests.
func (c *Command) validate() *kv.Error {
	switch {
	case c.Refresh && c.Value != "":
		return &kv.Error{Code: kv.CodeRefreshValue, Cause: "A value was provided on a refresh"}
	case c.Refresh && c.TTL == 0:
		return &kv.Error{Code: kv.CodeRefreshTTLRequired, Cause: "No TTL value set"}
	case c.compares() && c.PrevValue == "" && c.PrevIndex == 0:
		return &kv.Error{Code: kv.CodePrevValueRequired, Cause: `"prevValue" cannot be empty`}
	case c.writes() && c.Lease != 0 && c.TTL != 0:
		return &kv.Error{Code: kv.CodeInvalidField, Cause: `"ttl" cannot be used with "lease"`}
	}
	return nil
}

func appendMember(b []byte, m kv.Member) []byte {
	b = appendString(b, m.Name)
	b = binary.AppendUvarint(b, uint64(len(m.ClientURLs)))
	for _, u := range m.ClientURLs {
		b = appendString(b, u)
	}
	return b
}

func decodeMember(d *stored.Decoder, m *kv.Member) {
	m.Name = d.Text()
	n := d.Uvarint()
	if n > uint64(len(d.Rest)) { // each URL takes at least one byte
		d.Fail()
		return
	}
	for range n {
		m.ClientURLs = append(m.ClientURLs, d.Text())
	}
}

// result is the outcome of a Command. Apply returns it encoded, and Proposer.Do decodes it.
type result struct {
	// Event is set if a write succeeded. It has no child nodes. It is zero for the commands
	// that name no key.
	Event kv.Event
	// Err is set if the command was refused. It then changed nothing.
	Err *kv.Error
}

const (
	resultNone = iota
	resultEvent
	resultError
)

var errResult = errors.New("tree: malformed result")

// append encodes the result. It omits the key and the value, which decodeResult takes
// from the command:
//
//	resultEvent action(1) flags(1) index(uvarint) node [previous node, with value]
//	resultError code(uvarint) cause(string) index(uvarint)
func (r *result) append(b []byte) []byte {
	switch {
	case r.Err != nil:
		b = binary.AppendUvarint(append(b, resultError), uint64(r.Err.Code))
		b = appendString(b, r.Err.Cause)
		return binary.AppendUvarint(b, r.Err.Index)
	case r.Event.Action != "":
		ev := event{Event: r.Event}
		b = append(b, resultEvent, actionCode(r.Event.Action), ev.flags())
		b = binary.AppendUvarint(b, ev.Index)
		b = appendNodeInfo(b, &ev.Node)
		if ev.PrevNode != nil {
			b = appendNode(b, ev.PrevNode)
		}
		return b
	default:
		return append(b, resultNone)
	}
}

// decodeResult decodes the result that Apply returned for this command.
func (c *Command) decodeResult(b []byte) (result, error) {
	d := stored.Decoder{Rest: b}
	var r result
	switch d.Byte() {
	case resultNone:
	case resultEvent:
		r.Event = c.decodeEvent(&d)
	case resultError:
		r.Err = &kv.Error{Code: kv.Code(d.Uvarint()), Cause: d.Text(), Index: d.Uvarint()}
		if r.Err.Code < 0 {
			d.Fail()
		}
	default:
		d.Fail()
	}
	if !d.Done() {
		return result{}, errResult
	}
	return r, nil
}

// decodeEvent decodes an event and adds the key and value of the command.
func (c *Command) decodeEvent(d *stored.Decoder) kv.Event {
	action, flags, ok := decodeActionFlags(d)
	if !ok {
		return kv.Event{}
	}
	ev := kv.Event{Action: action, Index: d.Uvarint()}
	key := c.Key
	if c.Op == OpCreateInOrder {
		key = orderedKey(c.Key, ev.Index)
	}
	ev.Node = decodeNodeInfo(d, key, flags&eventDir != 0, flags&eventExpires != 0)
	if flags&eventPrev != 0 {
		prev := decodeNode(d, key, flags&eventPrevDir != 0, flags&eventPrevExpires != 0)
		ev.PrevNode = &prev
	}
	switch {
	case !c.writes() || ev.Node.Dir:
	case c.Refresh && ev.PrevNode != nil:
		ev.Node.Value = ev.PrevNode.Value
	default:
		ev.Node.Value = c.Value
	}
	return ev
}

// A Proposer proposes an encoded [Command] to raft and returns the result of [Tree.Apply].
type Proposer func(ctx context.Context, cmd []byte) (result []byte, err error)

// Do encodes a command, proposes it and returns its event. If the command is refused, the
// error is a [*kv.Error]. Errors of the Proposer are returned unchanged.
func (propose Proposer) Do(ctx context.Context, c Command) (kv.Event, error) {
	if e := c.validate(); e != nil {
		return kv.Event{}, e
	}
	if err := ctx.Err(); err != nil {
		return kv.Event{}, err
	}
	b, err := propose(ctx, c.Encode())
	if err != nil {
		return kv.Event{}, err
	}
	r, err := c.decodeResult(b)
	if err != nil {
		return kv.Event{}, &kv.Error{Code: kv.CodeRaftInternal, Cause: err.Error(), Err: kv.ErrOutcomeUnknown}
	}
	if r.Err != nil {
		return kv.Event{}, r.Err
	}
	return r.Event, nil
}

// A Writer has the write methods of a [kv.Store]. Each method proposes one [Command].
type Writer struct{ propose Proposer }

// NewWriter returns a Writer.
func NewWriter(propose Proposer) *Writer { return &Writer{propose: propose} }

// Set implements kv.Store.
func (w *Writer) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	return w.propose.Do(ctx, Command{
		Op: OpSet, Key: clean(key), Value: value, TTL: opts.TTL, Lease: opts.Lease, Dir: opts.Dir, Refresh: opts.Refresh,
	})
}

// Create implements kv.Store.
func (w *Writer) Create(ctx context.Context, key, value string, opts kv.CreateOptions) (kv.Event, error) {
	return w.propose.Do(ctx, Command{Op: OpCreate, Key: clean(key), Value: value, TTL: opts.TTL, Lease: opts.Lease, Dir: opts.Dir})
}

// CreateInOrder implements kv.Store.
func (w *Writer) CreateInOrder(ctx context.Context, dir, value string, opts kv.CreateOptions) (kv.Event, error) {
	return w.propose.Do(ctx, Command{Op: OpCreateInOrder, Key: clean(dir), Value: value, TTL: opts.TTL, Lease: opts.Lease, Dir: opts.Dir})
}

// Update implements kv.Store.
func (w *Writer) Update(ctx context.Context, key, value string, opts kv.UpdateOptions) (kv.Event, error) {
	return w.propose.Do(ctx, Command{Op: OpUpdate, Key: clean(key), Value: value, TTL: opts.TTL, Lease: opts.Lease, Refresh: opts.Refresh})
}

// Delete implements kv.Store.
func (w *Writer) Delete(ctx context.Context, key string, opts kv.DeleteOptions) (kv.Event, error) {
	return w.propose.Do(ctx, Command{Op: OpDelete, Key: clean(key), Dir: opts.Dir, Recursive: opts.Recursive})
}

// CompareAndSwap implements kv.Store.
func (w *Writer) CompareAndSwap(
	ctx context.Context, key, value string, cond kv.Condition, opts kv.UpdateOptions,
) (kv.Event, error) {
	return w.propose.Do(ctx, Command{
		Op: OpCompareAndSwap, Key: clean(key), Value: value, TTL: opts.TTL, Lease: opts.Lease, Refresh: opts.Refresh,
		PrevValue: cond.PrevValue, PrevIndex: cond.PrevIndex,
	})
}

// CompareAndDelete implements kv.Store.
func (w *Writer) CompareAndDelete(ctx context.Context, key string, cond kv.Condition) (kv.Event, error) {
	return w.propose.Do(ctx, Command{
		Op: OpCompareAndDelete, Key: clean(key), PrevValue: cond.PrevValue, PrevIndex: cond.PrevIndex,
	})
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// stringLen returns the number of bytes that appendString adds.
func stringLen(s string) int { return uvarintLen(uint64(len(s))) + len(s) }

// uvarintLen returns the number of bytes that binary.AppendUvarint adds: one per seven
// bits.
func uvarintLen(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }
