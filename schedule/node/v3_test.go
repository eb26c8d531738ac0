//go:build linux

package node_test

import (
	"context"
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/schedule/node"
)

func TestAMemberLeadsToItsTransactionsAndASpareSaysWhyNot(t *testing.T) {
	t.Parallel()
	first := start(t, config(t, "a"), nil)
	store := must(first.V3())
	check(store.Lock(limited(t), "lock", kv.LockOptions{}, func(ctx context.Context, held mvcc.Compare) error {
		put := mvcc.Op{Put: &mvcc.Put{Key: []byte("a"), Value: []byte("1")}}
		result, err := store.Txn(ctx, mvcc.Txn{If: []mvcc.Compare{held}, Then: []mvcc.Op{put}})
		if !result.Succeeded {
			t.Error("the transaction of the holder has not succeeded")
		}
		return err
	}))
	start(t, config(t, "b"), first)
	start(t, config(t, "c"), first)
	if _, err := start(t, config(t, "d"), first).V3(); !errors.Is(err, node.ErrNoMember) {
		t.Errorf("on the fourth machine: got %v, want ErrNoMember", err)
	}
}
