//go:build linux

package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/balance"
	"github.com/strakeproject/strake/overlay/floating"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/registry"
)

// servicesDir has what carries the traffic through a restart of the node without a quorum.
const servicesDir = "/run/strake-services"

var tableFile = filepath.Join(servicesDir, "table.json")

// router carries out Expose= and Host= on this machine. The kernel and HAProxy carry the packets:
//
//	registry ──▶ follow ──▶ table ──▶ apply ─────▶ floating.Keeper, balance.Balancer
//	               │          │  └──▶ handOver ──▶ another machine
//	               ▼          └─────▶ https ─────▶ ingress.Proxy, ingress.Issuer
//	           tableFile
type router struct {
	*Client
	keeper   *floating.Keeper
	balancer *balance.Balancer
	https    *https

	table   atomic.Pointer[traffic.Table] // nil until the file or the store has given one
	changed chan struct{}                 // capacity 1; has an element if table has changed
	leaving atomic.Bool                   // the host shuts down
	applied atomic.Pointer[error]         // result of the last apply
}

func (n *Node) newRouter() *router {
	if !n.cfg.Services {
		return nil
	}
	return &router{
		Client: n.Client, https: newHTTPS(n.Client), changed: make(chan struct{}, 1),
		keeper: floating.New(floating.Config{Logger: n.cfg.Logger}), balancer: balance.New(balance.Config{Logger: n.cfg.Logger}),
	}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// current returns the zero Table if there is none yet.
func (r *router) current() traffic.Table {
	if t := r.table.Load(); t != nil {
		return *t
	}
	return traffic.Table{}
}

// run needs no store. It starts watchShutdown with the first service. It returns when ctx ends, and leaves
// addresses, rules and HAProxy as they are.
func (r *router) run(ctx context.Context, watchShutdown func(context.Context)) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	if err := r.readTable(); err != nil {
		r.cfg.Logger.Warn("ignoring the saved services", "file", tableFile, "err", err)
	}
	tasks.Go(func() { _ = r.keeper.Run(ctx) })   // fails only if it runs twice
	tasks.Go(func() { _ = r.balancer.Run(ctx) }) // likewise
	tasks.Go(func() { r.https.run(ctx) })
	tasks.Go(func() { r.follow(ctx) })
	handOver := make(chan struct{}, 1)
	delayShutdown := sync.OnceFunc(func() { tasks.Go(func() { watchShutdown(ctx) }) })
	tasks.Go(func() { r.keepHandingOver(ctx, handOver) })
	for {
		if t := r.table.Load(); t != nil {
			r.applied.Store(new(r.apply(*t)))
			if notify(handOver); len(t.Services) > 0 {
				delayShutdown()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-r.changed:
		case <-r.keeper.Changes():
		}
	}
}

func (r *router) readTable() error {
	var t traffic.Table
	text, err := os.ReadFile(tableFile)
	if err == nil {
		err = json.Unmarshal(text, &t)
	}
	if err == nil {
		r.table.Store(&t)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// follow derives the table from the registry until ctx ends.
func (r *router) follow(ctx context.Context) {
	var cache *registry.Cache
	if wait.Until(ctx, func() (err error) { cache, err = r.registry.Follow(ctx, registry.Scope{States: true}); return err }) != nil {
		return
	}
	defer cache.Close()
	for isNeeded := true; ; {
		changes := cache.TakeChanges()
		if isNeeded || slices.ContainsFunc(changes.Units, func(name string) bool { u, _ := cache.Unit(name); return u.Options.Routes != nil }) {
			services := cache.Services()
			earlier := slices.DeleteFunc(slices.Clone(r.current().Machines), func(m traffic.Machine) bool { return r.machineByID(m.ID).ID == "" })
			t := traffic.New(services, cache.Machines(), earlier)
			r.setTable(t)
			r.https.set(t, cache)
			isNeeded = len(services) > 0 // a large cluster without services must not pay for each change
		}
		_ = wait.Sleep(ctx, 20*time.Millisecond)
		select {
		case <-ctx.Done():
			return
		case <-cache.Changed():
		}
	}
}

func (r *router) setTable(t traffic.Table) {
	if reflect.DeepEqual(r.table.Load(), &t) {
		return
	}
	r.table.Store(&t)
	notify(r.changed)
	text, err := json.Marshal(t)
	if err == nil {
		err = os.MkdirAll(servicesDir, 0o755)
	}
	if err == nil {
		err = atomicfile.Write(tableFile, bytes.NewReader(text), atomicfile.Options{Mode: 0o600})
	}
	if err != nil { // an outdated file would be worse than none
		r.cfg.Logger.Warn("failed to save the services", "err", errors.Join(err, os.RemoveAll(tableFile)))
	}
}

// apply gives this machine its part of a table.
func (r *router) apply(t traffic.Table) error {
	self := r.id.Self().ID
	var addresses []floating.Address
	for _, addr := range t.Addresses() {
		candidates := t.Candidates(addr)
		a := floating.Address{Addr: addr, Rank: min(slices.IndexFunc(candidates, func(c traffic.Candidate) bool { return c.ID == self }), traffic.Probers)}
		if a.Rank < 0 {
			continue
		}
		a.Standby = a.Rank == traffic.Probers || r.leaving.Load()
		for _, c := range candidates {
			a.Peers = append(a.Peers, c.Addr)
		}
		addresses = append(addresses, a)
	}
	if err := r.keeper.Set(addresses); err != nil {
		return err
	}
	usable := map[netip.Addr]bool{}
	for _, s := range r.keeper.Status() {
		usable[s.Addr] = s.Held || s.Stranger == nil // the rules would take this machine's traffic from the stranger
	}
	if slices.ContainsFunc(addresses, func(a floating.Address) bool { _, isKnown := usable[a.Addr]; return !isKnown }) {
		return nil // the keeper is about to report
	}
	var ports []balance.Port
	for _, s := range t.Services {
		if s.Host != "" || s.Addr.IsValid() && !usable[s.Addr] {
			continue
		}
		p := balance.Port{Addr: s.Addr, Port: s.Port}
		for _, b := range traffic.Backends(s, self) {
			p.Backends = append(p.Backends, balance.Backend{Addr: t.Reach(b, s.Addr), Local: b.Machine == self, Start: b.Since.String()})
		}
		ports = append(ports, p)
	}
	return r.balancer.Set(ports)
}

// addFacts returns a copy of facts with the addresses of this machine. It leaves out what it cannot read.
func (n *Node) addFacts(facts map[string]string) map[string]string {
	facts = maps.Clone(facts)
	facts[registry.ServicesFact] = "yes"
	subnets, _ := floating.Subnets()
	text, _ := os.ReadFile(subnetFile)
	env, _ := overlay.ParseSubnetEnv(text)
	addrs, _ := net.InterfaceAddrs()
	var links []string
	for _, a := range addrs {
		switch link, _ := netip.ParsePrefix(a.String()); {
		case n.cfg.Network != nil && link.IsValid() && link.Addr() == env.Subnet.Masked().Addr():
			facts[registry.OverlayFact] = link.Addr().String()
		case slices.Contains(subnets, link.Masked()) && !link.IsSingleIP():
			links = append(links, link.String())
		}
	}
	if slices.Sort(links); links != nil {
		facts[traffic.SubnetsFact] = strings.Join(links, ",")
	}
	return facts
}

// connections is agent.Config.Connections.
func (n *Node) connections(ctx context.Context, port uint16) (int, error) {
	count, err := balance.ServerConnections(ctx, netip.AddrPortFrom(n.id.Self().Addr, port))
	if err != nil {
		return 0, fmt.Errorf("count the connections of port %d: %w", port, err)
	}
	return count, nil
}

// removeServices deletes the rules and the files of a router that does not run. Its addresses expire.
func removeServices() error {
	if _, err := os.Stat(servicesDir); err != nil {
		return nil
	}
	return errors.Join(balance.Remove(""), os.RemoveAll(servicesDir))
}
