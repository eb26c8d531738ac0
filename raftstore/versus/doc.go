// Package versus measures raftstore beside hashicorp/raft with raft-wal. It is a module of its own, so that
// importers of Strake inherit neither.
//
// Three members run in one process, talk over TCP on the loopback device, and flush each write to TMPDIR. Both
// libraries have their default settings. The clients call the leader. The CPU time is that of all members.
//
//	go test -run - -bench . -benchtime 3s -count 5
package versus
