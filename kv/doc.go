// Package kv is the interface of a replicated store: keys with watches, TTLs and compare-and-swap, as in etcd's v2 API.
//
//	store := memory.New()
//	_, err := store.Set(ctx, "/config/color", "red", kv.SetOptions{TTL: time.Hour})
//	_, err = store.CompareAndSwap(ctx, "/config/color", "blue", kv.Condition{PrevValue: "red"}, kv.UpdateOptions{})
//
//	for color, err := range kv.Follow(ctx, store, "/config/color") {
//		fmt.Println(color.Value, err) // now, and after each change
//	}
//
// # Which key space
//
// A cluster has two key spaces, which share no keys:
//
//   - Choose [Store] if each write has one key. The same code runs in a member, over the network and in a test.
//   - Choose package kv/mvcc, etcd's v3 API, if a write has several keys, or must depend on a lock. It also reads
//     the past. It runs in a member, and other processes reach it with etcd's client.
//
// # Where to get a Store
//
//	kv/member   a member of a replicated cluster, in your process, with your certificates
//	kv/cluster  the same with joins by token, for machines that choose and replace the members by themselves
//	kv/client   a client of any server of the v2 API, including etcd 3.4
//	kv/etcdv3   a client of the v3 API, for etcd 3.6 and later
//	kv/memory   a store in memory, for tests
//
// On top of any Store, [Follow] delivers the state of a key or directory after each change, [Lock] runs a function on
// one machine at a time, and [Lead] elects a leader. [Register] keeps a key alive while its process runs, and a [Leaser]
// keeps many without a write. The examples also show a queue.
//
// # The model
//
// A key is a path. A node is a file with a value or a directory with children. The store
// has one index, and each change increments it. A write can require a certain old value
// or index. A node can have a time to live. A watch delivers changes in order; it can
// start at any index that is still in the history.
//
// A store keeps each byte of a key and a value, or refuses the write: kv/client takes only UTF-8. Listings and watches
// omit names that begin with an underscore, unless they have the option Hidden. Follow has them all.
//
// For code that runs on each store, do not rely on an empty directory to remain, nor on more of an action than whether
// it writes or removes. The removals of a directory and its nodes may share one index. See package kv/etcdv3.
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package kv
