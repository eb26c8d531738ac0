// Package raftsim simulates a network and disks in memory. Use it to test a state machine of
// your own with crashes and partitions:
//
//	disk, net := raftsim.NewDisk(), raftsim.NewNetwork()
//	log, err := seglog.Open(ctx, seglog.Config{Dir: "log", FS: disk.FS()})
//	return raftstore.Open(ctx, raftstore.Config{
//		Dir: "member", FS: disk.FS(), Log: log, Transport: net.DiskTransport(disk),
//		Name: "a", Initial: []raftstore.InitialMember{{Name: "a", URLs: []string{"sim://a"}}},
//		StateMachine: counter(),
//	})
//
// [Network] cuts connections between members and delays messages. [Disk] loses power, returns
// errors, hangs or slows down. The state must be on the same disk: raftstore.InMemory uses
// Config.FS, and a Pebble database needs disk.PebbleFS().
//
// To crash a member, cut it off, call [Disk.Crash] and Node.Close, and open it again. Ignore
// results that it returns between Crash and Close: a real process would be dead.
//
// [TestLogStore] tests a LogStore of your own.
//
// In a testing/synctest bubble, hours of elections and timeouts take seconds.
package raftsim
