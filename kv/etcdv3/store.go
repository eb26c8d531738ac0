package etcdv3

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/strakeproject/strake/kv"
)

// timeout limits each call but a running watch. etcd's client would wait for a server for ever.
const timeout = 10 * time.Second

// Store implements [kv.Store]. Its methods are safe for concurrent use. Each call ends after ten seconds.
//
// A write reads its key, decides as the other stores do, and commits in a transaction that requires the same state.
// It repeats these steps if another client was faster.
type Store struct{ client *clientv3.Client }

var _ kv.Store = (*Store)(nil)

// New returns a Store. It sends no request. The caller closes the client.
func New(c *clientv3.Client) *Store { return &Store{c} }

// state is what a write knows about its key.
type state struct {
	key      string
	revision int64
	file     *mvccpb.KeyValue // nil unless the key is one
	below    []*mvccpb.KeyValue
	// fileAbove is a file that has the name of a directory of the key, or "".
	fileAbove string
	// unchanged holds while all that is true.
	unchanged []clientv3.Cmp
}

func (st state) isDir() bool  { return st.file == nil && (len(st.below) > 0 || st.key == "/") }
func (st state) exists() bool { return st.file != nil || st.isDir() }

func (st state) hasChildren() bool {
	return slices.ContainsFunc(st.below, func(e *mvccpb.KeyValue) bool { return string(e.Key) != prefixOf(st.key) })
}

func (st state) fail(code kv.Code, cause string) error {
	return &kv.Error{Code: code, Cause: cause, Index: uint64(st.revision)}
}

// missing returns the error for a key that does not exist.
func (st state) missing() error {
	if st.fileAbove != "" {
		return st.fail(kv.CodeNotDir, st.fileAbove)
	}
	return st.fail(kv.CodeKeyNotFound, st.key)
}

// prefixOf returns the prefix of the keys below a directory. It is also the key of an empty directory.
func prefixOf(dir string) string {
	if dir == "/" {
		return dir
	}
	return dir + "/"
}

// inspect reads the state of a key.
func (s *Store) inspect(ctx context.Context, key string) (state, error) {
	return s.read(ctx, key, nil, clientv3.WithKeysOnly(), clientv3.WithLimit(2))
}

// read gets a key, the keys above it and those below it, all at one revision.
func (s *Store) read(ctx context.Context, key string, consistency []clientv3.OpOption, ofBelow ...clientv3.OpOption) (st state, err error) {
	var above []string // the nearest first
	for dir := kv.Parent(key); dir != "/"; dir = kv.Parent(dir) {
		above = append(above, dir)
	}
	get := func(key string, options ...clientv3.OpOption) clientv3.Op {
		return clientv3.OpGet(key, slices.Concat(options, consistency)...)
	}
	var resp *clientv3.TxnResponse
	for ; ; above = above[:len(above)-1] {
		reads := []clientv3.Op{get(key), get(prefixOf(key), append(ofBelow, clientv3.WithPrefix())...)}
		for _, dir := range above {
			reads = append(reads, get(dir, clientv3.WithCountOnly()))
		}
		resp, err = s.client.Txn(ctx).Then(reads...).Commit()
		if len(above) == 0 || !errors.Is(err, rpctypes.ErrPermissionDenied) {
			break
		}
	}
	if err != nil {
		return st, failure(ctx, key, err, kv.ErrNotApplied)
	}
	st = state{key: key, revision: resp.Header.Revision, below: resp.Responses[1].GetResponseRange().Kvs}
	if found := resp.Responses[0].GetResponseRange().Kvs; len(found) > 0 && key != "/" {
		st.file = found[0]
	}
	st.unchanged = []clientv3.Cmp{
		clientv3.Compare(clientv3.ModRevision(key), "=", st.file.GetModRevision()),
		clientv3.Compare(clientv3.CreateRevision(prefixOf(key)), "<", st.revision+1).WithPrefix(),
	}
	for i, dir := range above {
		if resp.Responses[2+i].GetResponseRange().Count > 0 {
			st.fileAbove = dir
		}
		st.unchanged = append(st.unchanged, clientv3.Compare(clientv3.CreateRevision(dir), "<", st.revision+1))
	}
	return st, nil
}

// errOvertaken means that another client has changed the state since inspect.
var errOvertaken = errors.New("the key has changed")

// change calls write with the state of a key, until write is not overtaken.
func (s *Store) change(ctx context.Context, op, key string, write func(context.Context, state) (kv.Event, error)) (kv.Event, error) {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	for {
		var ev kv.Event
		st, err := s.inspect(ctx, kv.Clean(key))
		if err == nil {
			ev, err = write(ctx, st)
		}
		if err == nil {
			return ev, nil
		}
		if !errors.Is(err, errOvertaken) {
			return kv.Event{}, fmt.Errorf("%s %s: %w", op, key, err)
		}
	}
}

// commit writes if the state is unchanged, and returns the new revision.
func (s *Store) commit(ctx context.Context, st state, writes ...clientv3.Op) (uint64, error) {
	resp, err := s.client.Txn(ctx).If(st.unchanged...).Then(writes...).Commit()
	switch {
	case err != nil:
		return 0, failure(ctx, st.key, err, kv.ErrOutcomeUnknown)
	case !resp.Succeeded:
		return 0, errOvertaken
	}
	return uint64(resp.Header.Revision), nil
}

var errTimeout = fmt.Errorf("etcd gives no answer for %v", timeout)

func isFaultOfEtcd(cause error) bool { return isAny(cause, errTimeout, errOutage) }

func withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, timeout, errTimeout)
}

// failure translates an error of etcd's client. The outcome counts unless the server has refused the request.
func failure(ctx context.Context, key string, err, outcome error) error {
	switch {
	case isAny(err, rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrAuthFailed):
		return &kv.Error{Code: kv.CodeUnauthorized, Cause: key, Err: err}
	case isAny(err, rpctypes.ErrRequestTooLarge, rpctypes.ErrLeaseTTLTooLarge):
		return &kv.Error{Code: kv.CodeInvalidField, Cause: key, Err: err}
	case ctx.Err() != nil && !isFaultOfEtcd(context.Cause(ctx)):
		return fmt.Errorf("%w: %w", outcome, ctx.Err())
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	}
	return &kv.Error{Code: kv.CodeRaftInternal, Cause: key, Err: fmt.Errorf("%w: %w", outcome, err)}
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
