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
// [Open] returns raftstore.ErrCorrupt, with file and offset, if synced data is damaged.
// [Salvage] then returns the entries that are still readable. Each entry also has a
// checksum of its own, which is verified on every read.
//
// Damage to the very last record looks like an interrupted write. Open removes the
// record and logs how many bytes were lost, see [Store.WasTorn]. To make this unlikely,
// a member writes one more record when it has been idle for a second.
//
// docs/formats.md describes the files.
package seglog
