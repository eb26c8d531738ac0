package deploy_test

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

var verbose = flag.Bool("fakecluster.log", false, "print the logs of engines and agents")

const ttl = 10 * time.Second

// world is a cluster of the machines m1, m2 and m3 in virtual time. Only the Runners are simulated.
type world struct {
	*testing.T
	store   kv.Store
	reg     *recordstore.Registry
	client  *api.Client
	daemons map[string]func() // stops the daemon of a machine
	heals   bool              // for daemons that start
	disk    string            // has the files of the agents; "" if they keep none

	folderName string // for apply

	noLeases    atomic.Bool // as in etcd 3.4
	slowVolumes atomic.Bool // the records of volumes arrive apart, too

	configure   func(*agent.Config)   // for daemons that start; may be nil
	beside      func(context.Context) // runs in the daemon that configure has last seen; may be nil
	onStart     func(*modelUnit)      // runs under mu
	cannotWrite func(*modelUnit) bool // may be nil
	onSuccess   func(*modelUnit)      // like onStart, for the end of a job

	mu       sync.Mutex
	machines map[string]*model    // those with power
	data     map[string]string    // machine by Data=
	starts   map[string]int       // by unit
	broken   map[string]bool      // machines on which all units fail
	cut      map[string]bool      // machines that do not reach the store
	stale    map[string]time.Time // until when a machine may run units that it has lost
	readOnly map[string]bool      // machines that report a condition
	pauses   *rand.Rand           // see pause; may be nil

	clocks wallClocks

	sites   *modelSites             // nil unless engines that start look at sites
	outside func(id string) outside // replaces sites; may be nil

	network
	restsUntil time.Time // no machine has power until then

	guarded recordstore.Leveler // nil unless guardData has set it

	inspection *inspection // nil unless the server can look at the machines
	images
	storage
}

// outside is what the daemon of a machine sees of the sites.
type outside interface {
	sitecheck.VisitSource
	sockets.Network
}

// wallClocks has the errors of the clocks, by machine.
type wallClocks struct{ offsets sync.Map }

func (c *wallClocks) read(id string) time.Time {
	stored, _ := c.offsets.Load(id)
	offset, _ := stored.(time.Duration)
	return time.Now().Add(offset)
}

func simulate(t *testing.T, test func(w *world)) {
	debug.SetGCPercent(800) // a cluster makes much garbage on a small heap
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // net/http lingers after a request whose body was not read
		store := memory.New()
		defer store.Close()
		w := &world{
			T: t, store: store, reg: recordstore.New(store, recordstore.Config{SecretKey: secretKey}), daemons: map[string]func(){},
			machines: map[string]*model{}, data: map[string]string{}, starts: map[string]int{},
			broken: map[string]bool{}, cut: map[string]bool{}, stale: map[string]time.Time{}, images: newImages(),
			network:  newNetwork(),
			readOnly: map[string]bool{}, storage: storage{copies: map[place]dataCopy{}},
		}
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg), Backend: backend.Sources{Images: w}})
		w.ok(err)
		listener := newPipes(t.Context())
		go server.Serve(t.Context(), listener)
		w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
		w.ok(err)
		defer w.client.Close()
		go w.tickAll()
		for _, id := range []string{"m1", "m2", "m3"} {
			w.powerOn(id)
			defer w.powerOff(id)
		}
		time.Sleep(time.Second)
		test(w)
	})
}

func (w *world) ok(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) tickAll() {
	w.repeat(300*time.Millisecond, func() {
		for _, m := range w.machines {
			m.tick()
		}
	})
}

// repeat takes a step under the lock until the test ends. It skips the time without power.
func (w *world) repeat(interval time.Duration, step func()) {
	for delay := interval; wait.Sleep(w.Context(), delay) == nil; {
		w.locked(func() {
			step()
			delay = max(interval, time.Until(w.restsUntil))
		})
	}
}

// noteStart checks that a unit never starts away from its data, or beside an old copy.
func (w *world) noteStart(machine string, u *modelUnit) {
	w.starts[u.Name]++
	if w.onStart != nil {
		w.onStart(u)
	}
	isSure := func(id string) bool { return !w.lacksStore(id) && time.Now().After(w.stale[id]) }
	for id, m := range w.machines {
		old := m.units[u.Name]
		mustWait := isSure(id) && isSure(machine) && u.file.Value("X-Fleet", "Global") == "" && u.get("Stateless") == nil
		hasLease := !slices.Contains([]string{"", "no"}, u.file.Value("X-Fleet", "AtMostOnce"))
		if id != machine && old != nil && !old.IsDown() && (mustWait || hasLease) {
			w.Errorf("%s starts on %s, but is still %s on %s", u.Name, machine, old.Active, id)
		}
	}
	for _, name := range u.get("Data") {
		if at := w.data[name]; at != "" && at != machine {
			w.Errorf("%s starts on %s, but its data %s is on %s", u.Name, machine, name, at)
		}
		w.data[name] = machine
	}
}

// powerOn boots a machine, or restarts its daemon.
func (w *world) powerOn(id string) { w.startDaemon(id, true) }

