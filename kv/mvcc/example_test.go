package mvcc_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
)

func Example() {
	ctx, dir := context.Background(), "" // in memory
	store, err := mvcc.OpenLocal(ctx, dir, mvcc.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	for _, owner := range []string{"m1", "m2"} {
		res, err := store.Txn(ctx, mvcc.Txn{
			If:   []mvcc.Compare{{Span: mvcc.Key("jobs/backup"), Field: mvcc.FieldVersion, Is: mvcc.Equal, Number: 0}},
			Then: []mvcc.Op{{Put: &mvcc.Put{Key: []byte("jobs/backup"), Value: []byte(owner)}}},
		})
		fmt.Println(owner, res.Succeeded, err)
	}
	for changes, err := range store.Watch(ctx, mvcc.Watch{Span: mvcc.Prefix("jobs/"), From: 1}) {
		if err != nil {
			log.Fatal(err)
		}
		first := changes.Events[0].KeyValue
		fmt.Printf("%s=%s at revision %d\n", first.Key, first.Value, first.ModRevision)
		break
	}
	// Output:
	// m1 true <nil>
	// m2 false <nil>
	// jobs/backup=m1 at revision 2
}

// A transaction takes effect only while its process holds the lock.
func ExampleStore_Lock() {
	ctx := context.Background()
	store := must(mvcc.OpenLocal(ctx, "", mvcc.Config{}))
	defer store.Close()

	err := store.Lock(ctx, "locks/bank", kv.LockOptions{}, func(ctx context.Context, held mvcc.Compare) error {
		result, err := store.Txn(ctx, mvcc.Txn{
			If: []mvcc.Compare{held},
			Then: []mvcc.Op{
				{Put: &mvcc.Put{Key: []byte("bank/a"), Value: []byte("60")}},
				{Put: &mvcc.Put{Key: []byte("bank/b"), Value: []byte("40")}},
			},
		})
		if err == nil && !result.Succeeded {
			return kv.ErrLockLost
		}
		return err
	})
	fmt.Println(must(store.Range(ctx, mvcc.Range{Span: mvcc.Prefix("bank/")})).Count, "accounts, error:", err)
	// Output: 2 accounts, error: <nil>
}

// A lease ends all its keys at once. A compaction ends their history.
func ExampleStore_Grant() {
	ctx := context.Background()
	store := must(mvcc.OpenLocal(ctx, "", mvcc.Config{}))
	defer store.Close()

	lease := must(store.Grant(ctx, mvcc.Lease{TTL: time.Minute}))
	put := must(store.Put(ctx, mvcc.Put{Key: []byte("web/m1"), Value: []byte("10.0.0.1:80"), Lease: lease.ID}))
	revoked := must(store.Revoke(ctx, lease.ID))

	now := mvcc.Range{Span: mvcc.Prefix("web/")}
	before := mvcc.Range{Span: mvcc.Prefix("web/"), Revision: put.Revision}
	fmt.Println("now:", must(store.Range(ctx, now)).Count, "before:", must(store.Range(ctx, before)).Count)
	if err := store.Compact(ctx, revoked); err != nil {
		log.Fatal(err)
	}
	_, err := store.Range(ctx, before)
	fmt.Println("compacted:", errors.Is(err, mvcc.ErrCompacted))
	// Output:
	// now: 0 before: 1
	// compacted: true
}
