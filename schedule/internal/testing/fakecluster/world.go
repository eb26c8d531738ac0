package fakecluster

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

var Verbose = flag.Bool("fakecluster.log", false, "print the logs of engines and agents")

const TTL = 10 * time.Second

// World is a cluster of the machines m1, m2 and m3 in virtual time. Only the Runners are simulated.
type World struct {
	*testing.T
	Store    kv.Store
	Registry *recordstore.Registry
	Client   *api.Client
	Daemons  map[string]func() // stops the daemon of a machine
	Heals    bool              // for daemons that start
	Disk     string            // has the files of the agents; "" if they keep none

	FolderName string // for Apply

	NoLeases    atomic.Bool // as in etcd 3.4
	SlowVolumes atomic.Bool // the records of volumes arrive apart, too

	Configure   func(*agent.Config)   // for daemons that start; may be nil
	Beside      func(context.Context) // runs in the daemon that Configure has last seen; may be nil
	OnStart     func(*ModelUnit)      // runs under Mu
	cannotWrite func(*ModelUnit) bool // may be nil
	OnSuccess   func(*ModelUnit)      // like OnStart, for the end of a job

	Mu       sync.Mutex
	Machines map[string]*Model    // those with power
	data     map[string]string    // machine by Data=
	Starts   map[string]int       // by unit
	Broken   map[string]bool      // machines on which all units fail
	Cut      map[string]bool      // machines that do not reach the store
	Stale    map[string]time.Time // until when a machine may run units that it has lost
	ReadOnly map[string]bool      // machines that report a condition
	Pauses   *rand.Rand           // see pause; may be nil

	Clocks wallClocks

	Sites   *ModelSites             // nil unless engines that start look at sites
	Outside func(id string) Outside // replaces Sites; may be nil

	network
	RestsUntil time.Time // no machine has power until then

	guarded recordstore.Leveler // nil unless GuardData has set it

	Inspection *Inspection // nil unless the server can look at the machines
	images
	storage
}

// Outside is what the daemon of a machine sees of the sites.
type Outside interface {
	sitecheck.VisitSource
	sockets.Network
}

// wallClocks has the errors of the clocks, by machine.
type wallClocks struct{ Offsets sync.Map }

func (c *wallClocks) read(id string) time.Time {
	stored, _ := c.Offsets.Load(id)
	offset, _ := stored.(time.Duration)
	return time.Now().Add(offset)
}

func Run(t *testing.T, test func(w *World)) {
	if testing.Short() {
		t.Skip("-short leaves out whole clusters")
	}
	debug.SetGCPercent(800) // a cluster makes much garbage on a small heap
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // net/http lingers after a request whose body was not read
		store := memory.New()
		defer store.Close()
		w := &World{
			T: t, Store: store, Registry: recordstore.New(store, recordstore.Config{SecretKey: SecretKey}), Daemons: map[string]func(){},
			Machines: map[string]*Model{}, data: map[string]string{}, Starts: map[string]int{},
			Broken: map[string]bool{}, Cut: map[string]bool{}, Stale: map[string]time.Time{}, images: newImages(),
			network:  newNetwork(),
			ReadOnly: map[string]bool{}, storage: storage{Copies: map[Place]DataCopy{}},
		}
		server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry), Backend: backend.Sources{Images: w}})
		w.OK(err)
		listener := NewPipes(t.Context())
		go server.Serve(t.Context(), listener)
		w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
		w.OK(err)
		defer w.Client.Close()
		go w.tickAll()
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
			defer w.PowerOff(id)
		}
		time.Sleep(time.Second)
		test(w)
	})
}

func (w *World) OK(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *World) tickAll() {
	w.Repeat(300*time.Millisecond, func() {
		for _, m := range w.Machines {
			m.tick()
		}
	})
}

// Repeat takes a step under the lock until the test ends. It skips the time without power.
func (w *World) Repeat(interval time.Duration, step func()) {
	for delay := interval; wait.Sleep(w.Context(), delay) == nil; {
		w.Locked(func() {
			step()
			delay = max(interval, time.Until(w.RestsUntil))
		})
	}
}

// noteStart checks that a unit never starts away from its data, or beside an old copy.
func (w *World) noteStart(machine string, u *ModelUnit) {
	w.Starts[u.Name]++
	if w.OnStart != nil {
		w.OnStart(u)
	}
	isSure := func(id string) bool { return !w.lacksStore(id) && time.Now().After(w.Stale[id]) }
	for id, m := range w.Machines {
		old := m.Units[u.Name]
		mustWait := isSure(id) && isSure(machine) && u.File.Value("X-Fleet", "Global") == "" && u.Get("Stateless") == nil
		hasLease := !slices.Contains([]string{"", "no"}, u.File.Value("X-Fleet", "AtMostOnce"))
		if id != machine && old != nil && !old.IsDown() && (mustWait || hasLease) {
			w.Errorf("%s starts on %s, but is still %s on %s", u.Name, machine, old.Active, id)
		}
	}
	for _, name := range u.Get("Data") {
		if at := w.data[name]; at != "" && at != machine {
			w.Errorf("%s starts on %s, but its data %s is on %s", u.Name, machine, name, at)
		}
		w.data[name] = machine
	}
}

// PowerOn boots a machine, or restarts its daemon.
func (w *World) PowerOn(id string) { w.StartDaemon(id, true) }

