//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

// refresh reads the list of machines. Without a quorum it fails quickly, with [cluster.ErrNoQuorum].
func (c *Client) refresh(ctx context.Context) error {
	// A removed machine reaches no quorum either. The survey that tells them apart takes as long as the check.
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan error, 1)
	survey := func() { _, err := c.cluster.PlanRecovery(asking); answer <- err }
	later := time.AfterFunc(500*time.Millisecond, survey)
	defer later.Stop()
	if err := c.cluster.CheckQuorum(ctx); err != nil {
		if isDue := later.Stop(); isDue {
			survey()
		}
		if errors.Is(<-answer, cluster.ErrRemoved) {
			return cluster.ErrRemoved
		}
		if errors.Is(err, cluster.ErrNoQuorum) {
			err = errkind.Unavailable(err) // each procedure calls refresh before its first write
		}
		return fmt.Errorf("%w\nBring them back, or see: strake status", err)
	}
	return c.id.Refresh(ctx, c.Store())
}

// PlanRecovery finds out how the machines in reach can go on after a majority of the members is lost. It
// changes nothing. Show the plan to a person: a machine behind a broken link also counts as lost. For the
// errors, see [cluster.Node.PlanRecovery].
func (c *Client) PlanRecovery(ctx context.Context) (cluster.Recovery, error) {
	c.cfg.Progress("Asking all machines")
	plan, err := c.cluster.PlanRecovery(ctx)
	switch {
	case errors.Is(err, cluster.ErrHasQuorum):
		err = fmt.Errorf("%w\nIt needs no recovery. If strake status still lists a lost machine, run: strake remove NAME", err)
	case errors.Is(err, cluster.ErrNoData):
		err = fmt.Errorf("%w\nBring back one member, or use a backup: strake restore", err)
	}
	return plan, err
}

// Recover runs a plan of PlanRecovery, and waits until all survivors are ready. They keep their identities,
// units and secrets. The lost machines are removed, and the writes that only they have are gone. An
// interruption is safe, see [cluster.Recovery].
func (c *Client) Recover(ctx context.Context, plan cluster.Recovery) (lost []Removal, err error) {
	c.cfg.Progress("Recovering the store from the data of " + plan.Source.Name)
	if err := c.cluster.Recover(ctx, plan); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for _, m := range plan.Survivors {
		c.cfg.Progress("Waiting for " + m.Name)
		if err := wait.Until(ctx, func() error { _, err := c.checkReady(ctx, m); return err }); err != nil {
			return nil, fmt.Errorf("the store is recovered, but %s is not ready: %w", m.Name, err)
		}
	}
	_ = c.record(ctx, nil, "recovered the store from the data of "+plan.Source.Name)
	volumes, err := c.registry.Volumes(ctx)
	for _, m := range plan.Lost {
		lost = append(lost, removalOf(m, volumes))
		err = errors.Join(err, c.completeRemoval(ctx, m))
	}
	return lost, err
}
