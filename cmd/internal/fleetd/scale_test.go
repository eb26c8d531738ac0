package fleetd

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/etcd"
	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/memory"
)

var (
	large  = flag.Bool("large", false, "run TestManyMachines with 1,000 machines")
	atRest = flag.Bool("idle", false, "let TestManyMachines measure the idle cluster, for five minutes")
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"engine": runEngine, "etcd": etcd.Main})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func dialStore(url string) *client.Client {
	return must(client.New(client.Config{Endpoints: []string{url}}))
}

// runEngine is a program that runs an engine and the API. Its arguments are the URLs of the store
// and of the API.
func runEngine() {
	reg := registry.New(dialStore(os.Args[1]), registry.Config{})
	go must(engine.New(engine.Config{Registry: reg, MachineID: "m0"})).Run(context.Background())
	log.Fatal(http.ListenAndServe(strings.TrimPrefix(os.Args[2], "http://"), must(api.NewServer(api.ServerConfig{Registry: reg}))))
}

// TestManyMachines runs ten units on each machine. Store, engine and agents are three processes that
// use HTTP. Only systemd is simulated.
//
//	go test ./cmd/internal/fleetd -run ManyMachines -v -large -idle
func TestManyMachines(t *testing.T) {
	machines := 80
	if *large {
		machines = 1000
	}
	units, ctx, dir, urls := 10*machines, t.Context(), t.TempDir(), proctest.FreeURLs(t, 3)
	server := proctest.Self("etcd", "--data-dir="+filepath.Join(dir, "data"),
		"--listen-client-urls="+urls[0], "--advertise-client-urls="+urls[0], "--listen-peer-urls="+urls[1])
	proctest.Start(t, server, nil)

	var started atomic.Int64
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	var killLast context.CancelFunc
	for i := range machines {
		a := must(agent.New(agent.Config{
			Registry: registry.New(dialStore(urls[0]), registry.Config{}),
			Runner:   countingRunner{memory.New(), &started},
			Machine:  record.Machine{ID: fmt.Sprint("m", i)},
		}))
		ctx, cancel := context.WithCancel(ctx)
		killLast = cancel
		running.Go(func() { _ = a.Run(ctx) })
		<-a.Joined()
	}
	leader := proctest.Self("engine", urls[0], urls[2])
	proctest.Start(t, leader, nil)
	await := func(what string, done func() bool) {
		t.Helper()
		for start := time.Now(); !done(); time.Sleep(5 * time.Millisecond) {
			if time.Since(start) > 3*time.Minute {
				t.Fatalf("timeout waiting for %s; %d units have started", what, started.Load())
			}
		}
	}
	fleet, store := must(api.NewClient(api.ClientConfig{Endpoint: urls[2]})), dialStore(urls[0])
	await("the API", func() bool { _, err := fleet.Machines(ctx); return err == nil })

	start := time.Now()
	var clients errgroup.Group
	clients.SetLimit(16)
	for i := range units {
		clients.Go(func() error {
			return fleet.PutUnit(ctx, api.Unit{
				Name: fmt.Sprintf("app%d@%d.service", i/20, i%20), DesiredState: record.Launched,
				Options: []api.Option{{Section: "Service", Name: "ExecStart", Value: fmt.Sprint("/bin/app ", i/20)}},
			})
		})
	}
	must(0, clients.Wait())
	await("all units", func() bool { return started.Load() >= int64(units) })
	await("their states", func() bool {
		states := must(registry.New(store, registry.Config{}).States(ctx, ""))
		return len(states) == units && !slices.ContainsFunc(states, func(s record.UnitState) bool { return s.State.Active != "active" })
	})
	t.Logf("%d units submitted and running on %d machines: %v", units, machines, time.Since(start).Round(time.Millisecond))

	if *atRest {
		const idle = 2 * time.Minute
		time.Sleep(3 * time.Minute) // until no watch searches the history of the start any more
		e, s := cpuTime(leader), cpuTime(server)
		time.Sleep(idle)
		t.Logf("idle engine: %.1f %% of a core", 100*float64(cpuTime(leader)-e)/float64(idle))
		t.Logf("idle store: %.1f %% of a core", 100*float64(cpuTime(server)-s)/float64(idle))
	}
	if got := started.Load(); got != int64(units) {
		t.Errorf("got %d starts, want one for each of %d units", got, units)
	}

	killLast()
	key := fmt.Sprintf("%smachines/m%d/object", registry.DefaultPrefix, machines-1)
	must(store.Set(ctx, key, "", kv.SetOptions{Refresh: true, TTL: time.Second}))
	await("the expiry", func() bool { _, err := store.Get(ctx, key, kv.GetOptions{}); return err != nil })
	start = time.Now()
	await("the lost units", func() bool { return started.Load() >= int64(units+10) })
	t.Logf("units of an expired machine running again: %v", time.Since(start).Round(time.Millisecond))
}

// cpuTime returns the processor time that a running process has used.
func cpuTime(cmd *exec.Cmd) time.Duration {
	stat := strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", cmd.Process.Pid)))))
	return time.Duration(must(strconv.Atoi(stat[13]))+must(strconv.Atoi(stat[14]))) * 10 * time.Millisecond
}

// countingRunner counts the starts. It panics if a unit is stopped.
type countingRunner struct {
	*memory.Runner
	started *atomic.Int64
}

func (r countingRunner) Start(ctx context.Context, names ...string) error {
	defer r.started.Add(int64(len(names)))
	return r.Runner.Start(ctx, names...)
}

func (countingRunner) Stop(_ context.Context, names ...string) error {
	panic(fmt.Sprint("the agent stops ", names))
}

func (r countingRunner) Unload(ctx context.Context, names ...string) error {
	return r.Stop(ctx, names...)
}
