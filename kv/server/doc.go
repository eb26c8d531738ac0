// Package server runs all that the program etcd runs: a member or a proxy, with its listeners, TLS,
// the v2 and v3 APIs, discovery, access control, /metrics and /health.
//
//	s := server.New(server.Config{
//		Member:           member.Config{DataDir: dir},
//		ListenClientURLs: []string{"http://127.0.0.1:0"}, // etcd uses port 2379
//		ListenPeerURLs:   []string{"http://127.0.0.1:0"}, // and 2380
//	})
//	stopped := make(chan error)
//	go func() { stopped <- s.Run(ctx) }()
//	info, err := s.Ready(ctx)
//	c, err := client.New(client.Config{Endpoints: info.ClientURLs}) // or any other client of etcd
//
// [New] takes one [Config]. [Server.Run] serves until its context ends, and [Server.Ready] waits until
// clients can use the server and returns its addresses. Warnings in the log name a setting by its flag
// of etcd, such as --peer-crl-file for PeerTLS.CRLFile.
//
// For a member without the HTTP API, see package member.
package server
