package mvcc_test

import (
	"context"
	"fmt"
	"log"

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
