// Package httpapi serves the etcd v2 HTTP API for a [kv.Store].
//
//	l, err := net.Listen("tcp", "127.0.0.1:0") // etcd uses port 2379
//	url := "http://" + l.Addr().String()
//	m, err := member.Open(ctx, member.Config{Name: "one", DataDir: dir, AdvertiseClientURLs: []string{url}})
//	served := make(chan error)
//	go func() { served <- httpapi.Serve(ctx, httpapi.Config{Store: m}, l) }()
//	err = m.Close(ctx) // at the end; Serve then returns
//
// Then etcdctl, package kv/client and other clients of etcd can use the keys at url. The store can
// also be any other kv.Store, such as kv/memory in a test. [New] returns the same API as an http.Handler.
//
// The API serves keys, watches, members, statistics, /version and /health. The statistics self and
// leader need a *member.Member. Fields of [Config] add users and roles, metrics and profiles.
//
// Config.V3 adds the v3 API of package kv/rpc on the same port. Without it, /version reports 2.3.0 for
// the cluster, so that clients do not try that API. Package kv/server sets up all that etcd serves.
//
// Requests, responses, status codes and headers are those of etcd 3.4 with its v2 API enabled.
// docs/api.md lists the paths and the few differences.
package httpapi
