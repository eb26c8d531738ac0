//go:build linux

package node

import (
	"context"
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/raft/election"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/server"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit/process"
)

// Node is a running machine. Its methods are safe for concurrent use.
//
// Each part runs in its own goroutine, and uses the store through a cluster.Node:
//
//	Gateway ──── etcd v2 API ───────────┐
//	Socket ───── fleet's API ┐          │
//	Ports.API ── API, page ──┼ registry ┼─ cluster ── mutual TLS ── a member, here or elsewhere
//	agent, engine, DNS ──────┘          │
//	overlay network, reboot coordinator ┘
//
// An error of a listener, the agent or the engine ends the node, and so does the loss of its address. The other
// parts are retried, and [Client.Status] shows their errors.
type Node struct {
	*Client
	units     *parts.Set
	processes *process.Runner // the default runner, or nil
	probe     netcheck.Probe
	events    *recordstore.Recorder
	alerts    *alert.Watcher
	router    *router.Router
	drill     drill
	usage     usage.Recorder
	disks     hostinfo.DiskWatcher
	memory    memoryWatch
	answers   dns.Answers
	ownDisks  atomic.Pointer[[]ownDisk]  // nil before the first look
	reach     atomic.Pointer[reachCheck] // nil while the cluster needs no repository

	// publicDatabases has the warnings of lookAtListeners. It is nil before the first look.
	publicDatabases atomic.Pointer[[]record.Finding]

	keptSockets    dnsSockets    // owned by serveDNS
	networkSettled chan struct{} // capacity 1; gets an element when the machine has its subnet, or the network has failed

	public, gateway, socket net.Listener // the last two may be nil

	stop context.CancelFunc
	done chan struct{}
	err  error // set before done is closed

	mu       sync.Mutex
	failures map[Part]string // guarded by mu
}

// waitsForStore is the failure of PartAgent from the start until the machine is registered.
const waitsForStore = "waiting for the store"

// Open starts the machine in cfg.Dir. If there is none, it calls [Init] first. A restart needs no quorum,
// and Open does not wait for one: see [Client.Ready]. The context limits only the call.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	n := &Node{done: make(chan struct{}), networkSettled: make(chan struct{}, 1), failures: map[Part]string{PartAgent: waitsForStore}}
	n.drill.begun = make(chan struct{})
	var err error
	cfg.isDaemon = true
	cfg.checkCgroup = n.checkCgroup
	if n.Client, err = Connect(cfg); errors.Is(err, fs.ErrNotExist) {
		if err = Init(ctx, cfg); err == nil {
			n.Client, err = Connect(cfg)
		}
	}
	if err != nil {
		return nil, err
	}
	n.disks = hostinfo.DiskWatcher{Patience: election.Scale(n.cfg.ElectionTimeout, 10*time.Second), Sys: "/sys", Proc: "/proc", Lent: freeInPool}
	n.events = recordstore.NewRecorder(n.registry, n.cfg.Logger)
	n.alerts, n.router = n.newAlerter(), n.newRouter()
	// The ports come first: if this machine runs already, its units and its socket must stay.
	if err = n.listen(ctx); err == nil {
		err = n.openUnits(ctx)
	}
	if err == nil {
		err = n.confine()
	}
	if err != nil {
		return nil, errors.Join(err, n.release())
	}
	if n.cfg.has(newFile) {
		n.setFailure(partJoin, "it takes no units yet")
	}
	n.keptSockets = n.takeSockets()
	ctx, n.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(n.done)
		n.err = errors.Join(n.run(ctx), n.release())
	}()
	return n, nil
}

