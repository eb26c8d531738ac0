// Package raftserver runs one member of a raftstore cluster with one call: it opens the log, serves the other members,
// and joins the cluster.
//
//	node, err := raftserver.Open(ctx, raftserver.Config{
//		Dir:          dir,
//		URL:          url,      // such as "https://10.0.0.2:2380"
//		Initial:      founders, // the URLs of all three; a later member has Join instead
//		CertFile:     certFile,
//		KeyFile:      keyFile,
//		CAFile:       caFile,
//		StateMachine: raftstore.InMemory(apply, save, load),
//	})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer node.Close(ctx)
//	result, err := node.Propose(ctx, []byte("40"))
//
// The result is a [raftstore.Node]. examples/statemachine is a whole program.
//
// # Changing the members
//
//   - To add a member, open it with Config.Join. It gets its vote when it has caught up.
//   - To remove a member, call Node.Remove on any member.
//   - To replace a member that has lost its directory, remove it, and let it join again.
//   - To restart a member, Dir and StateMachine are enough, and the files for TLS.
//   - To give a member a new address, restart it with the new URL.
//   - If all addresses change, also give each member the new list, as Initial or as Join. DNS names spare you that.
//
// # The bad day
//
//   - [raftstore.Node.Backup] writes the state while the member runs, and [Restore] makes a new cluster from it.
//   - [Recover] goes on with one member after the loss of the majority.
//
// # Who may join
//
// With a CAFile, each holder of a certificate from that authority may join, at a host that its certificate names. So give
// the cluster an authority of its own. Without TLS, each host that reaches a member may join, read and write.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package raftserver
