//go:build !race

package member_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
)

// Each case stores 160 MiB, and then lets it go with at most 144 MiB more memory than the process has.
const largeKeys, largeValue, spareMemory = 160, 1 << 20, 144 << 20

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func capMemory() {
	status := orPanic(os.ReadFile("/proc/self/status"))
	limit := orPanic(strconv.ParseUint(string(regexp.MustCompile(`VmData:\s*(\d+)`).FindSubmatch(status)[1]), 10, 64))<<10 + spareMemory
	orPanic(0, syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: limit, Max: limit}))
}

func eachLarge(do func(key, value string)) {
	value := strings.Repeat("x", largeValue)
	for i := range largeKeys {
		do(fmt.Sprint("/big/", i), value)
	}
}

func fillV3(ctx context.Context, m *member.Member, lease kv.LeaseID) {
	eachLarge(func(key, value string) {
		orPanic(m.V3().Put(ctx, mvcc.Put{Key: []byte(key), Value: []byte(value), Lease: lease}))
	})
	capMemory()
}

var largeCases = map[string]func(context.Context, *member.Member){
	"range": func(ctx context.Context, m *member.Member) {
		fillV3(ctx, m, 0)
		orPanic(m.V3().Delete(ctx, mvcc.Delete{Span: mvcc.Prefix("/big/")}))
	},
	"lease": func(ctx context.Context, m *member.Member) {
		l := orPanic(m.V3().Grant(ctx, mvcc.Lease{TTL: time.Hour}))
		fillV3(ctx, m, l.ID)
		orPanic(m.V3().Revoke(ctx, l.ID))
	},
	"batch": func(ctx context.Context, m *member.Member) {
		fillV3(ctx, m, 0)
		var all sync.WaitGroup
		eachLarge(func(key, _ string) {
			all.Go(func() {
				orPanic(m.V3().Put(ctx, mvcc.Put{Key: []byte(key), KeepValue: true}))
				orPanic(m.V3().Delete(ctx, mvcc.Delete{Span: mvcc.Key(key)}))
			})
		})
		all.Wait()
	},
	"v2 lease": func(ctx context.Context, m *member.Member) {
		l := orPanic(m.Grant(ctx, time.Hour))
		eachLarge(func(key, value string) { orPanic(m.Set(ctx, key, value, kv.SetOptions{Lease: l.ID})) })
		capMemory()
		orPanic(0, m.Revoke(ctx, l.ID))
	},
}

// runLarge is the process of one case. It ends like a crash, so that the next one applies the log again.
func runLarge(ctx context.Context, name, dir string) {
	if largeCases[name] == nil {
		capMemory()
	}
	m := orPanic(member.Open(ctx, member.Config{DataDir: dir, CacheBytes: 32 << 20, HeartbeatInterval: 20 * time.Millisecond, ElectionTimeout: 30 * time.Second}))
	<-m.Ready()
	orPanic(0, m.WaitLevel(ctx, kv.MaxLevel))
	if run := largeCases[name]; run != nil {
		run(ctx, m)
	}
	left := orPanic(m.V3().Range(ctx, mvcc.Range{Span: mvcc.Prefix(""), CountOnly: true})).Count
	dirs, _ := m.Get(ctx, "/big", kv.GetOptions{Quorum: true}) // only v2 has the directory
	fmt.Println("keys left:", int(left)+len(dirs.Node.Nodes))
	orPanic(0, syscall.Kill(os.Getpid(), syscall.SIGKILL))
}

func TestLargeDeletionsAndTheirReplayNeedLittleMemory(t *testing.T) {
	if name, dir, isChild := strings.Cut(os.Getenv("STRAKE_TEST_LARGE"), "="); isChild {
		runLarge(t.Context(), name, dir)
	}
	if !labtest.Enabled() {
		t.Skip("writing a gigabyte needs STRAKE_LAB=on")
	}
	for name := range largeCases {
		dir := t.TempDir()
		for _, step := range []string{name, "replay"} {
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
			cmd.Env = append(os.Environ(), "STRAKE_TEST_LARGE="+step+"="+dir, "GOGC=50", "GOMAXPROCS=2", "MALLOC_ARENA_MAX=1")
			if out, _ := cmd.CombinedOutput(); string(out) != "keys left: 0\n" {
				t.Fatalf("%s, step %s: got\n%.1000s\nwant that no keys are left", name, step, out)
			}
		}
	}
}
