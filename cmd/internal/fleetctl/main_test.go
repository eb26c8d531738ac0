package fleetctl

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/process"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "12") // the tests mostly wait; the command line overrides this
	testscript.Main(m, map[string]func(){"fleetctl": Main})
}

// TestScripts runs fleetctl against a cluster in the test process. The cluster has a store in
// memory, the API on a Unix socket, and the machines that the script adds. Commands:
//
//	machine DIGIT [k=v...]   add a machine with an engine; its ID is 32 times the digit; cpu=N
//	                         is its capacity, name=NAME its name, btrfs=yes a fact, other pairs
//	                         are its metadata
//	pool VOLUME DIGIT DIGIT  record a group with backups, its source and the holder of a current copy
//	point VOLUME DIGIT APP   record a group whose point "before" has the data of release 1
//	leave DIGIT              remove the machine
//	break ROUTE              set $BROKEN to an endpoint at which this route fails
//	repeat ROUTE             set $BROKEN to an endpoint that delivers each POST to this route twice
//	unregistered             set $BROKEN to a server that has not registered its machine
//	sshd IP                  start an SSH server on $SSHPORT for the key in $WORK/.ssh
//	await UNIT DIGIT STATE   wait until systemd on the machine reports this state of the unit
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:       "testdata/script",
		Condition: canLogIn,
		Setup: func(env *testscript.Env) error {
			c, err := newCluster(filepath.Join(env.WorkDir, ".fleet.sock"))
			if err != nil {
				return err
			}
			env.Defer(func() {
				if err := c.close(); err != nil {
					t.Errorf("close cluster: %v", err)
				}
			})
			env.Values["cluster"] = c
			env.Setenv("FLEETCTL_ENDPOINT", "unix://"+c.socket)
			env.Setenv("TZ", "UTC")
			env.Setenv("ETCD", c.etcd)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"machine": func(ts *testscript.TestScript, neg bool, args []string) {
				ts.Check(ts.Value("cluster").(*cluster).join(args[0], args[1:]))
			},
			"leave": func(ts *testscript.TestScript, neg bool, args []string) {
				ts.Check(ts.Value("cluster").(*cluster).leave(args[0]))
			},
			"pool": func(ts *testscript.TestScript, neg bool, args []string) {
				ts.Check(ts.Value("cluster").(*cluster).recordGroup(args[0], machineID(args[1]), machineID(args[2])))
			},
			"point": func(ts *testscript.TestScript, neg bool, args []string) {
				ts.Check(ts.Value("cluster").(*cluster).recordPoint(args[0], machineID(args[1]), record.ApplicationName(args[2])))
			},
			"break": func(ts *testscript.TestScript, neg bool, args []string) {
				proxy := ts.Value("cluster").(*cluster).breakRoute(args[0])
				ts.Defer(proxy.Close)
				ts.Setenv("BROKEN", proxy.URL)
			},
			"repeat": func(ts *testscript.TestScript, neg bool, args []string) {
				proxy := ts.Value("cluster").(*cluster).repeatRoute(args[0])
				ts.Defer(proxy.Close)
				ts.Setenv("BROKEN", proxy.URL)
			},
			"unregistered": func(ts *testscript.TestScript, neg bool, args []string) {
				handler, err := api.NewServer(api.ServerConfig{Registry: ts.Value("cluster").(*cluster).reg, Ready: make(chan struct{})})
				ts.Check(err)
				server := httptest.NewServer(handler)
				ts.Defer(server.Close)
				ts.Setenv("BROKEN", server.URL)
			},
			"sshd": func(ts *testscript.TestScript, neg bool, args []string) { startSSHD(ts, args[0]) },
			"await": func(ts *testscript.TestScript, neg bool, args []string) {
				ts.Check(ts.Value("cluster").(*cluster).await(args[0], args[1], args[2]))
			},
		},
	})
}

// cluster is the cluster that fleetctl controls.
type cluster struct {
	socket  string
	etcd    string // URL of the store
	store   *memory.Store
	reg     *registry.Registry
	cancel  context.CancelFunc
	running sync.WaitGroup
	errs    chan error // of servers, engines and agents

	mu       sync.Mutex
	machines map[string]*machine // by ID; guarded by mu
}

type machine struct {
	runner *process.Runner
	agent  *agent.Agent
}

func newCluster(socket string) (*cluster, error) {
	store := memory.New()
	ctx, cancel := context.WithCancel(context.Background())
	c := &cluster{
		socket:   socket,
		store:    store,
		reg:      registry.New(store, registry.Config{SecretKey: rand.Text()}),
		cancel:   cancel,
		errs:     make(chan error, 100),
		machines: make(map[string]*machine),
	}
	server, err := api.NewServer(api.ServerConfig{Registry: c.reg, Version: version, Journal: c})
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		return nil, err
	}
	c.running.Go(func() { c.errs <- server.Serve(ctx, l) })
	keys, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	c.etcd = "http://" + keys.Addr().String()
	srv := &http.Server{Handler: httpapi.New(httpapi.Config{Store: store})}
	c.running.Go(func() {
		if err := srv.Serve(keys); !errors.Is(err, http.ErrServerClosed) {
			c.errs <- err
		}
	})
	context.AfterFunc(ctx, func() { srv.Close() })
	return c, nil
}

