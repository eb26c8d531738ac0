package clientv3test

import (
	"encoding/base64"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

var (
	servers = flag.String("servers", "strake,etcd", "servers of BenchmarkLoads: strake, etcd, or the path of a program with etcd's flags")
	rest    = flag.Duration("rest", time.Minute, "time from the last load to the last look at the memory")
	only    = flag.String("loads", "", "regular expression that selects the loads of BenchmarkLoads; reads need the puts before them")
	perfDir = flag.String("perf", "", "folder that gets a profile of each server and load of BenchmarkLoads; needs perf")
)

// BenchmarkLoads gives each server a new cluster of three, and runs all loads on it in order. So a load pays for
// the work that earlier ones have left, and all stores hold the same data. One iteration is one round.
func BenchmarkLoads(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(1600)) // the client takes less from the servers
	kinds := strings.Split(*servers, ",")
	results := &table{columns: kinds, cells: map[[2]string][]float64{}}
	var resting sync.WaitGroup
	for round := 0; b.Loop(); round++ {
		for turn := range kinds {
			kind := kinds[(round+turn)%len(kinds)]
			nodes, _ := startCluster(b, kind, 3)
			d := newDriver(b, nodes)
			for _, l := range loads {
				if !must(regexp.MatchString(*only, l.name)) {
					continue
				}
				stopProfile := startProfile(nodes, l.name)
				before, start := cpuOf(nodes), time.Now()
				done := float64(l.run(d))
				results.add(l.name+": a second", kind, done/time.Since(start).Seconds())
				results.add(l.name+": µs of CPU", kind, float64((cpuOf(nodes)-before).Microseconds())/done)
				stopProfile()
			}
			results.add("MiB at the peak", kind, memoryOf(nodes, "VmHWM"))
			resting.Go(func() {
				time.Sleep(*rest)
				results.add("MiB at rest", kind, memoryOf(nodes, "VmRSS"))
				for _, n := range nodes {
					n.kill()
				}
			})
			time.Sleep(time.Second) // for the compactions of this server
		}
	}
	resting.Wait()
	results.print()
	b.ReportMetric(0, "ns/op")
}

// Each load does a fixed amount of work, and returns the number of its requests or events.
var loads = []struct {
	name string
	run  func(*driver) int
}{
	{"put 256 bytes, 10,000 keys", func(d *driver) int { return d.put(25_000, "/small/", 10_000, 256) }},
	{"put 4 KiB, 2,000 keys", func(d *driver) int { return d.put(15_000, "/medium/", 2000, 4<<10) }},
	{"range of 100 keys, 256 bytes", func(d *driver) int { return d.list(8000, "/small/", 10_000, 100) }},
	{"range of 100 keys, 4 KiB", func(d *driver) int { return d.list(2000, "/medium/", 2000, 100) }},
	{"put 4 KiB, 200 keys", func(d *driver) int { return d.put(3000, "/hot/", 200, 4<<10) }},
	{"range of 100 keys, 4 KiB, often replaced", func(d *driver) int { return d.list(2000, "/hot/", 200, 100) }},
	{"transaction of 4 puts", func(d *driver) int { return d.txn(12_000, "/small/", 10_000, 4) }},
	{"get", func(d *driver) int { return d.get(40_000, "/small/", 10_000) }},
	{"watch events, 256 bytes", func(d *driver) int { return d.watch(8000, "/watched/", 45, 1, 256) }},
	{"watch events, 900 watches", func(d *driver) int { return d.watch(600, "/shared/", 9, 100, 256) }},
	{"watch events, 4 KiB", func(d *driver) int { return d.watch(3000, "/medium/", 18, 1, 4<<10) }},
	{"put 64 KiB, 200 keys", func(d *driver) int { return d.put(1500, "/large/", 200, 64<<10) }},
}

// A driver has 64 clients on three connections to each member.
type driver struct {
	b     *testing.B
	conns []*grpc.ClientConn
	text  []byte // random; the values are parts of it
}

func newDriver(b *testing.B, nodes []*node) *driver {
	d := &driver{b: b, text: base64.StdEncoding.AppendEncode(nil, randomBytes(8<<20))}
	for range 3 {
		for _, n := range nodes {
			d.conns = append(d.conns, n.dial())
		}
	}
	return d
}

func (d *driver) send(requests int, request func(pb.KVClient)) int {
	var sent atomic.Int64
	var clients sync.WaitGroup
	for i := range 64 {
		clients.Go(func() {
			c := pb.NewKVClient(d.conns[i%len(d.conns)])
			for sent.Add(1) <= int64(requests) {
				request(c)
			}
		})
	}
	clients.Wait()
	return requests
}

