// Package member runs one member of a replicated key-value store, like one etcd
// process, inside a Go program. It combines raft (package raftstore) with the key
// spaces of etcd.
//
//	m, err := member.Open(ctx, member.Config{Name: "one", DataDir: dir})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer m.Close(ctx)
//	_, err = m.Set(ctx, "/greeting", "hello", kv.SetOptions{})
//
// A [Member] is a kv.Store. Every member accepts every operation. Reads return the
// state of this member unless they ask for a quorum. [Member.V3] is a second key space, for the
// etcd v3 API.
//
// The caller provides:
//
//   - a data directory that no other member uses;
//   - in a cluster of several, listeners from [Listen] that the other members reach
//     at Config.AdvertisePeerURLs;
//   - for a new cluster, the same InitialCluster and InitialClusterToken for all
//     members. A member that has data ignores both.
//
// The package serves the other members only. To serve etcd clients, call httpapi.Serve of
// package kv/httpapi.
//
// # Changing the cluster
//
//   - To add a member, call [Member.AddMember] on any member, then open the new one
//     with Config.Existing.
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
package member
