// Package httpapi serves the etcd v2 HTTP API for a [kv.Store].
//
//	l, err := net.Listen("tcp", "127.0.0.1:0") // etcd uses port 2379
//	url := "http://" + l.Addr().String()
//	m, err := member.Open(ctx, member.Config{Name: "one", DataDir: dir, AdvertiseClientURLs: []string{url}})
//	served := make(chan error)
//	go func() { served <- httpapi.Serve(ctx, httpapi.Config{Store: m}, l) }()
//	err = m.Close(ctx) // at the end; Serve then returns
//
// [New] returns the same API as an http.Handler. It serves these paths:
//
//	/v2/keys/...        HEAD GET PUT POST DELETE; ?wait=true watches
//	/v2/members         GET POST; PUT and DELETE of /v2/members/ID
//	/v2/members/leader  GET
//	/v2/machines        GET HEAD: all client URLs
//	/v2/auth/...        users, roles, enable; with Config.Auth
//	/v2/stats/...       GET: store; with a *member.Member also self and leader
//	/version /health    GET
//	/metrics            GET; with Config.Metrics
//	/debug/vars         GET; with Config.Profiler also /debug/pprof
//	/config/local/log   PUT: the log level; with Config.LogLevel
//	/v3/... and gRPC    the v3 API with Config.V3, which adds /livez and /readyz; else an error
//
// # Compatibility
//
// Requests, responses, status codes and headers are the same as in etcd 3.4 with its v2 API
// enabled, with these exceptions:
//
//   - Without the v3 API, /version reports 2.3.0 for the cluster, so that clients do not try it.
//   - Keys below /_strake, where package auth stores users and roles, return error 106.
//     Watches do not report their changes.
//   - Error 401, for a watch that starts before the history, has the additional header
//     X-Etcd-Oldest-Index. A watch can start from this index.
//   - If a watch can no longer deliver all events, it ends with an empty or incomplete body.
//     In etcd it stays open and reports nothing.
//   - With ?stream=true a watch of past events continues after the first event.
//   - The longest TTL is 200 years.
//
// # Two servers
//
// [API.Serve] serves plain requests for keys without net/http. This takes less CPU time, and
// half the memory per watch. All other requests go to net/http, for example requests with TLS
// or credentials. Both servers send the same responses and have the same limits. See
// internal/fastpath.
package httpapi
