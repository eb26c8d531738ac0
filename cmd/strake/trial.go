package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/registry"
)

// A new version passes its trial when all that worked before has worked for trialTime without a break.
// That is longer than the default TTL of a unit's state. It fails if something stays broken for
// twice that time, or if it has not passed after trialLimit.
const (
	trialTime  = 15 * time.Second
	trialLimit = 90 * time.Second
)

// baseline has all that worked before an upgrade.
type baseline struct {
	Parts []part
	Units registry.Baseline
}

// workingParts returns the parts that must still work after an upgrade, beside the store and the agent.
func (r report) workingParts() []part {
	all := []part{partGateway, partNetwork, partLeases, partDNS, partResolver, partReboot, partOldNames}
	return slices.DeleteFunc(all, func(p part) bool { return r.Failures[p] != "" })
}

// check returns an error that names the first part, or else all units, that no longer work.
func (b baseline) check(ctx context.Context, r report, store kv.Store) error {
	for _, p := range b.Parts {
		if reason := r.Failures[p]; reason != "" {
			return fmt.Errorf("%s: %s", p, reason)
		}
	}
	o, err := registry.New(store, registry.Config{}).Overview(ctx)
	if err != nil {
		return err
	}
	var all []string
	for name, reason := range o.Broken(b.Units) {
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
	return poll(ctx, func() error {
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

// tryVersionCmd compares the daemon of this machine and the units with baselineFile.
type tryVersionCmd struct {
	Repair bool `help:"Start the units that the rejected version has left down."`
}

func (cmd tryVersionCmd) Run(ctx context.Context, c *client) error {
	var before baseline
	text, err := os.ReadFile(baselineFile)
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil {
		return err
	}
	if cmd.Repair {
		return c.repair(ctx, before.Units)
	}
	if err := c.tryVersion(ctx, before); err != nil {
		return errors.Join(err, os.WriteFile(failureFile, fmt.Appendf(nil, "failed its trial (%v)", err), 0o600))
	}
	return nil
}

func (c *client) tryVersion(ctx context.Context, before baseline) error {
	first, err := c.awaitReady(ctx)
	if err != nil {
		return err
	}
	return runTrial(ctx, func(ctx context.Context) error {
		r, err := c.checkReady(ctx, c.id.Self())
		if err != nil {
			return err
		}
		if r.PID != first.PID {
			return errors.New("the daemon has restarted")
		}
		return before.check(ctx, r, c.node.Store())
	})
}

func (c *client) repair(ctx context.Context, before registry.Baseline) error {
	if _, err := c.awaitReady(ctx); err != nil {
		return err
	}
	reg := registry.New(c.node.Store(), registry.Config{})
	o, err := reg.Overview(ctx)
	for name := range o.Broken(before) {
		err = errors.Join(err, reg.RequestStart(ctx, name))
	}
	return err
}

// selfTrial returns the trial for an upgrade from version 0.1.0, whose script looks at no unit. That
// script rolls back if partUnits fails, so the trial holds that part until the units have passed. Call
// selfTrial before the agent replaces the states of the old version.
func (d *daemon) selfTrial(ctx context.Context) (run func()) {
	if !isSwitching() || exists(judgeFile) {
		return func() {}
	}
	_ = os.Remove(failureFile) // version 0.1.0 leaves an old one
	// The file carries the baseline over a crash of this daemon.
	var before baseline
	path := filepath.Join(switchDir, "baseline.json")
	if text, err := os.ReadFile(path); err != nil || json.Unmarshal(text, &before) != nil {
		_ = poll(ctx, func() error { // fails only when the daemon ends
			o, err := d.registry.Overview(ctx)
			if err != nil {
				return err
			}
			before.Units = o.Baseline()
			text, _ := json.Marshal(before)
			_ = os.WriteFile(path, text, 0o600) // the script may have ended
			return nil
		})
	}
	return func() {
		d.setFailure(partUnits, "the new version is on trial")
		for isSwitching() && ctx.Err() == nil {
			err := runTrial(ctx, func(ctx context.Context) error { return before.check(ctx, report{}, d.node.Store()) })
			if err == nil {
				return
			}
			d.setFailure(partUnits, err.Error())
			d.log.Error("the new version failed its trial", "err", err)
		}
	}
}