func (w *world) startDaemon(id string, withEngine bool) {
	if stop := w.daemons[id]; stop != nil {
		stop()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machines[id] == nil {
		w.machines[id] = newModel(w, id)
	}
	if w.local[id] == nil {
		w.local[id] = map[string]bool{}
	}
	var log *slog.Logger
	if *verbose {
		log = slog.New(slog.NewTextHandler(w.Output(), nil)).With("on", id)
	}
	now := func() time.Time { return w.clocks.read(id) }
	readClock := func(_ context.Context, other string) (time.Time, error) {
		if !w.asks(id, other) {
			return time.Time{}, errCut
		}
		return w.clocks.read(other), nil
	}
	reg := recordstore.New(link{w.store, w, id}, recordstore.Config{SecretKey: secretKey, Now: now, ReadClock: readClock, GuardData: w.guarded != nil, Level: w.guarded})
	machine := record.Machine{ID: id, Identity: id, PortRange: [2]uint16{20000, 20999}, Facts: map[string]string{"podman": "5.4", "hostname": id}}
	cfg := agent.Config{Registry: (*registry.Registry)(reg), Runner: w.machines[id], Machine: machine, TTL: ttl, Heal: w.heals, Logger: log}
	cfg.Host.Conditions = w.machines[id].conditions
	if w.configure != nil {
		w.configure(&cfg)
	}
	a, err := agent.New(cfg)
	w.machines[id].agent = a
	w.ok(err)
	ctx, cancel := context.WithCancel(w.Context())
	engineCfg := engine.Config{Registry: (*registry.Registry)(reg), MachineID: id, Interval: time.Second, Logger: log}
	engineCfg.Host = engineparts.Config{Registration: friend.Of(a).Registration, Images: w}
	if w.sites != nil {
		engineCfg.Host.Visits = w.sites
		ctx = sockets.WithNetwork(ctx, w.sites)
	}
	if w.outside != nil {
		engineCfg.Host.Visits = w.outside(id)
		ctx = sockets.WithNetwork(ctx, w.outside(id))
	}
	e, err := engine.New(engineCfg)
	w.ok(err)
	var running sync.WaitGroup
	running.Go(func() { _ = a.Run(ctx) })
	if beside := w.beside; beside != nil {
		running.Go(func() { beside(ctx) })
	}
	if withEngine {
		running.Go(func() { _ = e.Run(ctx) })
	}
	delete(w.silent, id)
	w.daemons[id] = func() {
		w.locked(func() { w.silent[id] = true })
		cancel()
		running.Wait()
	}
}

func (w *world) powerOff(id string) {
	w.daemons[id]()
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.machines, id)
}

// where returns the machines on which a unit really works, such as "m1 m3".
func (w *world) where(name string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var on []string
	for id, m := range w.machines {
		u := m.units[name]
		if u != nil && u.IsActive() && !u.frozen && !w.cut[id] && (u.fault() == "" || u.fault() == "poison") &&
			!slices.ContainsFunc(u.get("Near"), func(other string) bool { return w.isElsewhere(other, id) }) {
			on = append(on, id)
		}
	}
	slices.Sort(on)
	return strings.Join(on, " ")
}

func (w *world) isElsewhere(name, id string) bool {
	for other, m := range w.machines {
		if other != id && !w.cut[other] && m.units[name] != nil {
			return true
		}
	}
	return false
}

func (w *world) countStarts() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprint(w.starts)
}

// apply returns the warnings and the changes as lines.
func (w *world) apply(dir fs.FS, o deploy.PlanOptions) (out string, err error) {
	ctx, cancel := context.WithTimeout(w.Context(), 10*time.Minute)
	defer cancel()
	folder, err := deploy.Read(dir)
	if err != nil {
		return "", err
	}
	folder.Name = w.folderName
	plan, err := deploy.NewPlan(ctx, w.client, folder, o)
	if err != nil {
		return "", err
	}
	return w.carryOut(ctx, plan, folder.Warnings)
}

func (w *world) carryOut(ctx context.Context, plan *deploy.Plan, warnings []deploy.Warning) (out string, err error) {
	for _, warning := range slices.Concat(warnings, plan.Warnings) {
		out += fmt.Sprintln("warning:", warning)
	}
	for _, c := range plan.Changes {
		out += fmt.Sprintln(c)
		for _, v := range c.Leaves {
			out += fmt.Sprintln("  leaves", v.Name, "on", v.Where())
		}
	}
	return out, plan.Apply(ctx, w.client, deploy.WaitOptions{Timeout: time.Minute})
}

// files returns a folder from a text with a line "-- NAME --" before each file.
func files(text string) fstest.MapFS {
	dir := fstest.MapFS{}
	for part := range strings.SplitSeq("\n"+text, "\n-- ") {
		if name, content, ok := strings.Cut(part+"\n", " --\n"); ok {
			dir[name] = &fstest.MapFile{Data: []byte(content)}
		}
	}
	return dir
}

// pipes is a listener without a socket, because virtual time stands still during real I/O.
type pipes struct {
	ctx   context.Context
	conns chan net.Conn
}

func newPipes(ctx context.Context) pipes { return pipes{ctx, make(chan net.Conn)} }

func (p pipes) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case p.conns <- server:
		return client, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (p pipes) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (pipes) Close() error   { return nil }
func (pipes) Addr() net.Addr { return &net.UnixAddr{Net: "pipe"} }
