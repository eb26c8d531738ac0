// Package clustertest gives a test a cluster in one line:
//
//	cluster := clustertest.New(t)
//	plan, err := deploy.NewPlan(t.Context(), cluster.Client, folder, deploy.PlanOptions{})
//	err = plan.Apply(t.Context(), cluster.Client, deploy.WaitOptions{})
//	running := cluster.Runner.Running()
//
// The cluster has one machine, with the real API, engine and agent on the packages kv/memory and unit/memory. It needs
// no root, and opens no socket. Call [New] inside synctest.Test, so that timeouts and grace periods take no real time.
//
// Units and backups succeed, until the test calls [memory.Runner.FailIf] or [Cluster.FailBackups].
// No process starts, and no data exists. So a backup saves nothing, and a test cannot restore or export a volume.
package clustertest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	kvmemory "github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/memory"
)

const machineID = "m1"

// Cluster is a cluster in memory. It is safe for concurrent use.
type Cluster struct {
	// Client has the role admin.
	Client *api.Client
	// Runner has the units of the machine. It shows which units run, and makes units fail.
	Runner *memory.Runner

	records *recordstore.Registry

	mu          sync.Mutex
	backupError error // nil if backups succeed; guarded by mu
}

// New returns a cluster without units, whose machine has the ID m1. The cluster runs until the test ends.
func New(t testing.TB) *Cluster {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("clustertest: %v", err)
		}
	}
	store := kvmemory.New()
	t.Cleanup(func() { store.Close() })
	reg := registry.New(store, registry.Config{SecretKey: "a key of 32 bytes, for any test."})
	c := &Cluster{Runner: memory.New(), records: (*recordstore.Registry)(reg)}
	check(c.records.UpdateRepository(t.Context(), enableBackups))

	// Only a machine that reports on its pool is expected to make backups.
	self := record.Machine{ID: machineID, Facts: map[string]string{label.PoolLacksFact: "a disk"}}
	machine, err := agent.New(agent.Config{Registry: reg, Runner: c.Runner, Machine: self})
	check(err)
	scheduler, err := engine.New(engine.Config{Registry: reg, MachineID: machineID})
	check(err)
	server, err := api.NewServer(api.ServerConfig{Registry: reg, ExposeErrors: true})
	check(err)
	c.Client, err = server.Client(api.ClientConfig{})
	check(err)

	// The context of the test ends before its cleanups, which may still use the cluster.
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	var running sync.WaitGroup
	t.Cleanup(func() {
		c.Client.Close()
		cancel()
		running.Wait()
	})
	for _, loop := range []func(context.Context) error{machine.Run, scheduler.Run, c.simulateDisk} {
		running.Go(func() {
			if err := loop(ctx); err != nil && ctx.Err() == nil {
				t.Errorf("clustertest: %v", err)
				cancel()
			}
		})
	}
	select {
	case <-machine.Joined():
	case <-ctx.Done():
		t.FailNow()
	}
	return c
}

// FailBackups makes each later backup fail with the text of an error. With nil, later backups succeed.
func (c *Cluster) FailBackups(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.backupError = err
}

func enableBackups(r *record.Repository) {
	r.Address = "memory"
	r.KeyFetched = true
	r.Round = 1
}

// simulateDisk answers the requests for backups and removals, as a machine with a disk would.
func (c *Cluster) simulateDisk(ctx context.Context) error {
	cache, err := c.records.Follow(ctx, recordstore.Scope{})
	if err != nil {
		return err
	}
	defer cache.Close()
	for {
		if err := errors.Join(c.backUp(ctx, cache), c.finishRemovals(ctx, cache)); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-cache.Changed():
		}
	}
}

// backUp records a result for the store and for each volume that lacks one for the last request.
func (c *Cluster) backUp(ctx context.Context, cache *recordstore.Cache) error {
	repository := cache.Repository()
	for _, v := range cache.Volumes() {
		if v.Forgotten || v.Backup.Round >= repository.Round {
			continue
		}
		err := c.records.UpdateInPlaceBackup(ctx, v.Name, v.Machine, func(b *record.InPlaceBackup) {
			b.ID = "simulated"
			c.recordResult(&b.Backup, repository.Round)
		})
		if err != nil {
			return err
		}
	}
	if repository.Store.Round >= repository.Round {
		return nil
	}
	return c.records.UpdateRepository(ctx, func(r *record.Repository) { c.recordResult(&r.Store, repository.Round) })
}

func (c *Cluster) recordResult(b *record.Backup, round int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case b.Round >= round: // the cache lags, and a result is final
	case c.backupError != nil:
		b.Round = round
		b.Error = c.backupError.Error()
	default:
		*b = record.Backup{Round: round, Time: time.Now(), Tested: time.Now()}
	}
}

// finishRemovals reports that the machine has deleted the data of each removed application.
func (c *Cluster) finishRemovals(ctx context.Context, cache *recordstore.Cache) (err error) {
	for _, removal := range cache.Removals() {
		if _, isPending := removal.Pending[machineID]; !isPending || !removal.IsReady {
			continue
		}
		for _, v := range cache.Volumes() {
			if v.Application == removal.Application {
				err = errors.Join(err, c.records.DropVolume(ctx, v.Name, machineID))
			}
		}
		isDone := func(*record.RemovalPart) bool { return true }
		err = errors.Join(err, c.records.UpdateRemovalPart(ctx, removal.ID, machineID, isDone))
	}
	return err
}
