//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/status"
)

// A new version passes its trial when all that worked before has worked for trialTime without a break.
// It fails if something stays broken for twice that time, or if it has not passed after trialLimit.
const (
	trialTime  = 15 * time.Second
	trialLimit = 90 * time.Second
)

// Baseline has all that worked before some planned work. Store it as JSON.
type Baseline struct {
	Parts []Part          // of this machine
	Units status.Baseline // of the cluster; opaque
}

// Baseline returns what works now.
func (c *Client) Baseline(ctx context.Context) (Baseline, error) {
	r, err := c.report(ctx, c.id.Self())
	if err != nil {
		return Baseline{}, err
	}
	o, err := c.registry.Overview(ctx)
	return Baseline{r.workingParts(), status.BaselineOf(o.Overview)}, err
}

func (r Report) workingParts() (all []Part) {
	for _, p := range new(Config).parts() {
		if p.inTrial && r.Failures[p.name] == "" {
			all = append(all, p.name)
		}
	}
	return all
}

// Trial returns nil when all of a baseline has worked for 15 seconds without a break, and the node has
// not restarted. Otherwise it returns what is broken, after 30 to 90 seconds. Call Ready first.
func (c *Client) Trial(ctx context.Context, before Baseline) error {
	pid := 0
	return runTrial(ctx, func(ctx context.Context) error {
		r, err := c.report(ctx, c.id.Self())
		if err != nil {
			return err
		}
		if pid = cmp.Or(pid, r.PID); r.PID != pid {
			return errors.New("the daemon has restarted")
		}
		return c.compare(ctx, before, r)
	})
}

// Repair asks the cluster to start the units of a baseline that are down. It does not wait for them.
func (c *Client) Repair(ctx context.Context, before Baseline) error {
	o, err := c.registry.Overview(ctx)
	for name := range status.Broken(o.Overview, before.Units) {
		err = errors.Join(err, c.registry.RequestStart(ctx, name))
	}
	return err
}

// compare returns an error that names the first part, or else all units, that no longer work.
func (c *Client) compare(ctx context.Context, b Baseline, r fullReport) error {
	for _, p := range b.Parts {
		if reason := r.Failures[p]; reason != "" {
			return fmt.Errorf("%s: %s", p, reason)
		}
	}
	// The states of the last process can outlast a trial, and prove nothing about this one.
	isBehind := r.Failures[PartAgent] == "" && whyOutdated(r, nil, time.Second) != ""
	if isBehind && len(b.Units) > 0 {
		return fmt.Errorf("%s: it has not reported the current states of its units", PartAgent)
	}
	o, err := c.registry.Overview(ctx)
	if err != nil {
		return err
	}
	var all []string
	for name, reason := range status.Broken(o.Overview, b.Units) {
		all = append(all, name+" "+reason)
	}
	if slices.Sort(all); all != nil {
		return errors.New(strings.Join(all, "; "))
	}
	return nil
}

// runTrial returns nil when check has succeeded for trialTime, or else its last error.
func runTrial(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	defer cancel()
	broken := time.AfterFunc(2*trialTime, cancel)
	defer broken.Stop()
	failure, failed := errors.New("timeout"), time.Now()
	return wait.Until(ctx, func() error {
		if err := check(ctx); err != nil {
			failure, failed = err, time.Now()
		} else {
			broken.Reset(2 * trialTime)
		}
		if time.Since(failed) < trialTime {
			return failure
		}
		return nil
	})
}
