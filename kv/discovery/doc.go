// Package discovery finds the members of a new cluster, with the discovery protocol of etcd or in
// DNS. It also contains a discovery service like discovery.etcd.io.
//
//	token, err := discovery.New(discovery.Config{URL: url}) // https://discovery.example.com/TOKEN
//	defer token.Close()
//	cluster, err := token.Join(ctx, discovery.Self{
//		ID: 0x2a, Name: "n1", PeerURLs: []string{"http://10.0.0.1:2380"},
//	})
//
// # Discovery protocol
//
// An operator requests a [Token] for a cluster of a certain size, and gives its URL to all members.
// [Token.Join] registers a member, waits until all members have registered, and returns their names
// and URLs in the format of --initial-cluster. [Token.Wait] only waits; it is for proxies. Each token
// works for one cluster. Call Join only at the first start of a member.
//
// A token is a directory in a key-value store. The file _config/size contains the size of the
// cluster. Every other file is a member. If too many members register, the first
// ones form the cluster.
//
// # Discovery service
//
// A [Server] creates tokens and gives members access to them:
//
//	/new?size=3          creates a token and returns its URL
//	/TOKEN  /TOKEN/ID    keys below /_etcd/registry/TOKEN
//	/TOKEN/_config/size  size of the cluster, read only
//	/health              reports whether the service can create tokens
//
// # DNS
//
// [SRV] reads the members from the records _etcd-server-ssl._tcp and _etcd-server._tcp of a domain.
package discovery
