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
	"sync"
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
	// Done is called for each machine that runs the file, with its reports before and after. The calls do not overlap.
	Done func(m trust.Machine, before, after Report)
}

// Upgrade installs a file as the [Program] of the machines, and returns the cluster's level afterwards.
// A retry is safe. It changes nothing if the cluster is older than version 0.5.0.
// It takes these steps for each machine that runs another file:
//
//  1. Check that all other members of the store are healthy, so that a restart keeps the quorum.
//  2. Send the file to Program.Replace, which restarts the node.
//  3. Wait for the end of the switch. After a rollback, leave the later machines as they are.
//
// The first machine takes these steps alone, and so does each member of the store. The other spares take them together.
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
	u := &upgrade{Client: c, content: content, hash: fmt.Sprintf("%x", sha256.Sum256(content)), done: o.Done}
	slices.Reverse(machines) // the latest machines are usually spares
	for len(machines) > 0 {
		s, err := c.Status(ctx)
		wave := u.nextWave(machines, s)
		if err := cmp.Or(err, checkNoSwitch(s), s.StoreErr); err != nil {
			return cluster.Level{}, fmt.Errorf("upgrade stopped at %s: %w", wave[0].Name, err)
		}
		if err := u.switchAll(ctx, wave, s); err != nil {
			return cluster.Level{}, err
		}
		machines = slices.DeleteFunc(machines, func(m trust.Machine) bool { return slices.Contains(wave, m) })
	}
	return c.awaitLevel(ctx)
}

// upgrade is one call of Client.Upgrade.
type upgrade struct {
	*Client
	content []byte
	hash    string
	done    func(m trust.Machine, before, after Report)

	mu        sync.Mutex // held in the calls of done and Config.Progress
	hasPassed bool       // a machine has passed its trial in this call; guarded by mu
}

// maxWave limits the uploads that share the network, and the machines that a faulty version can reach at once.
const maxWave = 25

// nextWave returns the machines that switch next. A machine that is down goes alone, and so ends the upgrade in its turn.
func (u *upgrade) nextWave(machines []trust.Machine, s Status) []trust.Machine {
	isSpare := func(m trust.Machine) bool {
		return slices.ContainsFunc(s.Machines, func(seen MachineStatus) bool { return seen.ID == m.ID && seen.Role == "spare" && seen.Err == nil })
	}
	if !u.hasPassed || !isSpare(machines[0]) {
		return []trust.Machine{machines[0]}
	}
	spares := slices.DeleteFunc(slices.Clone(machines), func(m trust.Machine) bool { return !isSpare(m) })
	return spares[:min(len(spares), maxWave)]
}

// checkNoSwitch refuses to run beside another upgrade, whose trial or rollback would falsify this one.
func checkNoSwitch(s Status) error {
	for _, other := range s.Machines {
		if other.Switching {
			return fmt.Errorf("another upgrade is running on %s", other.Name)
		}
	}
	return nil
}

// switchAll returns when each machine has ended its switch. The status is from before.
func (u *upgrade) switchAll(ctx context.Context, wave []trust.Machine, s Status) error {
	errs := make([]error, len(wave))
	var switches sync.WaitGroup
	for i, m := range wave {
		switches.Go(func() {
			if err := u.switchOne(ctx, m, s); err != nil {
				errs[i] = fmt.Errorf("upgrade stopped at %s: %w", m.Name, err)
			}
		})
	}
	switches.Wait()
	return errors.Join(errs...)
}

func (u *upgrade) progress(text string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.cfg.Progress(text)
}

func (u *upgrade) finish(m trust.Machine, before, after Report) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.hasPassed = u.hasPassed || before.Program != after.Program
	u.done(m, before, after)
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

func (u *upgrade) switchOne(ctx context.Context, m trust.Machine, s Status) error {
	old, err := u.report(ctx, m)
	if err != nil {
		return err
	}
	if reason := old.Failures[PartUpgrade]; reason != "" {
		return errors.New(reason)
	}
	if old.OS != "" && old.Program != u.hash {
		return errors.New("strake is part of its operating system: build a new version of that, and run: strake os update")
	}
	if old.Program == u.hash {
		u.finish(m, old.Report, old.Report)
		return nil
	}
	if err := u.checkMembers(ctx, m); err != nil {
		return err
	}
	u.progress("Upgrading " + m.Name)
	// The restart may close the connection before the response.
	if err := u.call(ctx, m, http.MethodPut, programPath, u.content, nil); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	now, err := u.awaitSwitch(ctx, m, old)
	if ctx.Err() != nil {
		return fmt.Errorf("%w; the machine completes its trial by itself, see strake status", context.Cause(ctx))
	}
	if err == nil {
		if now.Program != u.hash && now.RolledBack == "" {
			err = errors.New("the file has passed its trial, but the daemon is another program")
		} else if now.Program != u.hash {
			err = fmt.Errorf("the new version %s, and the old one runs again", now.RolledBack)
		}
		err = errors.Join(err, u.confirm(ctx, m, Baseline{old.workingParts(), status.BaselineOf(s.Fleet)}))
	}
	if err != nil {
		return fmt.Errorf("%w\nOn %s, see: journalctl -u strake", err, m.Name)
	}
	u.finish(m, old.Report, now.Report)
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
func (u *upgrade) awaitSwitch(ctx context.Context, m trust.Machine, old fullReport) (now fullReport, err error) {
	ctx, cancel := context.WithTimeout(ctx, 7*time.Minute)
	defer cancel()
	hasBegunTrial := false
	err = wait.Until(ctx, func() (err error) {
		now, err = u.checkReady(ctx, m)
		if now.Switching && now.Program != old.Program && !hasBegunTrial {
			u.progress("Checking that the parts and the units still work")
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