func numbered(prefix string, i int) []byte { return fmt.Appendf(nil, "%s%07d", prefix, i) }

func (d *driver) value(size int) []byte { return d.text[rand.N(len(d.text)-size):][:size] }

func (d *driver) put(requests int, prefix string, keys, size int) int {
	return d.send(requests, func(c pb.KVClient) {
		must(c.Put(d.b.Context(), &pb.PutRequest{Key: numbered(prefix, rand.N(keys)), Value: d.value(size)}))
	})
}

func (d *driver) txn(requests int, prefix string, keys, puts int) int {
	return d.send(requests, func(c pb.KVClient) {
		txn, first := &pb.TxnRequest{}, rand.N(keys)
		for i := range puts {
			put := &pb.PutRequest{Key: numbered(prefix, (first+i*keys/puts)%keys), Value: d.value(256)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		must(c.Txn(d.b.Context(), txn))
	})
}

func (d *driver) get(requests int, prefix string, keys int) int {
	return d.send(requests, func(c pb.KVClient) {
		must(c.Range(d.b.Context(), &pb.RangeRequest{Key: numbered(prefix, rand.N(keys))}))
	})
}

func (d *driver) list(requests int, prefix string, keys, length int) int {
	return d.send(requests, func(c pb.KVClient) {
		first := rand.N(keys - length)
		must(c.Range(d.b.Context(), &pb.RangeRequest{Key: numbered(prefix, first), RangeEnd: numbered(prefix, first+length)}))
	})
}

// watch opens streams with some watches each. It returns when each watch has got the events of all puts.
func (d *driver) watch(puts int, prefix string, streams, watches, size int) int {
	create := &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
	var watchers sync.WaitGroup
	for i := range streams {
		stream := must(pb.NewWatchClient(d.conns[i%len(d.conns)]).Watch(d.b.Context()))
		for range watches {
			must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
			must(stream.Recv())
		}
		watchers.Go(func() {
			for events := 0; events < puts*watches; {
				events += len(must(stream.Recv()).Events)
			}
		})
	}
	d.put(puts, prefix, 1000, size)
	watchers.Wait()
	return puts * streams * watches
}

// startProfile records the nodes with perf, which also sees the kernel. It does nothing without the flag -perf.
func startProfile(nodes []*node, load string) (stop func()) {
	if *perfDir == "" {
		return func() {}
	}
	var pids []string
	for _, n := range nodes {
		pids = append(pids, fmt.Sprint(n.process.Process.Pid))
	}
	file := filepath.Join(*perfDir, filepath.Base(nodes[0].kind)+" "+load)
	perf := exec.Command("perf", "record", "-g", "--no-buildid", "--pid", strings.Join(pids, ","), "--output", file)
	must(0, perf.Start())
	time.Sleep(200 * time.Millisecond) // perf does not tell when it records
	return func() {
		must(0, perf.Process.Signal(os.Interrupt))
		_ = perf.Wait() // it ends by the signal
	}
}

// memoryOf returns the mean of a field in /proc/PID/status, in MiB.
func memoryOf(nodes []*node, field string) float64 {
	var sum float64
	for _, n := range nodes {
		status := must(os.ReadFile(fmt.Sprintf("/proc/%d/status", n.process.Process.Pid)))
		_, line, _ := strings.Cut(string(status), field+":")
		var kib float64
		must(fmt.Sscan(line, &kib))
		sum += kib
	}
	return sum / 1024 / float64(len(nodes))
}

// A table collects the figures of all rounds, and prints their medians.
type table struct {
	columns []string

	mu    sync.Mutex
	rows  []string
	cells map[[2]string][]float64 // by row and column
}

func (t *table) add(row, column string, figure float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !slices.Contains(t.rows, row) {
		t.rows = append(t.rows, row)
	}
	cell := [2]string{row, column}
	t.cells[cell] = append(t.cells[cell], figure)
}

func (t *table) print() {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer func() { _ = w.Flush() }() // it writes to the terminal
	for _, column := range t.columns {
		fmt.Fprintf(w, "%s\t", filepath.Base(column))
	}
	fmt.Fprintln(w)
	for _, row := range t.rows {
		for _, column := range t.columns {
			fmt.Fprintf(w, "%.1f\t", median(t.cells[[2]string{row, column}]))
		}
		fmt.Fprintln(w, " ", row)
	}
}
