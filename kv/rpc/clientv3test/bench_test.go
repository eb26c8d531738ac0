package clientv3test

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/strakeproject/strake/internal/testing/certtest"
)

var value = base64.StdEncoding.EncodeToString(randomBytes(192))

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

func benchKey(i int) string { return fmt.Sprintf("/registry/pods/%07d", i) }

func fill(b *testing.B, c *clientv3.Client, keys int) {
	for first := 0; first < keys; first += 100 {
		var ops []clientv3.Op
		for i := range 100 {
			ops = append(ops, clientv3.OpPut(benchKey(first+i), string(randomBytes(len(value)))))
		}
		must(c.Txn(b.Context()).Then(ops...).Commit())
	}
}

// usage returns the processor time and the resident memory of the node, see proc_pid_stat(5).
func (n *node) usage() (cpu time.Duration, mib float64) {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.process.Process.Pid)))), ") ")
	field := func(number int) int { return must(strconv.Atoi(strings.Fields(rest)[number-3])) }
	return time.Duration(field(14)+field(15)) * 10 * time.Millisecond, float64(field(24)*os.Getpagesize()) / (1 << 20)
}

func cpuOf(nodes []*node) (sum time.Duration) {
	for _, n := range nodes {
		cpu, _ := n.usage()
		sum += cpu
	}
	return sum
}

type sender func(c *grpc.ClientConn, number int)

// load sends requests from many goroutines for half a second. It returns their rate, and the processor time
// that the nodes have used for each, in microseconds.
func load(nodes []*node, conns []*grpc.ClientConn, clients int, send sender) (rate, cpu float64) {
	before, start := cpuOf(nodes), time.Now()
	var sent atomic.Int64
	var all sync.WaitGroup
	for client := range clients {
		all.Go(func() {
			for time.Since(start) < 500*time.Millisecond {
				send(conns[client%len(conns)], int(sent.Add(1)))
			}
		})
	}
	all.Wait()
	n := float64(sent.Load())
	return n / time.Since(start).Seconds(), float64((cpuOf(nodes) - before).Microseconds()) / n
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}

