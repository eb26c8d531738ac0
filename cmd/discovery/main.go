// Command discovery serves discovery tokens, with which the members of a new etcd cluster
// find each other. It replaces discovery.etcd.io.
//
//	discovery --data-dir /var/lib/discovery --host https://discovery.example.com
//	curl https://discovery.example.com/new?size=3    # prints the URL of a new token
//	etcd --discovery https://discovery.example.com/TOKEN ...
//
// With --data-dir, the program stores the tokens in this directory. Without it, the program stores
// them in the etcd cluster at --etcd. It has no TLS and no rate limit: put a reverse proxy in
// front of it if it is public, and set --host to the URL of the proxy.
//
// Each flag can also be set by an environment variable: DISC_ADDR, DISC_HOST, DISC_ETCD and
// DISC_DATA_DIR. A flag overrides its variable. The exit status is 0 after SIGTERM or SIGINT,
// 2 for an invalid flag and 1 for other errors.
package main

import "github.com/strakeproject/strake/cmd/internal/discovery"

func main() { discovery.Main() }
