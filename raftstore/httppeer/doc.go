// Package httppeer is the HTTP transport of a raftstore cluster: it carries raft
// messages, forwarded commands and snapshots between the members.
//
// A [Transport] is both a server and a client. As an http.Handler it serves the
// paths under /raft/v1/, and it dials the other members, its peers:
//
//	transport := httppeer.New(httppeer.Config{})
//	go http.Serve(peers, transport) // peers is a net.Listener
//	node, err := raftstore.Open(ctx, raftstore.Config{
//		Dir: dir, Name: "a", Initial: members,
//		StateMachine: raftstore.InMemory(apply, save, load), Log: log, Transport: transport,
//	})
//
// You must serve the Transport with HTTP/1.1 on an address that is among the
// member's peer URLs. On shutdown stop the Node first, which stops the Transport,
// and then the server.
//
// A new member calls [Discover] to learn from a running member which cluster it
// joins. [Transport.Peers] returns statistics about the connections.
//
// # Who may contact a member
//
// A member accepts messages, snapshots and commands only from members of its
// cluster, which it knows by their id and the id of their disk. It dials only the
// peer URLs in the cluster's member list. All other senders are refused:
//
//	status  sender
//	403     is not a member
//	403     has a certificate for another host
//	409     has another disk than before; it then stops
//	410     was removed from the cluster; it then stops
//	412     is in another cluster, or expects another member at this address
//
// The log of a member that lags may not contain the newest members yet. Before
// the member refuses an unknown sender, it therefore asks the members it knows for
// the current member list. This takes at most 3 s and happens at most once a
// second. The member never asks a URL that the sender names. If all members it
// knows were replaced while it was away, it needs the URL of a current member in
// [Config].Seeds.
//
// How well a member's identity is proved depends on the connection:
//
//	plain http                  Not at all. Any host that reaches the port can read the
//	                            ids and pose as a member. Use it only on a network of
//	                            trusted hosts.
//	Config.TLS                  The certificate must be signed by an authority in the
//	                            CA file, have one of the allowed names, if any are
//	                            configured, and be valid for the host of one of the
//	                            member's peer URLs.
//	TLSConfig.AllowAnonymous    The server is verified, the client is not.
//
// With one certificate per host, a member can thus only speak for itself. With one
// certificate that lists all hosts, each member can pose as any other. Requests
// that only read, such as [Discover], need a certificate, too, but may come from a
// host that is not a member yet.
//
// # TLS
//
// Peers use TLS 1.3. The certificate of a member must be valid for the host in its
// peer URL. A member with TLS refuses peers with an http URL, and a member without
// TLS refuses peers with an https URL. Changed certificate files, and changed
// revocation lists (see [TLSConfig].Revoked), apply to new connections; open
// connections stay.
//
// Use the same [TLS] for the listener (TLS.Server) and for the client that you
// pass to [Discover] (TLS.Client).
//
// # Connections
//
// Each member opens two streams to each peer: a control stream for votes,
// heartbeats and other short messages, and a bulk stream for log entries. So a
// large append never delays a heartbeat. A stream is an HTTP/1.1 request that is
// upgraded to "strake-raft/1". After the 101 response the client sends frames, and
// the server only echoes the client's pings, one per second. The echoes measure
// the round trip and detect dead connections.
//
// Commands that a member forwards to a peer share one more connection, which is
// opened on demand. Several batches can be in flight on it. No batch is ever sent
// twice. A member that stops tells its peers which batches it did not execute.
//
// Each snapshot has a connection of its own. If it breaks, the next attempt sends
// only the files that have not arrived completely.
//
// These timeouts apply:
//
//	control stream without an echo or a ping         3 s
//	bulk stream without an echo or a ping            10 s
//	write without progress                           5 s
//	dial, including TLS and upgrade                  5 s
//	forward connection, nothing received             10 s
//	forward connection, unused                       1 min
//	snapshot, nothing received from the receiver     10 s
//	snapshot, nothing received from the sender       30 s
//
// The timeout of an echo starts with the ping, so it can take a second longer to
// detect a dead connection. A broken stream is dialled again after 50 ms, then
// after increasing delays up to 2 s, all with a jitter of half the delay. A
// new stream from the peer cuts the current delay to 50 ms. Each
// attempt uses the next of the peer's URLs. A malformed, oversized or corrupt
// frame ends its connection and has no other effect. The send queues are bounded;
// see [Transport.Send].
//
// # Measured
//
// The table shows the medians of three runs of
//
//	go test -run - -bench . -count 3 ./raftstore/httppeer
//
// Both members run in one process on two shared cores of a Xeon at 2 GHz. They use the
// loopback device.
//
//	                                               http        TLS
//	bulk messages of 256 KiB                       654 MB/s    411 MB/s
//	  allocations per message, its buffer included 2           11
//	control message, one way, median and p99       26, 89 µs   29, 97 µs
//	  while the bulk stream is full                20, 1293 µs 18, 2337 µs
//	snapshot of 128 MiB, checked and synced        257 MB/s    222 MB/s
//	processor time of both members together:
//	  message of 1 KiB and its answer              60 µs       92 µs
//	  forward of one command and its outcome       79 µs       83 µs
//	    with eight callers                         58 µs       56 µs
package httppeer
