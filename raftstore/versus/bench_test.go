package versus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/raftserver"
)

const members = 3

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A starter starts a cluster whose members count their bytes, and returns the call that replicates a command.
type starter func(tb testing.TB, applied *atomic.Int64) (propose func([]byte) error)

var libraries = []struct {
	name  string
	start starter
}{{"raftstore", startRaftstore}, {"hashicorp", startHashicorp}}

func startRaftstore(tb testing.TB, applied *atomic.Int64) func([]byte) error {
	var listeners []net.Listener
	var urls []string
	for range members {
		l := must(net.Listen("tcp", "127.0.0.1:0"))
		listeners = append(listeners, l)
		urls = append(urls, "http://"+l.Addr().String())
	}
	apply := func(c raftstore.Command) []byte {
		applied.Add(int64(len(c.Data)))
		return nil
	}
	var nodes []*raftstore.Node
	for i, l := range listeners {
		state := raftstore.InMemory(apply, func(io.Writer) error { return nil }, func(io.Reader) error { return nil })
		n := must(raftserver.Open(tb.Context(), raftserver.Config{Dir: tb.TempDir(), URL: urls[i], Listener: l, Initial: urls, StateMachine: state}))
		tb.Cleanup(func() { _ = n.Close(context.Background()) })
		nodes = append(nodes, n)
	}
	leader := awaitLeader(tb, nodes, func(n *raftstore.Node) bool { return n.Status().Leader == n.Status().ID })
	return func(command []byte) error {
		_, err := leader.Propose(tb.Context(), command)
		return err
	}
}

type counter struct{ applied *atomic.Int64 }

func (c counter) Apply(l *raft.Log) any               { return c.applied.Add(int64(len(l.Data))) }
func (c counter) Snapshot() (raft.FSMSnapshot, error) { return c, nil }
func (counter) Restore(r io.ReadCloser) error         { return r.Close() }
func (counter) Persist(s raft.SnapshotSink) error     { return s.Close() }
func (counter) Release()                              {}

func startHashicorp(tb testing.TB, applied *atomic.Int64) func([]byte) error {
	var transports []*raft.NetworkTransport
	var all raft.Configuration
	for i := range members {
		t := must(raft.NewTCPTransport("127.0.0.1:0", nil, 3, 10*time.Second, io.Discard))
		transports = append(transports, t)
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint(i)), Address: t.LocalAddr()})
	}
	var nodes []*raft.Raft
	for i, t := range transports {
		cfg := raft.DefaultConfig()
		cfg.LocalID = all.Servers[i].ID
		cfg.Logger = hclog.NewNullLogger()
		log := must(wal.Open(tb.TempDir(), wal.WithLogger(cfg.Logger)))
		cached := must(raft.NewLogCache(512, log)) // as in Consul and Nomad
		n := must(raft.NewRaft(cfg, counter{applied}, cached, log, raft.NewInmemSnapshotStore(), t))
		must(0, n.BootstrapCluster(all).Error())
		tb.Cleanup(func() { _ = errors.Join(n.Shutdown().Error(), log.Close()) })
		nodes = append(nodes, n)
	}
	leader := awaitLeader(tb, nodes, func(n *raft.Raft) bool { return n.State() == raft.Leader })
	return func(command []byte) error { return leader.Apply(command, time.Minute).Error() }
}

func awaitLeader[Node any](tb testing.TB, nodes []Node, leads func(Node) bool) Node {
	i := -1
	await(tb, "a leader", func() bool {
		i = slices.IndexFunc(nodes, leads)
		return i >= 0
	})
	return nodes[i]
}

func await(tb testing.TB, what string, isThere func() bool) {
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	for !isThere() {
		if wait.Sleep(ctx, 5*time.Millisecond) != nil {
			tb.Fatal("waiting for " + what)
		}
	}
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func load(tb testing.TB, propose func([]byte) error, commands, clients, size int) {
	var left atomic.Int64
	left.Store(int64(commands))
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for left.Add(-1) >= 0 {
				if err := propose(make([]byte, size)); err != nil {
					tb.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
}

func TestEachMemberAppliesEachCommand(t *testing.T) {
	for _, library := range libraries {
		var applied atomic.Int64
		load(t, library.start(t, &applied), 100, 4, 128)
		await(t, "all bytes in "+library.name, func() bool { return applied.Load() == members*100*128 })
	}
}

func BenchmarkPropose(b *testing.B) {
	for _, clients := range []int{1, 64} {
		for _, size := range []int{128, 4096} {
			for _, library := range libraries {
				b.Run(fmt.Sprintf("clients=%d/bytes=%d/%s", clients, size, library.name), func(b *testing.B) {
					var applied atomic.Int64
					propose := library.start(b, &applied)
					before := cpuTime()
					b.ResetTimer()
					load(b, propose, b.N, clients, size)
					b.StopTimer()
					b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "op/s")
					await(b, "the followers", func() bool { return applied.Load() == int64(members*b.N*size) })
					b.ReportMetric(float64((cpuTime()-before).Microseconds())/float64(b.N), "cpu-us/op")
				})
			}
		}
	}
}
