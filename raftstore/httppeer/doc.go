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
// Package raftserver does all this with one call.
//
// A new member calls [Discover] to learn from a running member which cluster it
// joins. [Transport.Peers] returns statistics about the connections.
// docs/formats.md describes the protocol and its timeouts.
//
// # Who may contact a member
//
// A member accepts messages, snapshots and commands only from members of its
// cluster, see [Transport.ServeHTTP]. It dials only the peer URLs in the cluster's
// member list. How well a member's identity is proved depends on the connection:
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
// certificate that lists all hosts, each member can pose as any other.
//
// Use the same [TLS] for Config.TLS, for the listener (TLS.Server) and for the client
// that you pass to [Discover] (TLS.Client).
package httppeer
