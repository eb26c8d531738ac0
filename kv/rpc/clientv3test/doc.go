// Package clientv3test checks the v3 API with the real clients of etcd, and against etcd itself. It is a
// module of its own, so that importers of Strake inherit none of these dependencies.
//
// The tests with Patroni and Kubernetes skip unless these programs are on PATH. To compare the speed:
//
//	go test -run - -bench Requests -benchtime 7x
//	go test -run - -bench Loads -benchtime 3x -servers strake,etcd,/path/to/an/earlier/etcd
//	go test -run - -bench Restart -benchtime 3x
package clientv3test
