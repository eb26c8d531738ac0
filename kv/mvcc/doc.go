// Package mvcc is the key space of the etcd v3 API: flat keys with revisions, transactions, leases and
// watches. It shares no data with the v2 key space, and imports no gRPC. Package kv/rpc serves
// it to the clients of etcd.
//
//	store, err := mvcc.OpenLocal(ctx, dir, mvcc.Config{}) // or V3 of a member.Member or a node.Node
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer store.Close()
//	res, err := store.Txn(ctx, mvcc.Txn{
//		If:   []mvcc.Compare{{Span: mvcc.Key("jobs/backup"), Field: mvcc.FieldVersion, Is: mvcc.Equal, Number: 0}},
//		Then: []mvcc.Op{{Put: &mvcc.Put{Key: []byte("jobs/backup"), Value: []byte(owner)}}},
//	})
//
// [OpenLocal] is for one process, and the method V3 gives the replicated [Store]. [Store.Lock] guards a
// transaction with a lock.
//
// # Revisions
//
// An empty store has revision 1. Each request that changes keys takes the next revision. Reads and watches
// can go back to any revision since the last compaction. The history grows until [Store.Compact] or
// Config.Retention removes it.
//
// # Memory
//
// Results and events may share memory with other results and events. Do not modify their keys and values.
// The store keeps no index of the keys in memory, so it opens at once.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package mvcc
