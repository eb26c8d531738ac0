// Package node is a whole machine of a cluster: the store, the scheduler, fleet's API and the web page,
// and on request the overlay network, DNS and coordinated reboots. The program strake runs on it.
//
//	first := must(node.Open(ctx, node.Config{Dir: dir + "/a", Self: a}))
//	defer first.Close(ctx)
//	check(first.Ready(ctx))
//
//	invite := must(first.Invite(ctx, time.Hour)) // send it to the next machine
//	second := must(node.Open(ctx, node.Config{Dir: dir + "/b", Self: b, Join: invite}))
//	defer second.Close(ctx)
//	check(second.Ready(ctx))
//
// [Client.Store] then has the replicated keys, and [Client.Fleet] takes units, for example from package
// deploy. A [Node] has all methods of a [Client]. A command line tool gets a Client from [Connect].
//
// By default a node needs no root, writes only below Config.Dir, listens only at its own address, and runs
// its units as child processes. For containers and secrets, and for units that outlive your program, set
// Config.Systemd. Several nodes on one host need a name and an address each, such as 127.0.0.2.
//
// The package needs Linux.
package node
