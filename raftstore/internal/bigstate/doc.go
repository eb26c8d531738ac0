// Package bigstate measures members with a state of 1 GiB, in 1 Mi values. It contains only
// benchmarks. Each run loads a new state in a separate process, and then kills that process. This
// takes half a minute and 4 GiB of disk below TMPDIR:
//
//	go test -run - -bench . ./raftstore/internal/bigstate
//
// The metrics and their targets:
//
//	reopen          reopen-ms      < 1000   from kill -9 during writes to a linearizable read
//	checkpoint      checkpoint-ms  < 200    with 4 clients; the median
//	join            MB/s                    from the start of a new member until it has the
//	                                        state, with 4 clients
//	                %-of-disk      >= 60    of the speed of a sequential write in the same run
//	                p99-ratio      < 3      latency of the clients during and before the join
//
// One run on two shared cores of a Xeon at 2 GHz, with a disk that writes 350 MB/s. It misses the
// targets of the reopen and of the speed of a join:
//
//	reopen          1,041 ms
//	checkpoint      109 ms; the p99 latency of the clients grows 2.1 times, to 19 ms
//	join            174 MB/s, 50 % of the disk; the p99 latency of the clients grows from 16 to 19 ms
//
// All members and clients share one process and one disk, so they slow each other down.
//
// The processors limit a join, mostly because the kernel copies each byte four times. Each sync covers 2 MiB.
// Larger syncs make the join faster and the clients slower; see httppeer.Config.SnapshotRate.
package bigstate
