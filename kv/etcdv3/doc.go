// Package etcdv3 is a [kv.Store] on etcd's v3 API. With it, [kv.Lock] and the packages overlay and reboot run on
// etcd 3.6 and later, which have no v2 API.
//
//	c, err := clientv3.New(clientv3.Config{Endpoints: urls}) // such as "10.0.0.1:2379"
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer c.Close()
//	store := etcdv3.New(c)
//
// For a program that must work with each etcd, [Choose] finds out which API has its keys.
//
// # Keys
//
// A file is the key with its path, so etcdctl and flannel see the same keys. A directory is the prefix of its files.
// An index is a revision. A file with a TTL has a lease of its own. Keys that are no clean path stay unseen.
//
// # Differences from the other stores
//
//   - A directory goes with its last file, unless it was created with the option Dir. That option writes
//     the key "DIR/". A directory has no TTL.
//   - A watch knows only ActionSet, ActionDelete and ActionExpire. The removal of a directory arrives as
//     the removal of each node in it, all with one index.
//   - A refresh keeps the index of a file. With another TTL it changes the index, and watches deliver it.
//   - etcd raises a TTL below its minimum, which is two seconds by default.
//   - Store is no [kv.Leaser].
//
// A user needs the permission to read and write a prefix. If the user cannot read the keys above it, Store does not
// check that these are no files.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package etcdv3
