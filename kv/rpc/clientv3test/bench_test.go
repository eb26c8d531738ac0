package clientv3test

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var value = strings.Repeat("0123456789abcdef", 16)

func benchKey(i int) string { return fmt.Sprintf("/registry/pods/%07d", i) }

func fill(b *testing.B, c *clientv3.Client, keys int) {
	for first := 0; first < keys; first += 100 {
		var ops []clientv3.Op
		for i := range 100 {
			ops = append(ops, clientv3.OpPut(benchKey(first+i), value))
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

// BenchmarkRequests runs each load on Strake and then on etcd. Both have one member and 10,000 keys.
func BenchmarkRequests(b *testing.B) {
	const keys = 10_000
	var nodes []*node
	for _, kind := range []string{"strake", "etcd"} {
		started, c := startCluster(b, kind, 1)
		fill(b, c, keys)
		nodes = append(nodes, started...)
	}
	put := func(i int) clientv3.Op { return clientv3.OpPut(benchKey(i), value) }
	get := func(i int) clientv3.Op { return clientv3.OpGet(benchKey(i)) }
	list := func(i int) clientv3.Op { return clientv3.OpGet(benchKey(i), clientv3.WithRange(benchKey(i+100))) }
	for _, load := range []struct {
		name    string
		clients int
		op      func(int) clientv3.Op
	}{{"put", 1, put}, {"put", 64, put}, {"put", 256, put}, {"get", 1, get}, {"get", 64, get}, {"range100", 64, list}} {
		for _, n := range nodes {
			conns := []*clientv3.Client{n.connect(), n.connect(), n.connect(), n.connect()}
			b.Run(fmt.Sprintf("%s/clients=%d/server=%s", load.name, load.clients, n.kind), func(b *testing.B) {
				before, _ := n.usage()
				var next atomic.Int64
				var clients sync.WaitGroup
				for client := range load.clients {
					clients.Go(func() {
						for i := int(next.Add(1)); i <= b.N; i = int(next.Add(1)) {
							must(conns[client%len(conns)].Do(b.Context(), load.op(i*7919%(keys-100))))
						}
					})
				}
				clients.Wait()
				after, _ := n.usage()
				b.ReportMetric(float64(after-before)/float64(b.N), "server-ns/op")
			})
		}
	}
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
