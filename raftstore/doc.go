// Package raftstore replicates a state machine over a few members with raft. It survives
// crashes, and the loss of any minority of the members.
//
// You write three functions: apply a command, save the state, load the state. Package raftserver adds
// the log and the connections between the members:
//
//	sum := 0
//	apply := func(c raftstore.Command) []byte {
//		n, _ := strconv.Atoi(string(c.Data))
//		sum += n
//		return fmt.Append(nil, sum)
//	}
//	save := func(w io.Writer) error { _, err := fmt.Fprint(w, sum); return err }
//	load := func(r io.Reader) error { _, err := fmt.Fscan(r, &sum); return err }
//	node, err := raftserver.Open(ctx, raftserver.Config{
//		Dir:          dir,
//		URL:          url,      // such as "http://10.0.0.2:2380"
//		Initial:      founders, // the URLs of all three; a later member has Join instead
//		StateMachine: raftstore.InMemory(apply, save, load),
//	})
//	result, err := node.Propose(ctx, []byte("40")) // "40"
//
// [Node.Propose] replicates a command and returns the state machine's result, on any member. After
// [Node.ReadBarrier], a read of the local state is linearizable. examples/statemachine is a whole program, and
// package raftsim tests your state machine with crashes.
//
// The state machine must be deterministic. [InMemory] is for a state that fits into memory. For a state in files,
// implement [Snapshotter]. Before a version of your program adds a command, set Config.Levels: the command is then
// refused until all members know it.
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
// # Your own parts
//
// [Open] takes a [LogStore] such as seglog, and a [Transport] such as httppeer, which you serve on the member's URL. Give
// all members of a new cluster the same Config.Initial. A later member needs [Node.AddLearner], Config.Join and
// [Node.Promote]. A restarted member finds its cluster in its directory. examples/counter does all that by hand.
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package raftstore
