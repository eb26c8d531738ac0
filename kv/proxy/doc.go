// Package proxy forwards requests of the etcd v2 API to the members of a cluster. A machine without a
// member can run a proxy, so that its programs use a local address.
//
//	p, err := proxy.New(proxy.Config{PeerURLs: urls}) // such as http://10.0.0.1:2380
//	go http.Serve(listener, p)
//	err = p.Run(ctx)
//
// [Proxy.Run] regularly gets the list of members from one of the peer URLs. It stores the peer URLs of all
// members in Config.File for the next start. The proxy sends each request to one member. If that member
// cannot be reached, it tries the next one. It retries a write only if the first member cannot have
// received it.
package proxy