func (c *cluster) close() error {
	c.cancel()
	var all error
	for digit := range c.machines {
		all = errors.Join(all, c.leave(digit))
	}
	c.running.Wait()
	close(c.errs)
	for err := range c.errs {
		all = errors.Join(all, err)
	}
	return errors.Join(all, c.store.Close())
}

// proxy returns a handler that passes each request to the API.
func (c *cluster) proxy() http.Handler {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "localhost"})
	proxy.Transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.socket)
	}}
	return proxy
}

// repeatRoute starts a proxy for the API that sends each POST to one route twice, and returns the second answer.
func (c *cluster) repeatRoute(route string) *httptest.Server {
	proxy := c.proxy()
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, route) {
			body, _ := io.ReadAll(r.Body) // the API refuses a part
			r.Body = io.NopCloser(bytes.NewReader(body))
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			r.Body = io.NopCloser(bytes.NewReader(body))
		}
		proxy.ServeHTTP(w, r)
	}))
}

// breakRoute starts a proxy for the API that answers one route with an error.
func (c *cluster) breakRoute(route string) *httptest.Server {
	proxy := c.proxy()
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, route) {
			http.Error(w, "out of order", http.StatusInternalServerError)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}))
}

func machineID(digit string) string { return strings.Repeat(digit, 32) }

// join adds a machine with an engine, and waits until it is registered.
func (c *cluster) join(digit string, metadata []string) error {
	runner, err := process.Open(context.Background(), process.Config{Dir: c.socket + "." + digit, MachineID: machineID(digit)})
	if err != nil {
		return err
	}
	m := record.Machine{ID: machineID(digit), PublicIP: netip.MustParseAddr("127.0.0." + digit), Metadata: make(map[string]string), Facts: make(map[string]string)}
	for _, pair := range metadata {
		k, v, _ := strings.Cut(pair, "=")
		if cpu, err := unit.ParseCPU(v); k == "cpu" && err == nil {
			m.Capacity = &schedule.Resources{CPU: cpu, Memory: 1 << 30}
			continue
		}
		if fact := map[string]string{"name": "hostname", "btrfs": "btrfs"}[k]; fact != "" {
			m.Facts[fact] = v
			continue
		}
		m.Metadata[k] = v
	}
	a, err := agent.New(agent.Config{Registry: c.reg, Runner: runner, Machine: m})
	if err != nil {
		return err
	}
	e, err := engine.New(engine.Config{Registry: c.reg, MachineID: m.ID, Journal: c})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	c.running.Go(func() { c.errs <- e.Run(ctx) })
	c.running.Go(func() {
		defer cancel()
		c.errs <- a.Run(ctx)
	})
	c.mu.Lock()
	c.machines[digit] = &machine{runner: runner, agent: a}
	c.mu.Unlock()
	<-a.Joined()
	return nil
}

// leave removes a machine and stops its units.
func (c *cluster) leave(digit string) error {
	c.mu.Lock()
	m := c.machines[digit]
	delete(c.machines, digit)
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return errors.Join(m.agent.Shutdown(ctx), m.runner.Close(ctx))
}

func (c *cluster) recordGroup(volume, source, holder string) error {
	repository := record.Repository{Address: "/backup", KeyFetched: true}
	group := record.VolumeGroup{
		ID: "group", Epoch: "epoch", Machine: source, Volumes: []unit.Volume{{Name: volume}},
		GroupRules: record.GroupRules{Copies: 2, Failover: time.Hour},
		Holders:    []record.Holder{{Machine: holder, Snapshot: "group/snap-epoch-1-1", Time: time.Now()}},
	}
	return errors.Join(c.storeRecord("groups/repository", repository), c.storeRecord("groups/group", group))
}

func (c *cluster) recordPoint(volume, machine string, application record.ApplicationName) error {
	point := record.KeptData{
		Name: "before", Machine: machine, Snapshot: "group/snap-epoch-1-1", Volumes: []string{volume}, Time: time.Now(),
		Update: &record.Update{Application: application, Release: 1, Expires: time.Now().Add(time.Hour)},
	}
	group := record.VolumeGroup{
		ID: "group", Epoch: "epoch", Machine: machine, Volumes: []unit.Volume{{Name: volume}},
		GroupRules: record.GroupRules{Copies: 1},
		Kept:       []record.KeptData{point},
	}
	repository := record.Repository{Address: "/backup", KeyFetched: true}
	return errors.Join(c.storeRecord("groups/repository", repository), c.storeRecord("groups/group", group))
}

// storeRecord writes a key that only the daemons of a real cluster write.
func (c *cluster) storeRecord(key string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	_, err = c.store.Set(context.Background(), registry.DefaultPrefix+key, string(text), kv.SetOptions{})
	return err
}

// await waits until a machine has published the given active state of a unit.
func (c *cluster) await(name, digit, active string) error {
	cache, err := c.reg.Follow(context.Background(), registry.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	for range cache.Changed() {
		cache.TakeChanges()
		for _, s := range cache.States(name) {
			if s.Machine == machineID(digit) && s.State.Active == active {
				return nil
			}
		}
	}
	return nil
}

// Journal implements api.JournalSource with the runners of the machines.
func (c *cluster) Journal(ctx context.Context, id, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.machines[id[:1]]; m != nil {
		return m.runner.Journal(ctx, name, opts)
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		yield(unit.JournalEntry{}, fmt.Errorf("machine %s: %w", id, os.ErrNotExist))
	}
}
