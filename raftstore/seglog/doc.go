// Package seglog stores a raft log in append-only segment files. It implements
// raftstore.LogStore:
//
//	log, err := seglog.Open(ctx, seglog.Config{Dir: filepath.Join(dir, "log")})
//	node, err := raftstore.Open(ctx, raftstore.Config{
//		Dir: dir, Name: "a", Initial: members,
//		StateMachine: raftstore.InMemory(apply, save, load), Log: log, Transport: transport,
//	})
//
// Without a Node, call Append from one goroutine at a time, and Close at the end.
// After a disk error the Store cannot be used any more. [Copy] copies a log, also
// while it is in use.
//
// # Crashes and damage
//
// Append writes each group of changes as one record. After a crash, Open finds the
// record either completely or not at all. What was synced before the crash is
// never lost.
//
// Open reads the records up to the first invalid one. It must then distinguish a write
// that the crash interrupted from damage to synced data. Each record therefore
// contains how much of the segment was synced when it was written. If a later record
// shows that the invalid one was synced, the log is damaged, and Open returns
// raftstore.ErrCorrupt with file and offset. Otherwise Open removes the invalid record
// and all that follow it.
//
// Damage to the very last record looks like an interrupted write. Open removes the
// record and logs how many bytes were lost. To make this unlikely, a member writes one
// more record when it has been idle for a second.
//
// Each entry also has a checksum of its own, which is verified on every read.
//
// # Files
//
// Segment files have 16 MiB. They grow in steps, so that a small log takes little
// space. When all entries of a segment are trimmed, its file is reused for a later
// segment, because overwriting a file costs less than extending a new one. Up to two
// files wait for reuse, until [Store.Shrink] removes them. The header of each segment
// contains the state of the log at that point, so that older segments can be removed.
//
// An Append is one write and, with sync, one fdatasync, in the caller's goroutine. It
// allocates only the index of the entries in memory, 12 bytes each.
//
// # Measured
//
// On two shared cores of a Xeon at 2 GHz, wall time and processor time of each synced Append:
//
//	go test -run - -bench Append -benchtime 2000x -count 2 ./raftstore/seglog
//
//	1 x 300 B, new files       119-125 us, 35 us
//	1 x 300 B, reused files    127-149 us, 39-59 us
//	16 x 4 KiB, new files      324-363 us, 91-118 us
//	16 x 4 KiB, reused files   280-317 us, 72-77 us
//
// Most of the time is spent in the write and the sync. Open reads 1.7 GB/s.
package seglog
