// Package raftstore replicates a state machine over a few members with raft. It survives
// crashes, and the loss of any minority of the members.
//
// You write three functions: apply a command, save the state, load the state. The package brings
// raft, the log and the connections between the members:
//
//	sum := 0
//	apply := func(c raftstore.Command) []byte {
//		n, _ := strconv.Atoi(string(c.Data))
//		sum += n
//		return fmt.Append(nil, sum)
//	}
//	save := func(w io.Writer) error { _, err := fmt.Fprint(w, sum); return err }
//	load := func(r io.Reader) error { _, err := fmt.Fscan(r, &sum); return err }
//	node, err := raftstore.Open(ctx, raftstore.Config{
//		Dir: dir, Name: "a", Initial: members, // the same list on each member
//		StateMachine: raftstore.InMemory(apply, save, load), Log: log, Transport: transport,
//	})
//	result, err := node.Propose(ctx, []byte("40")) // "40"
//
// The Example is the complete program. examples/counter has three members and an HTTP API.
//
// # What you get
//
// A [Node]. [Node.Propose] replicates a command and returns the state machine's result, on any
// member. After [Node.ReadBarrier] a read of the local state is linearizable.
// [Node.AddLearner], [Node.Promote] and [Node.Remove] change the members. [Node.Close] ends the
// node.
//
// # What you owe
//
//   - A deterministic state machine. [InMemory] makes one of three functions, for a state that
//     fits into memory. For a state in files implement [Snapshotter].
//   - A directory for each member, a [LogStore] such as seglog, and a [Transport] such as
//     httppeer, which you serve on the member's URL.
//   - The same Config.Initial on all members of a new cluster. A member that joins later needs
//     AddLearner first, and Config.Join. A restarted member finds both in its directory.
//
// # What is promised
//
//   - Propose returns a result when a majority has the command on disk and this member has
//     applied it.
//   - An error says whether the command was certainly not applied, so that a retry is safe
//     (ErrDropped and others), or may be applied (ErrOutcomeUnknown).
//   - Every member applies the same commands in the same order, each once.
//   - After a restart reads show at least what they showed before; see [Open].
//   - [Command].Stamp never decreases, and no wall clock moves it.
//   - A member stops if its disk fails. A leader loses its leadership if its disk hangs.
//   - If the state machine is a [Verifier], damaged data reaches no other member and no backup.
//   - The cluster refuses a removed member. It also refuses a member whose disk was replaced,
//     because that member may have forgotten a vote. For this check the leader records the id
//     of each member's disk in the log, soon after the first start. A member that has not yet
//     applied this record accepts any disk. So a member that was down since the first start
//     could form a majority with a member whose disk was wiped.
//
// # Upgrades
//
// The members of a cluster may run different versions of your program. Before a version adds a command,
// set Config.Levels, see [Levels]. The command is then refused until all members know it.
//
// # How a command travels
//
//  1. Propose puts it into a queue. A follower sends it to the leader's queue.
//  2. The leader's raft loop puts all commands in the queue into one log entry.
//  3. The append goroutine writes and syncs the entry, while it is sent to the other members.
//  4. When a majority has it on disk, the apply goroutine gives it to the state machine and
//     completes the caller.
//
// While an entry is not committed, new commands gather for the next one, for a millisecond at
// most. The callers of a large entry get the same time to share the next one. So entries grow with
// the load, and no command waits on an idle cluster.
//
// # How fast it is
//
// The table shows the medians of
//
//	go test -run - -bench . -count 3 ./raftstore
//
// All members run in one process on 2 shared cores of a Xeon at 2 GHz. Their logs are on one
// disk, where a synced append takes about 125 µs. Messages stay in memory, and a command has
// 256 bytes. The figures are medians.
//
//	                                   1 member    3 members
//	1 proposer, median latency         219 µs      448 µs
//	256 proposers, commands/s          138,000     67,000
//	  CPU of all members, each         8.4 µs      16 µs
//	128 readers a core, ReadBarrier/s              477,000
//
// The machine is shared, so these numbers vary by a third from one hour to the next.
//
// The benchmarks of internal/bigstate measure how fast a member opens, copies and sends a
// state of 1 GiB.
//
// # Testing
//
// raftsim is a network and a disk in memory for tests of your own state machine.
// This package's own tests simulate whole clusters step by step. A seed decides when
// crashes, partitions, snapshots and changes of membership happen. To run more seeds:
//
//	go test ./raftstore -run Simulated -raftstore.seeds=10000
package raftstore