// BenchmarkRequests runs each load on Strake and on etcd in turns, with 10,000 keys and four connections to the
// leader. One iteration is one turn.
func BenchmarkRequests(b *testing.B) {
	const keys = 10_000
	defer debug.SetGCPercent(debug.SetGCPercent(1600)) // the client takes less from the servers
	ctx, kinds := b.Context(), []string{"strake", "etcd"}
	key := func(i, offset int) []byte { return []byte(benchKey(i*7919%(keys-100) + offset)) }
	put := func(c *grpc.ClientConn, i int) {
		must(pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: key(i, 0), Value: []byte(value)}))
	}
	get := func(c *grpc.ClientConn, i int) { must(pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: key(i, 0)})) }
	list := func(c *grpc.ClientConn, i int) {
		must(pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: key(i, 0), RangeEnd: key(i, 100)}))
	}
	txn := func(c *grpc.ClientConn, i int) {
		exists := &pb.Compare{Key: key(i, 0), Result: pb.Compare_GREATER, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{}}
		write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key(i, 0), Value: []byte(value)}}}
		must(pb.NewKVClient(c).Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{exists}, Success: []*pb.RequestOp{write}}))
	}
	lease := func(c *grpc.ClientConn, i int) {
		id := must(pb.NewLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})).ID
		must(pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "/leased/", i), Lease: id}))
		must(pb.NewLeaseClient(c).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
	}
	watched := func(c *grpc.ClientConn, i int) {
		must(pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "/watched/", i%1000), Value: []byte(value)}))
	}
	ca := certtest.New(b)
	cert, certKey := ca.Issue(b, "server", "127.0.0.1")
	b.Setenv(tlsVariable, ca.File()+":"+cert+":"+certKey)
	mutual := ca.Client(b, "client")
	mutual.ServerName = "127.0.0.1"
	bare, _ := startCluster(b, "floor", 1)
	toBare := []*grpc.ClientConn{bare[0].dial()}
	for _, size := range []int{1, 3} {
		b.Run(fmt.Sprint("members=", size), func(b *testing.B) {
			var nodes [2][]*node
			var plain, secure [2][]*grpc.ClientConn
			for i, kind := range kinds {
				var c *clientv3.Client
				nodes[i], c = startCluster(b, kind, size)
				fill(b, c, keys)
				leader := leaderOf(b, c, nodes[i])
				for range 4 {
					conn := must(grpc.NewClient(leader.address+tlsPort, grpc.WithTransportCredentials(credentials.NewTLS(mutual))))
					b.Cleanup(func() { conn.Close() })
					plain[i], secure[i] = append(plain[i], leader.dial()), append(secure[i], conn)
				}
				for range 10 {
					go drain(must(pb.NewWatchClient(leader.dial()).Watch(b.Context())), "/watched/", "/watched0")
				}
			}
			for _, l := range []struct {
				name    string
				clients int
				send    sender
				conns   [2][]*grpc.ClientConn
			}{
				{"get", 1, get, plain},
				{"get", 64, get, plain},
				{"range100", 64, list, plain},
				{"put", 1, put, plain},
				{"put", 64, put, plain},
				{"put", 256, put, plain},
				{"txn", 1, txn, plain},
				{"txn", 64, txn, plain},
				{"lease", 64, lease, plain},
				{"watch10", 64, watched, plain},
				{"tls-get", 64, get, secure},
				{"tls-put", 64, put, secure},
			} {
				b.Run(fmt.Sprintf("%s/clients=%d", l.name, l.clients), func(b *testing.B) {
					var rates, cpu [2][]float64
					var least []float64
					for turn := 0; b.Loop(); turn++ {
						if size == 1 && l.clients == 1 {
							_, used := load(bare, toBare, 1, l.send)
							least = append(least, used)
						}
						for _, i := range []int{turn % 2, 1 - turn%2} {
							rate, used := load(nodes[i], l.conns[i], l.clients, l.send)
							rates[i], cpu[i] = append(rates[i], rate), append(cpu[i], used)
						}
					}
					for i, kind := range kinds {
						b.ReportMetric(median(rates[i]), kind+"-op/s")
						b.ReportMetric(median(cpu[i]), kind+"-µs/op")
					}
					b.ReportMetric(median(rates[0])/median(rates[1]), "ratio")
					b.ReportMetric(median(cpu[0])/median(cpu[1]), "cpu-ratio")
					if least != nil {
						b.ReportMetric(median(least)/median(cpu[1]), "floor-ratio")
					}
					b.ReportMetric(0, "ns/op")
				})
			}
		})
	}
}

// drain watches a range until the stream ends.
func drain(stream pb.Watch_WatchClient, from, to string) {
	create := &pb.WatchCreateRequest{Key: []byte(from), RangeEnd: []byte(to)}
	for err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err == nil; {
		_, err = stream.Recv()
	}
}

// BenchmarkMemory reports the resident memory of one new member right after 70,000 writes of 64 clients to 10,000 keys,
// with 50 MB of values, and after a rest. One iteration is one turn.
func BenchmarkMemory(b *testing.B) {
	kinds := []string{"strake", "etcd"}
	var started, filled, rested [2][]float64
	var members [2][]*node
	for b.Loop() {
		for i, kind := range kinds {
			nodes, c := startCluster(b, kind, 1)
			_, before := nodes[0].usage()
			var writers sync.WaitGroup
			for writer := range 64 {
				writers.Go(func() {
					for n := writer; n < 70_000; n += 64 {
						must(c.Put(b.Context(), benchKey(n*7919%10_000), string(randomBytes(715))))
					}
				})
			}
			writers.Wait()
			_, after := nodes[0].usage()
			started[i], filled[i] = append(started[i], before), append(filled[i], after)
			members[i] = append(members[i], nodes[0])
		}
	}
	time.Sleep(*rest)
	for i, kind := range kinds {
		for _, n := range members[i] {
			_, mib := n.usage()
			rested[i] = append(rested[i], mib)
		}
		b.ReportMetric(median(rested[i]), kind+"-MiB-rested")
		b.ReportMetric(median(started[i]), kind+"-MiB-started")
		b.ReportMetric(median(filled[i]), kind+"-MiB-filled")
	}
	b.ReportMetric(0, "ns/op")
}

