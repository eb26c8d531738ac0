package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// cluster contains the machines, and the clients that the demo uses.
type cluster struct {
	config
	log      *slog.Logger
	machines []*machine
	downtime time.Duration // of a machine that reboots

	// These clients access the cluster from outside, like an operator.
	store    *client.Client
	registry *registry.Registry
	cache    *registry.Cache

	ctx     context.Context // canceled by close
	cancel  context.CancelFunc
	reboots reboots
}

func newCluster(conf config, dir string, log *slog.Logger) (*cluster, error) {
	c := &cluster{config: conf, log: log, reboots: reboots{finished: make(chan string, 100), running: map[*machine]struct{}{}}}
	c.downtime = 300 * time.Millisecond
	c.ctx, c.cancel = context.WithCancel(context.Background())
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	for _, mc := range conf.machines {
		m, err := newMachine(mc, dir, c, log)
		if err != nil {
			return nil, err
		}
		m.onReboot, m.onReady = c.reboot, c.reboots.end
		c.machines = append(c.machines, m)
	}
	c.store, err = client.New(client.Config{Endpoints: c.endpoints(), Timeout: time.Second, Logger: log})
	if err != nil {
		return nil, err
	}
	c.registry = registry.New(c.store, registry.Config{Logger: log})
	return c, nil
}

// endpoints returns the client URLs of the key-value members.
func (c *cluster) endpoints() []string {
	var urls []string
	for _, m := range c.machines {
		if in, _ := inCluster(m.machineConfig); in {
			urls = append(urls, fmt.Sprintf("http://%s:2379", m.ip))
		}
	}
	return urls
}

// startMembers starts the key-value members in parallel. A member is ready only
// when a majority is running.
func (c *cluster) startMembers(ctx context.Context) error {
	errs := make([]error, len(c.machines))
	var wg sync.WaitGroup
	for i, m := range c.machines {
		wg.Go(func() { errs[i] = m.startEtcd(ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (m *machine) startEtcd(ctx context.Context) error {
	in, err := inCluster(m.machineConfig)
	if err == nil && in {
		m.etcd, err = startEtcd(ctx, m.machineConfig, m.dir, m.net, m.log)
	}
	if err != nil {
		return fmt.Errorf("%s: etcd2: %w", m.name, err)
	}
	return nil
}

// leader returns the machine whose member is the leader. The parameter except
// is a machine to skip: its member may have lost the leadership without knowing
// it yet.
func (c *cluster) leader(except *machine) (*machine, bool) {
	for _, m := range c.members() {
		if m != except && m.etcd.Leader() == m.etcd.ID() {
			return m, true
		}
	}
	return nil, false
}

// members returns the machines that run a key-value member.
func (c *cluster) members() []*machine {
	return slices.DeleteFunc(slices.Clone(c.machines), func(m *machine) bool { return m.etcd == nil })
}

func (c *cluster) machine(id string) (*machine, bool) {
	i := slices.IndexFunc(c.machines, func(m *machine) bool { return m.id == id })
	if i < 0 {
		return nil, false
	}
	return c.machines[i], true
}

// hostname returns the hostname of a machine.
func (c *cluster) hostname(id string) string {
	if m, ok := c.machine(id); ok {
		return m.name
	}
	return id
}

// Journal implements api.JournalSource.
func (c *cluster) Journal(ctx context.Context, machineID, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	fail := func(err error) iter.Seq2[unit.JournalEntry, error] {
		return func(yield func(unit.JournalEntry, error) bool) { yield(unit.JournalEntry{}, err) }
	}
	m, ok := c.machine(machineID)
	if !ok {
		return fail(fmt.Errorf("no machine %s", machineID))
	}
	s, err := m.running()
	if err != nil {
		return fail(err)
	}
	return s.units.Journal(ctx, name, opts)
}

// close stops all machines.
func (c *cluster) close() error {
	c.cancel()
	c.reboots.goroutines.Wait()
	if c.cache != nil {
		c.cache.Close()
	}
	var wg sync.WaitGroup
	for _, m := range c.machines {
		wg.Go(m.halt)
	}
	wg.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	errs := make([]error, len(c.machines))
	for i, m := range c.machines {
		if m.etcd != nil {
			wg.Go(func() { errs[i] = m.etcd.stop(ctx) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// reboots tracks the machines that are rebooting. A reboot begins after the agent
// has moved the units away. It ends when the machine has joined the cluster again,
// before it releases its slot of the reboot semaphore.
type reboots struct {
	goroutines sync.WaitGroup
	finished   chan string // names of the machines that have rebooted

	mu      sync.Mutex
	running map[*machine]struct{}
	max     int // largest number of machines that rebooted at the same time
}

// reboot powers a machine off and boots it again.
func (c *cluster) reboot(m *machine) {
	c.reboots.mu.Lock()
	c.reboots.running[m] = struct{}{}
	c.reboots.max = max(c.reboots.max, len(c.reboots.running))
	c.reboots.mu.Unlock()
	c.reboots.goroutines.Go(func() {
		m.halt()
		select {
		case <-time.After(c.downtime):
		case <-c.ctx.Done():
			return
		}
		if err := m.boot(c.ctx); err != nil {
			m.log.Error("boot failed", "err", err)
		}
	})
}

// end records that a machine has joined the cluster again. It has no effect if
// the machine was not rebooting.
func (r *reboots) end(m *machine) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.running[m]; ok {
		delete(r.running, m)
		r.finished <- m.name
	}
}

func (r *reboots) maxRebooting() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.max
}
