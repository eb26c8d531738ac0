//go:build linux

package node

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/status"
)

// Program is the program that runs a node. It knows how it is installed.
type Program interface {
	// Describe adds the version, and its own failures, to a report. It must not block. The cluster's
	// level waits while the report has Switching or a failure of PartUpgrade.
	Describe(r *Report)
	// Replace starts a switch to the file in content, and returns before the restart. The switch should
	// go back unless the new version passes [Client.Trial].
	Replace(ctx context.Context, c *Client, content io.Reader) error
}

type levelHolder struct {
	program Program
	os      *osHold
}

func (h levelHolder) HoldLevel() error {
	r := Report{Failures: map[Part]string{}}
	if h.program != nil {
		h.program.Describe(&r)
	}
	if r.Switching || r.Failures[PartUpgrade] != "" {
		return errors.New("its upgrade may still be rolled back")
	}
	return h.os.check()
}

// UpgradeOptions control an upgrade. The zero value is valid.
type UpgradeOptions struct {
	// Only has the names of the machines to upgrade. Default: all.
	Only []string
	// Done is called for each machine that runs the file, with its reports before and after.
	Done func(m trust.Machine, before, after Report)
}

// Upgrade installs a file as the [Program] of the machines, and returns the cluster's level afterwards.
// A retry is safe. It changes nothing if the cluster is older than version 0.5.0.
// It takes these steps for each machine that runs another file:
//
//  1. Check that all other members of the store are healthy, so that a restart keeps the quorum.
//  2. Send the file to Program.Replace, which restarts the node.
//  3. Wait for the end of the switch. After a rollback, leave the other machines as they are.
func (c *Client) Upgrade(ctx context.Context, content []byte, o UpgradeOptions) (cluster.Level, error) {
	if err := c.refresh(ctx); err != nil {
		return cluster.Level{}, err
	}
	machines := slices.DeleteFunc(slices.Clone(c.id.Machines()), func(m trust.Machine) bool {
		return len(o.Only) > 0 && !slices.Contains(o.Only, m.Name)
	})
	if len(machines) < len(o.Only) {
		return cluster.Level{}, errkind.NotFound(flagtext.Errorf("{UpgradeOptions.Only|--only} names a machine that is not in the cluster, see strake status"))
	}
	if err := level.CheckBase(c.id.Level()); err != nil {
		return cluster.Level{}, fmt.Errorf("%w\nNothing has changed. Run \"strake upgrade\" with the program of 0.5.0, and remove the machines that are lost", err)
	}
	if o.Done == nil {
		o.Done = func(trust.Machine, Report, Report) {}
	}
	_ = c.record(ctx, nil, "begun an upgrade")
	for _, m := range slices.Backward(machines) { // the latest machines are usually spares
		if err := c.upgrade(ctx, m, content, o.Done); err != nil {
			return cluster.Level{}, fmt.Errorf("upgrade stopped at %s: %w", m.Name, err)
		}
	}
	return c.awaitLevel(ctx)
}

// awaitLevel gives the cluster a moment to raise its level.
func (c *Client) awaitLevel(ctx context.Context) (l cluster.Level, err error) {
	waiting, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_ = wait.Until(waiting, func() error {
		if l, err = c.cluster.Level(ctx); l.Next > l.Current {
			return errors.New("held back")
		}
		return err
	})
	if err != nil {
		err = fmt.Errorf("the machines are upgraded, but the store does not answer: %w", err)
	}
	return l, err
}

func (c *Client) upgrade(ctx context.Context, m trust.Machine, content []byte, done func(m trust.Machine, before, after Report)) error {
	hash := fmt.Sprintf("%x", sha256.Sum256(content))
	old, err := c.report(ctx, m)
	if err != nil {
		return err
	}
	if reason := old.Failures[PartUpgrade]; reason != "" {
		return errors.New(reason)
	}
	if old.OS != "" && old.Program != hash {
		return errors.New("strake is part of its operating system: build a new version of that, and run: strake os update")
	}
	s, err := c.Status(ctx)
	for _, other := range s.Machines {
		if other.Switching { // its trial or its rollback would falsify this one
			return fmt.Errorf("another upgrade is running on %s", other.Name)
		}
	}
	if err = cmp.Or(err, s.StoreErr); err != nil {
		return err
	}
	if old.Program == hash {
		done(m, old.Report, old.Report)
		return nil
	}
	if err := c.checkMembers(ctx, m); err != nil {
		return err
	}
	c.cfg.Progress("Upgrading " + m.Name)
	// The restart may close the connection before the response.
	if err := c.call(ctx, m, http.MethodPut, programPath, content, nil); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	now, err := c.awaitSwitch(ctx, m, old)
	if ctx.Err() != nil {
		return fmt.Errorf("%w; the machine completes its trial by itself, see strake status", context.Cause(ctx))
	}
	if err == nil {
		if now.Program != hash && now.RolledBack == "" {
			err = errors.New("the file has passed its trial, but the daemon is another program")
		} else if now.Program != hash {
			err = fmt.Errorf("the new version %s, and the old one runs again", now.RolledBack)
		}
		err = errors.Join(err, c.confirm(ctx, m, Baseline{old.workingParts(), status.BaselineOf(s.Fleet)}))
	}
	if err != nil {
		return fmt.Errorf("%w\nOn %s, see: journalctl -u strake", err, m.Name)
	}
	done(m, old.Report, now.Report)
	return nil
}

// confirm checks the result of a switch or a rollback, without relying on the machine's own trial.
func (c *Client) confirm(ctx context.Context, m trust.Machine, before Baseline) error {
	ctx, cancel := context.WithTimeout(ctx, 2*trialTime)
	defer cancel()
	err := wait.Until(ctx, func() error {
		now, err := c.report(ctx, m)
		if err != nil {
			return err
		}
		return c.compare(ctx, before, now)
	})
	if err != nil {
		return fmt.Errorf("this worked before, and needs attention: %w", err)
	}
	return nil
}

// awaitSwitch waits until a machine has restarted its daemon, and has accepted or rejected the version.
func (c *Client) awaitSwitch(ctx context.Context, m trust.Machine, old fullReport) (now fullReport, err error) {
	ctx, cancel := context.WithTimeout(ctx, 7*time.Minute)
	defer cancel()
	hasBegunTrial := false
	err = wait.Until(ctx, func() (err error) {
		now, err = c.checkReady(ctx, m)
		if now.Switching && now.Program != old.Program && !hasBegunTrial {
			c.cfg.Progress("Checking that the parts and the units still work")
			hasBegunTrial = true
		}
		if err == nil && (now.PID == old.PID && !hasBegunTrial || now.Switching) {
			err = errors.New("the restart is not complete")
		}
		return err
	})
	if err == nil && now.Failures[PartUpgrade] != "" {
		err = errors.New(now.Failures[PartUpgrade])
	}
	return now, err
}