func (w *World) StartDaemon(id string, withEngine bool) {
	if stop := w.Daemons[id]; stop != nil {
		stop()
	}
	w.Mu.Lock()
	defer w.Mu.Unlock()
	if w.Machines[id] == nil {
		w.Machines[id] = NewModel(w, id)
	}
	if w.Local[id] == nil {
		w.Local[id] = map[string]bool{}
	}
	var log *slog.Logger
	if *Verbose {
		log = slog.New(slog.NewTextHandler(w.Output(), nil)).With("on", id)
	}
	now := func() time.Time { return w.Clocks.read(id) }
	readClock := func(_ context.Context, other string) (time.Time, error) {
		if !w.Asks(id, other) {
			return time.Time{}, ErrCut
		}
		return w.Clocks.read(other), nil
	}
	reg := recordstore.New(Link{w.Store, w, id}, recordstore.Config{SecretKey: SecretKey, Now: now, ReadClock: readClock, GuardData: w.guarded != nil, Level: w.guarded})
	machine := record.Machine{ID: id, Identity: id, PortRange: [2]uint16{20000, 20999}, Facts: map[string]string{"podman": "5.4", "hostname": id}}
	cfg := agent.Config{Registry: (*registry.Registry)(reg), Runner: w.Machines[id], Machine: machine, TTL: TTL, Heal: w.Heals, Logger: log}
	cfg.Host.Conditions = w.Machines[id].conditions
	cfg.Host.Slots = w.Machines[id]
	if w.Configure != nil {
		w.Configure(&cfg)
	}
	a, err := agent.New(cfg)
	w.Machines[id].Agent = a
	w.OK(err)
	ctx, cancel := context.WithCancel(w.Context())
	engineCfg := engine.Config{Registry: (*registry.Registry)(reg), MachineID: id, Interval: time.Second, Logger: log}
	engineCfg.Host = engineparts.Config{Registration: friend.Of(a).Registration, Images: w}
	if w.Sites != nil {
		engineCfg.Host.Visits = w.Sites
		ctx = sockets.WithNetwork(ctx, w.Sites)
	}
	if w.Outside != nil {
		engineCfg.Host.Visits = w.Outside(id)
		ctx = sockets.WithNetwork(ctx, w.Outside(id))
	}
	e, err := engine.New(engineCfg)
	w.OK(err)
	var running sync.WaitGroup
	running.Go(func() { _ = a.Run(ctx) })
	if beside := w.Beside; beside != nil {
		running.Go(func() { beside(ctx) })
	}
	if withEngine {
		running.Go(func() { _ = e.Run(ctx) })
	}
	delete(w.Silent, id)
	w.Daemons[id] = func() {
		w.Locked(func() { w.Silent[id] = true })
		cancel()
		running.Wait()
	}
}

func (w *World) PowerOff(id string) {
	w.Daemons[id]()
	w.Mu.Lock()
	defer w.Mu.Unlock()
	delete(w.Machines, id)
}

// Where returns the machines on which a unit really works, such as "m1 m3".
func (w *World) Where(name string) string {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	var on []string
	for id, m := range w.Machines {
		u := m.Units[name]
		if u != nil && u.IsActive() && !u.Frozen && !w.Cut[id] && (u.Fault() == "" || u.Fault() == "poison") &&
			!slices.ContainsFunc(u.Get("Near"), func(other string) bool { return w.isElsewhere(other, id) }) {
			on = append(on, id)
		}
	}
	slices.Sort(on)
	return strings.Join(on, " ")
}

func (w *World) isElsewhere(name, id string) bool {
	for other, m := range w.Machines {
		if other != id && !w.Cut[other] && m.Units[name] != nil {
			return true
		}
	}
	return false
}

func (w *World) CountStarts() string {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	return fmt.Sprint(w.Starts)
}

// Apply returns the warnings and the changes as lines.
func (w *World) Apply(dir fs.FS, o deploy.PlanOptions) (out string, err error) {
	ctx, cancel := context.WithTimeout(w.Context(), 10*time.Minute)
	defer cancel()
	folder, err := deploy.Read(dir)
	if err != nil {
		return "", err
	}
	folder.Name = w.FolderName
	plan, err := deploy.NewPlan(ctx, w.Client, folder, o)
	if err != nil {
		return "", err
	}
	return w.CarryOut(ctx, plan, folder.Warnings)
}

func (w *World) CarryOut(ctx context.Context, plan *deploy.Plan, warnings []deploy.Warning) (out string, err error) {
	for _, warning := range slices.Concat(warnings, plan.Warnings) {
		out += fmt.Sprintln("warning:", warning)
	}
	for _, c := range plan.Changes {
		out += fmt.Sprintln(c)
		for _, v := range c.Leaves {
			out += fmt.Sprintln("  leaves", v.Name, "on", v.Where())
		}
	}
	return out, plan.Apply(ctx, w.Client, deploy.WaitOptions{Timeout: time.Minute})
}

// Files returns a folder from a text with a line "-- NAME --" before each file.
func Files(text string) fstest.MapFS {
	dir := fstest.MapFS{}
	for part := range strings.SplitSeq("\n"+text, "\n-- ") {
		if name, content, ok := strings.Cut(part+"\n", " --\n"); ok {
			dir[name] = &fstest.MapFile{Data: []byte(content)}
		}
	}
	return dir
}

// Pipes is a listener without a socket, because virtual time stands still during real I/O.
type Pipes struct {
	Ctx   context.Context
	conns chan net.Conn
}

func NewPipes(ctx context.Context) Pipes { return Pipes{ctx, make(chan net.Conn)} }

func (p Pipes) Dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case p.conns <- server:
		return client, nil
	case <-p.Ctx.Done():
		return nil, net.ErrClosed
	}
}

func (p Pipes) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.Ctx.Done():
		return nil, net.ErrClosed
	}
}

func (Pipes) Close() error { return nil }

func (Pipes) Addr() net.Addr { return &net.UnixAddr{Net: "pipe"} }