func (n *Node) newRouter() *router.Router {
	self := n.id.Self()
	self.Addr = n.cfg.localAddr() // the packets of clients arrive there
	return router.New(router.Config{
		Self: self, Registry: n.registry, Store: n.Store(), StoreErr: n.cluster.Err, Machine: n.machineByID,
		Call: n.call, Withdraw: func(on bool) { n.units.Agent.Withdraw(on) }, Logger: n.cfg.Logger,
		Timeout: func() time.Duration { return n.timers().scale(2 * time.Second) },

		ConnectTimeout: func() time.Duration { return n.timers().scale(500 * time.Millisecond) },
		ReportOf:       n.trafficOf,
		Resolved:       n.answers.Cached,
	})
}

func (n *Node) listen(ctx context.Context) (err error) {
	if err := n.cfg.routeOuterAddress(); err != nil {
		return err
	}
	if n.public, err = sockets.ListenAll(ctx, n.cfg.apiAddrs(n.cfg.ownAddrs()...)...); err != nil {
		return err
	}
	// A flood of connections must not take the file descriptors and the memory of the store.
	n.public = tls.NewListener(netutil.LimitListener(n.public, 512), n.serverTLS())
	if n.cfg.Gateway != nil {
		if n.gateway, err = sockets.Listen(ctx, n.cfg.gatewayAddr()); err != nil {
			return err
		}
	}
	if n.cfg.Socket != "" {
		socket, err := fleet.ListenSocket(n.cfg.Socket)
		if err != nil {
			return err
		}
		n.socket = socket
	}
	return nil
}

func (n *Node) openUnits(ctx context.Context) error {
	self := n.id.Self()
	m, err := hostinfo.Describe(self.ID)
	if err != nil {
		return err
	}
	m.PublicIP, m.Endpoint, m.Identity, m.Facts["hostname"] = self.Addr, n.cfg.apiURL(self), self.Addr.String(), self.Name
	m.Metadata, m.PortRange = n.cfg.Metadata, n.cfg.PortRange
	if n.cfg.Gateway != nil && slices.Contains(n.cfg.Gateway.Users, 0) {
		m.Facts[label.OpenStoreFact] = "yes"
	}
	if n.cfg.Alert.isSet() {
		m.Capabilities = map[string]bool{alert.Capability: true}
	}
	collectFindings := func(metrics chan<- prometheus.Metric) { n.collectFindings(sockets.Background(ctx), metrics) }
	timers := n.timers()
	leases, _ := n.Store().(kv.Leaser) // it is one
	cfg := parts.Config{
		Registry: (*registry.Registry)(n.registry), Machine: m, Runner: n.cfg.Runner, TTL: timers.TTL, TLS: n.id.Client(), Logger: n.cfg.Logger,
		Interval: timers.engineInterval(), Heal: !n.cfg.DisableHealing, DisableEngine: self.Witness,
		// The node is not running yet, so Prometheus accepts any metrics from these collectors.
		Collectors: []prometheus.Collector{prometheus.CollectorFunc(n.collectMember), prometheus.CollectorFunc(collectFindings)},
	}
	ofNode := parts.NodeConfig{
		Agent:        agentparts.Config{StateFile: filepath.Join(n.cfg.Dir, assignmentFile), Leases: leases, Conditions: n.conditions},
		DisableAgent: self.Witness,
		MoveVolumes:  true,
		ShareImages:  true,
		BuildStore:   n.Store(),
		Pool:         n.poolConfig(),
		Findings:     summarySource{n.Client},
		RetryOrders:  n.retryOrders,
		Outdated:     n.findOutdated,
	}
	if n.cfg.Services {
		ofNode.Agent.Facts = func(context.Context) map[string]string { return n.addFacts(m.Facts) }
		ofNode.Visits = visitSource{n.Client}
		ofNode.Agent.Connections = n.router.Connections
		ofNode.Agent.PrivateConnections = router.PrivateConnections
		ofNode.Agent.AwaitLastInstance = n.router.AwaitLastInstance
		ofNode.Agent.AwaitWithdrawal = n.router.AwaitWithdrawal
	}
	if n.cfg.Systemd != nil {
		cfg.Systemd, ofNode.Overlay = *n.cfg.Systemd, n.cfg.containerOverlay()
	} else if cfg.Runner == nil {
		n.processes, err = process.Open(ctx, process.Config{Dir: filepath.Join(n.cfg.Dir, "units"), MachineID: self.ID, Hostname: self.Name, Logger: n.cfg.Logger})
		if err != nil {
			return err
		}
		cfg.Runner = n.processes
	}
	n.units, err = parts.Open(ctx, cfg, ofNode)
	return err
}

