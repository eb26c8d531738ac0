package member_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// BenchmarkSet writes 256-byte values through the leader of one or three members, with
// one or many callers. It reports the CPU time per write of the whole process,
// including the callers.
func BenchmarkSet(b *testing.B) {
	for _, n := range []int{1, 3} {
		for _, callers := range []int{1, 64, 256} {
			b.Run(fmt.Sprintf("members=%d/callers=%d", n, callers), func(b *testing.B) {
				m := benchMembers(b, n)
				value := strings.Repeat("v", 256)
				var next atomic.Int64
				b.ReportAllocs()
				b.ResetTimer()
				before := processorTime(b)
				var wg sync.WaitGroup
				for range callers {
					wg.Go(func() {
						for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
							benchSet(b, m, int(i), value)
						}
					})
				}
				wg.Wait()
				b.ReportMetric(float64((processorTime(b)-before).Microseconds())/float64(b.N), "cpu-µs/op")
			})
		}
	}
}

// processorTime returns the CPU time of this process.
func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func benchSet(b *testing.B, m *member.Member, i int, value string) {
	if _, err := m.Set(context.Background(), fmt.Sprintf("/bench/%d", i%10_000), value, kv.SetOptions{}); err != nil {
		b.Error(err)
	}
}

// benchMembers opens a cluster with the default timing and returns its leader.
func benchMembers(b *testing.B, n int) *member.Member {
	var initial []raftstore.InitialMember
	var ls []net.Listener
	for i := range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		ls = append(ls, l)
		initial = append(initial, raftstore.InitialMember{Name: fmt.Sprintf("m%d", i), URLs: []string{"http://" + l.Addr().String()}})
	}
	var all []*member.Member
	for i := range n {
		m, err := member.Open(b.Context(), member.Config{
			Name: initial[i].Name, DataDir: b.TempDir(), PeerListeners: ls[i : i+1],
			AdvertisePeerURLs: initial[i].URLs, InitialCluster: initial,
		})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { m.Close(context.Background()) })
		all = append(all, m)
	}
	if err := all[0].CheckHealth(b.Context()); err != nil {
		b.Fatal(err)
	}
	for _, m := range all {
		if m.ID() == all[0].Leader() {
			return m
		}
	}
	b.Fatal("no leader")
	return nil
}

// BenchmarkVerify reads a store of 256 MiB while one caller writes. It reports the slowest write during the pass,
// and during as long a time without one.
func BenchmarkVerify(b *testing.B) {
	m, random := benchMembers(b, 1), rand.New(rand.NewPCG(0, 0))
	mustDo(b, m.WaitLevel(b.Context(), kv.MaxLevel))
	for i := range 1 << 16 {
		_, err := m.V3().Put(b.Context(), mvcc.Put{Key: fmt.Append(nil, i), Value: []byte(noise(random, 4<<10))})
		mustDo(b, err)
	}
	mustDo(b, m.V3().Defragment(b.Context()))
	slowestWrite := func(during func()) (slowest time.Duration) {
		ctx, cancel := context.WithCancel(b.Context())
		go func() { during(); cancel() }()
		for i := 0; ctx.Err() == nil; i++ {
			begin := time.Now()
			benchSet(b, m, i, "v")
			slowest = max(slowest, time.Since(begin))
		}
		return slowest
	}
	var with []time.Duration
	for b.Loop() {
		with = append(with, slowestWrite(func() {
			if err := m.Verify(b.Context()); err != nil {
				b.Error(err)
			}
		}))
	}
	without := slowestWrite(func() { time.Sleep(b.Elapsed()) })
	b.ReportMetric(slices.Max(with).Seconds()*1000, "ms-slowest-write")
	b.ReportMetric(without.Seconds()*1000, "ms-slowest-write-without")
}
