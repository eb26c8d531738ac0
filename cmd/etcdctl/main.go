// Command etcdctl reads, writes and watches keys over the etcd v2 API. It also manages
// members, users, roles and backups.
//
//	etcdctl set /config/app '{"port": 80}'
//	etcdctl watch /config/app --forever
//
// Commands, flags, output and exit statuses are those of etcdctl 3.4 with ETCDCTL_API=2.
// With ETCDCTL_API=3 it has the commands get, put, del, watch, endpoint and snapshot of the v3 API.
package main

import "github.com/strakeproject/strake/cmd/internal/etcdctl"

func main() { etcdctl.Main() }