func (n *Node) collectMember(metrics chan<- prometheus.Metric) {
	if m := n.cluster.Member(); m != nil {
		for _, c := range server.Collectors(m) {
			c.Collect(metrics)
		}
	}
	if v3 := friend.Of(n.cluster).V3(); v3 != nil {
		v3.Collector().Collect(metrics)
	}
}

func (n *Node) run(ctx context.Context) error {
	// The store ends last, so that the engine can release its lease.
	var store sync.WaitGroup
	storeCtx, stopStore := context.WithCancel(context.WithoutCancel(ctx))
	if n.gateway != nil {
		store.Go(func() { n.cluster.ServeGateway(storeCtx, n.gateway, n.cfg.Gateway.Users) })
	}
	defer store.Wait()
	defer stopStore()

	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return sockets.ServeHTTP(ctx, n.public, n.handler()) })
	if n.socket != nil {
		tasks.Go(func() error { return n.units.API.Serve(ctx, n.socket) })
	}
	if n.awaitAddress(ctx) != nil {
		return tasks.Wait()
	}
	tasks.Go(func() error { return n.watchAddress(ctx) })
	store.Go(func() { n.cluster.Run(storeCtx) })
	store.Go(func() { n.grants.Follow(storeCtx) })
	if n.awaitBaseLevel(ctx) != nil {
		return tasks.Wait()
	}
	if n.cfg.Services { // the floating addresses would expire while the other parts wait for a quorum in their stop
		store.Go(func() { n.router.Run(storeCtx) })
	}

	var recording sync.WaitGroup
	recordingCtx, stopRecording := context.WithCancel(storeCtx) // ends after the last event of the parts
	recording.Go(func() { n.events.Run(recordingCtx) })
	defer recording.Wait()
	defer stopRecording()

	tasks.Go(func() error { n.runParts(ctx, tasks); return nil })
	return tasks.Wait()
}

// release closes all that Open has opened.
func (n *Node) release() (err error) {
	if n.processes != nil {
		err = n.processes.Close(context.Background()) // each unit has a time limit, and Close can kill it
	}
	if n.units != nil {
		n.units.Close()
	}
	n.drill.rules.Close()
	for _, l := range []net.Listener{n.public, n.gateway, n.socket} {
		if l != nil {
			l.Close()
		}
	}
	n.Client.Close()
	return err
}

// Wait returns when the node has ended: nil after Close, or else the error of a vital part.
func (n *Node) Wait() error {
	<-n.done
	return n.err
}

// Close ends the node, and returns the result of Wait. The machine stays in the cluster, which moves its
// units after Config.TTL. Child processes stop; units of systemd keep running. If ctx ends first, Close kills
// the child processes, and the node ends in the background. Close can be called again.
func (n *Node) Close(ctx context.Context) error {
	n.stop()
	select {
	case <-n.done:
		return n.err
	case <-ctx.Done():
		if n.processes != nil {
			n.processes.Kill()
		}
		return ctx.Err()
	}
}

// PreparePowerOff stops the units, and then lets other machines start them without waiting for Config.TTL.
// Call it before Close if the host shuts down. The machine stays in the cluster.
func (n *Node) PreparePowerOff(ctx context.Context) error {
	var leaving sync.WaitGroup // usually logind has announced the shutdown, and this is over
	defer leaving.Wait()
	leaving.Go(func() { n.router.Leave(ctx, true) })
	return n.units.Agent.PreparePowerOff(ctx)
}