// dial returns a connection without the retries of clientv3, whose cost would hide that of the servers.
func (n *node) dial() *grpc.ClientConn {
	conn := must(grpc.NewClient(strings.TrimPrefix(clientURL(n.address), "http://"), grpc.WithTransportCredentials(insecure.NewCredentials())))
	n.t.Cleanup(func() { conn.Close() })
	return conn
}

// BenchmarkRestart measures the time from the start after a kill to the first read, with a million keys.
func BenchmarkRestart(b *testing.B) {
	for _, kind := range []string{"strake", "etcd"} {
		b.Run("server="+kind, func(b *testing.B) {
			nodes, c := startCluster(b, kind, 1)
			fill(b, c, 1_000_000)
			_, filled := nodes[0].usage()
			for b.Loop() {
				nodes[0].kill()
				nodes[0].start()
				await(b, "the port", nodes[0].listens)
				nodes[0].connect()
			}
			_, restarted := nodes[0].usage()
			b.ReportMetric(filled, "MiB-filled")
			b.ReportMetric(restarted, "MiB-restarted")
		})
	}
}

// compare reports the median processor time of Strake and of etcd for a step, which returns that time.
func compare(b *testing.B, prepare func(*node, *clientv3.Client) (step func() time.Duration)) {
	kinds := []string{"strake", "etcd"}
	var steps []func() time.Duration
	for _, kind := range kinds {
		nodes, c := startCluster(b, kind, 1)
		steps = append(steps, prepare(nodes[0], c))
	}
	var cpu [2][]float64
	for b.Loop() {
		for i, step := range steps {
			cpu[i] = append(cpu[i], step().Seconds())
		}
	}
	for i, kind := range kinds {
		b.ReportMetric(median(cpu[i]), kind+"-cpu-s")
	}
	b.ReportMetric(0, "ns/op")
}

// BenchmarkResume lets 2,000 watches of single keys resume over 50,000 revisions of other keys, after a restart.
// It ends when each has got the one event of its key.
func BenchmarkResume(b *testing.B) {
	const watches, revisions = 2000, 50_000
	ctx := b.Context()
	compare(b, func(n *node, c *clientv3.Client) func() time.Duration {
		var writers sync.WaitGroup
		for writer := range 50 {
			writers.Go(func() {
				for i := writer; i < revisions; i += 50 {
					must(c.Put(ctx, benchKey(i), value))
				}
			})
		}
		writers.Wait()
		var last []clientv3.Op
		for i := range watches {
			if last = append(last, clientv3.OpPut(fmt.Sprint("/watched/", i), "")); len(last) == 100 {
				must(c.Txn(ctx).Then(last...).Commit())
				last = nil
			}
		}
		return func() time.Duration {
			n.kill()
			n.start()
			await(b, "the port", n.listens)
			n.connect()
			before, _ := n.usage()
			stream := must(pb.NewWatchClient(n.dial()).Watch(ctx))
			go func() {
				for i := range watches {
					create := &pb.WatchCreateRequest{Key: fmt.Append(nil, "/watched/", i), StartRevision: 2}
					must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
				}
			}()
			for events := 0; events < watches; {
				events += len(must(stream.Recv()).Events)
			}
			after, _ := n.usage()
			return after - before
		}
	})
}

// BenchmarkPages lists 100,000 keys with history in pages of 500, at the last revision and after a write elsewhere.
func BenchmarkPages(b *testing.B) {
	ctx := b.Context()
	for _, writes := range []int{0, 1} {
		b.Run(fmt.Sprint("writes=", writes), func(b *testing.B) {
			compare(b, func(n *node, c *clientv3.Client) func() time.Duration {
				fill(b, c, 100_000)
				fill(b, c, 100_000)
				return func() time.Duration {
					revision := must(c.Put(ctx, "/other", "")).Header.Revision
					for range writes {
						must(c.Put(ctx, "/other", ""))
					}
					before, _ := n.usage()
					for key, more := "/registry/", true; more; {
						page := must(c.Get(ctx, key, clientv3.WithRange("/registry0"), clientv3.WithLimit(500), clientv3.WithRev(revision)))
						key, more = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", page.More
					}
					after, _ := n.usage()
					return after - before
				}
			})
		})
	}
}
