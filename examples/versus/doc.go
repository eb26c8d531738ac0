// Command versus compares Strake's etcd with etcd 3.4: the responses of the v2 API, the speed,
// and the size that it can handle. etcd 3.4 must be on PATH. The script "all" in this folder also compares
// containers and whole machines with Docker Swarm, and the v3 API with etcd 3.7.
//
// # Responses
//
//	go test ./examples/versus
//	go test ./examples/versus -args -steps 1000000 -seed 42    takes about an hour
//
// The test starts one member of each and sends both the same requests: first the scripts in
// testdata, then random requests and watches. Status, headers and bodies must be identical,
// except for
//
//   - dates, IDs, addresses, raft index and term, expiration times, and the order of unsorted
//     listings;
//   - the intended differences in rules_test.go. The test also fails if a rule is never used.
//
// A failure prints the request and both responses. In the random part it also prints the previous
// requests, back to the last time when no watch was open.
//
// # Speed
//
//	go run ./examples/versus                                    takes three minutes
//	go run ./examples/versus --rounds 9 --duration 5s
//	go run ./examples/versus --only "put, 64" --members 3 --alone
//	go run ./examples/versus --also ./etcd-0.4.0                an earlier build of cmd/etcd, too
//
// Both clusters run on loopback with the same flags. A separate process sends requests to one
// cluster after the other, in several rounds, and the tables show the median. There are 10,000
// keys with values of 256 bytes. "Server CPU" is the CPU time of the members. "Watch" is the time
// from a write at one member to the event at another.
//
// # Size
//
//	go run ./examples/versus scale                              takes five minutes and 7 GB of disk
//	go run ./examples/versus scale --keys 1000000 --watchers 10000
//	go run ./examples/versus scale parked
//	go run ./examples/versus scale join --join-keys 10000000    takes half an hour and 3 GB of disk
//
// This writes millions of keys to disk, then opens, lists, copies and deletes them. It adds a
// member to a cluster with many keys during writes, and sends one event to many watchers. Each
// part is a separate process and prints its memory.
package main
