// Package member runs one member of a replicated key-value store, like one etcd
// process, inside a Go program. It combines raft (package raftstore) with the key
// spaces of etcd.
//
//	cluster, err := member.ParseCluster(list) // "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380,c=https://10.0.0.3:2380"
//	m, err := member.Open(ctx, member.Config{
//		Name: "a", DataDir: dir, InitialCluster: cluster,
//		PeerCertFile: certFile, PeerKeyFile: keyFile, PeerCAFile: caFile,
//	})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer m.Close(ctx)
//	err = m.WaitReady(ctx) // for a majority
//	_, err = m.Set(ctx, "/greeting", "hello", kv.SetOptions{})
//
// A cluster of one member needs only a DataDir. examples/store is a whole program.
//
// A [Member] is a kv.Store. Every member accepts every operation. Reads return the
// state of this member unless they ask for a quorum. [Member.V3] is a second key space, with transactions.
//
// Give each member a directory of its own, and all founders the same InitialCluster and InitialClusterToken. A member
// that has data ignores both. The package serves only the other members: for etcd's clients, use kv/httpapi and kv/rpc.
//
// # Changing the cluster
//
//   - To add a member, call [Member.AddMember] on any member, then open the new one
//     with Config.Join.
//   - To replace a member that lost its disk, remove it with [Member.RemoveMember] and
//     add it again.
//   - To move a member to other URLs, call [Member.UpdateMember].
//   - If a majority is lost permanently, open one of the remaining members with
//     Config.ForceNewCluster. It continues alone with its data.
//
// [CopyDir] and [Backup] copy the data of a running member from its files. [Restore]
// creates a member from a backup.
//
// # Time
//
// TTLs follow the cluster's own clock, not the wall clock. Each new leader continues the
// clock of the previous leader. After all members were down, the clock is advanced by the
// time that has passed on the wall clock, but by at most one day. While the leader's
// machine is suspended, the clock stands still.
//
// Clients see expiration times in the leader's wall time. After a wrong wall clock is set
// right, the next write also corrects the expiration times.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package member
