// Package tree is the key space of the etcd v2 API: files, directories, TTLs,
// conditional writes and watches. It is a state machine for raft and keeps its
// data in Pebble.
//
// A single process uses a [Local], which needs no cluster. The public package kv/tree shows a small part of it.
//
// In a cluster each member has a [Tree], and a [raftstore.Node] applies the raft
// log to it. Package kv/member combines the two. A program that does this itself must
//
//   - write with a [Writer]. It has the write methods of kv.Store, encodes each
//     call as a [Command] for the log, and decodes the result that Apply returned.
//   - read with [Tree.Get], [Tree.List] and [Tree.Watch], from any goroutine. They
//     return the state that this member has applied.
//   - expire nodes on the leader: call [Tree.WaitDue] in a loop and propose an
//     [OpExpire] command each time it returns. Only this command removes expired
//     nodes, so all members remove a node at the same log entry.
//   - for leases, call [Tree.ExpireLeases] in a loop on the leader, and pass each renewal to
//     its [Tree.RenewLease] through [raftstore.Node.AskLeader].
//
// # Owning a Tree
//
// The owner of a Tree, usually the raftstore.Node, calls Open once, then Apply with
// the same commands in the same order on every member, then Close. In between it may
// copy the state with Checkpoint and replace it with Install; see
// [raftstore.Snapshotter].
//
// # Durability
//
// Each Apply commits one Pebble batch, which includes the position in the raft log.
// Pebble's write-ahead log is disabled. After a crash the database may lack the latest
// batches, and raft applies their log entries again.
//
// If the disk fails or is full, the Tree stops writing. Apply, Flush, Checkpoint and
// Close then return the error; reads still work.
//
// # Memory
//
// The buffers grow with the data and the load, up to a limit. Ten million keys of 256 bytes, on a
// virtual machine with two cores of a Xeon at 2 GHz, without cgo:
//
//	write all, in batches of 500             36,000/s
//	open                                     0.11 s, RSS 23 MB
//	read a random key                        95 µs
//	list all recursively                     22 s, RSS at most 603 MB
//	Checkpoint during writes                 0.04 s, slowest write 14 ms
//	open the copy                            0.03 s
//	remove 1,000 directories recursively     3.6 s, RSS at most 443 MB
//
// With 100,000 watches of one key, each read by its own goroutine, RSS is 563 MB. An
// event delays the next write by 31 ms and reaches all watches within 0.5 s. To
// repeat the measurement:
//
//	go run ./examples/versus scale
//
// # Cost of a write
//
// A set writes the record of its node. All sets of one log entry share one record of
// the changelog, which holds the values before and after. Cost of setting 256 bytes,
// flushes and compactions included, in batches of ten, on the same machine; medians:
//
//	keys         CacheBytes    CPU time    written to disk    allocations
//	10,000          default       12 µs              340 B              3
//	1,000,000       default       20 µs              650 B              5
//	1,000,000       128 MiB       29 µs              790 B              5
//
// To repeat the measurement:
//
//	go test -run - -bench 'Apply//batch=10$' -benchtime 300000x -count 3 ./kv/internal/tree
package tree
