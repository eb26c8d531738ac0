//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
)

// OSUpdates controls the updates of the machines that run Strake's image. [Client.Status] has their state.
type OSUpdates struct {
	client  *Client
	channel string
}

// ErrNoImage means that the cluster has no operating system to update.
var ErrNoImage = errors.New("no machine of this cluster runs Strake's image with update-engine.service")

// OSUpdates selects a channel. "" selects all.
func (c *Client) OSUpdates(channel string) OSUpdates { return OSUpdates{c, channel} }

func (c *Client) readOS(ctx context.Context) (rollout.Cluster, error) {
	return rollout.Read(ctx, c.Store(), func(id string) bool { return c.machineByID(id).ID != "" })
}

// machineByID returns the zero Machine for an unknown ID.
func (c *Client) machineByID(id string) trust.Machine {
	for _, m := range c.id.Machines() {
		if m.ID == id {
			return m
		}
	}
	return trust.Machine{}
}

// read returns the selected channels and their machines.
func (u OSUpdates) read(ctx context.Context) (rollout.Cluster, error) {
	s, err := u.client.readOS(ctx)
	if err == nil && len(s.Machines) == 0 {
		err = ErrNoImage
	}
	if err != nil || u.channel == "" {
		return s, err
	}
	s.Rollouts = map[string]rollout.Rollout{u.channel: s.Rollouts[u.channel]}
	if s.Machines = slices.DeleteFunc(s.Machines, func(m rollout.Machine) bool { return m.Channel != u.channel }); len(s.Machines) == 0 {
		err = fmt.Errorf("no machine follows the channel %q", u.channel)
	}
	return s, err
}

func (u OSUpdates) each(ctx context.Context, do func(context.Context, kv.Store, string) error) error {
	if err := u.client.refresh(ctx); err != nil {
		return err
	}
	s, err := u.read(ctx)
	for channel := range s.Rollouts {
		if err == nil {
			err = do(ctx, u.client.Store(), channel)
		}
	}
	return err
}

// await waits for a while until no machine is late. The error names the late ones.
func (u OSUpdates) await(ctx context.Context, what string, isLate func(rollout.Rollout, rollout.Machine) bool) error {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	u.client.cfg.Progress("Waiting for the machines")
	return wait.Until(ctx, func() error {
		s, err := u.read(ctx)
		var late []string
		for _, m := range s.Machines {
			if isLate(s.Rollouts[m.Channel], m) {
				late = append(late, u.client.machineByID(m.ID).Name)
			}
		}
		if late != nil {
			return fmt.Errorf("%s: %s", what, strings.Join(late, ", "))
		}
		return err
	})
}

// Pause calls [rollout.Pause], and waits until all machines are disarmed.
func (u OSUpdates) Pause(ctx context.Context) error {
	if err := u.each(ctx, rollout.Pause); err != nil {
		return err
	}
	return u.await(ctx, "paused, but a reboot may have begun already on", func(r rollout.Rollout, m rollout.Machine) bool {
		return m.Next != "" || slices.Contains(r.Admitted, m.ID) && r.Goal(m) == r.Target
	})
}

// Resume calls [rollout.Resume]. It fails if another halt remains.
func (u OSUpdates) Resume(ctx context.Context) error {
	if err := u.each(ctx, rollout.Resume); err != nil {
		return err
	}
	return u.checkHalt(ctx)
}

func (u OSUpdates) checkHalt(ctx context.Context) error {
	h, err := reboot.Halted(ctx, u.client.Store())
	if h != nil {
		h.Holder = cmp.Or(u.client.machineByID(h.Holder).Name, h.Holder)
		return fmt.Errorf("%w: %s", reboot.ErrHalted, h)
	}
	return err
}

// Check makes all machines look for a new version now, and waits for their answers. It fails if something
// keeps a machine from the newest version.
func (u OSUpdates) Check(ctx context.Context) error {
	if err := u.each(ctx, rollout.RequestCheck); err != nil {
		return err
	}
	err := u.await(ctx, "no answer from", func(r rollout.Rollout, m rollout.Machine) bool { return m.Checks != r.Checks && !m.Trial })
	if err != nil {
		return err
	}
	grace, cancel := context.WithTimeout(ctx, 10*time.Second) // a newer version may end a halt
	defer cancel()
	var s rollout.Cluster
	if halted := wait.Until(grace, func() error { return u.checkHalt(ctx) }); halted != nil {
		return halted
	}
	if s, err = u.read(ctx); err != nil {
		return err
	}
	if !slices.ContainsFunc(s.Machines, func(m rollout.Machine) bool { return !m.NoServer }) {
		return errors.New("no machine has an update server: set SERVER in /etc/coreos/update.conf")
	}
	for _, m := range s.Machines {
		if bad, isBad := s.Rollouts[m.Channel].IsBad(m.Available); isBad && m.Err == "" {
			return fmt.Errorf("the newest version, %s, is bad: %s", m.Available, bad.Reason)
		}
	}
	return u.obstacle(s, true)
}

func (u OSUpdates) obstacle(s rollout.Cluster, needsServer bool) error {
	for _, m := range s.Machines {
		r := s.Rollouts[m.Channel]
		hasGoal := r.Goal(m) != rollout.Goal{}
		if m.Err != "" && (needsServer || hasGoal && m.Unfit == r.Goal(m).Version) {
			return fmt.Errorf("%s: %s", u.client.machineByID(m.ID).Name, m.Err)
		} else if r.Paused && hasGoal {
			return fmt.Errorf("the channel %s is paused", m.Channel)
		}
	}
	return nil
}

// Wait returns when all machines have completed their updates or rollbacks, which takes until their reboot
// windows. It fails at a halt, a pause or a failed installation. Config.Progress gets each step.
func (u OSUpdates) Wait(ctx context.Context) error {
	said := map[string]string{}
	var first *rollout.Cluster
	var obstacle string
	for {
		s, err := u.read(ctx)
		if err == nil {
			first, err = cmp.Or(first, &s), u.checkHalt(ctx)
		}
		if errors.Is(err, reboot.ErrHalted) || first == nil {
			return err
		}
		if err != nil && ctx.Err() == nil {
			obstacle = err.Error()
		}
		if err == nil { // otherwise the store is away, as in the reboot of one of two machines
			busy := false
			for _, m := range s.Machines {
				if step := u.client.machineByID(m.ID).Name + ": " + s.Describe(m); step != said[m.ID] {
					said[m.ID] = step
					u.client.cfg.Progress(step)
				}
				r := s.Rollouts[m.Channel]
				if bad, isBad := r.IsBad(m.Available); isBad && !slices.Contains(first.Rollouts[m.Channel].Bad, bad) {
					return fmt.Errorf("version %s is bad: %s", bad.Version, bad.Reason)
				}
				busy = busy || m.Trial || len(r.Admitted) > 0 || r.Goal(m) != rollout.Goal{}
			}
			if err := u.obstacle(s, false); err != nil || !busy {
				return err
			}
			obstacle = strings.Join(slices.Sorted(maps.Values(said)), "; ")
		}
		select {
		case <-ctx.Done():
			return errkind.WithLastCause(ctx, ctx.Err(), obstacle)
		case <-time.After(2 * time.Second):
		}
	}
}

// Rollback calls [rollout.Rollback] for the highest version that runs in the channel, and returns it. It
// changes nothing if no machine can go back, or if the earlier version is too old for the cluster level.
// If only some machines can go back, they do, and the error names the others.
func (u OSUpdates) Rollback(ctx context.Context) (version string, err error) {
	if err := u.client.refresh(ctx); err != nil {
		return "", err
	}
	s, err := u.read(ctx)
	if err != nil {
		return "", err
	}
	if len(s.Rollouts) > 1 {
		return "", fmt.Errorf("name one of the channels: %s", strings.Join(slices.Sorted(maps.Keys(s.Rollouts)), ", "))
	}
	newest := slices.MaxFunc(s.Machines, func(a, b rollout.Machine) int { return oschannel.Compare(a.Running, b.Running) })
	r := s.Rollouts[newest.Channel]
	if version = newest.Running; oschannel.Compare(r.Target.Version, version) > 0 && (len(r.Admitted) > 0 || r.Failure.Version != "") {
		// The user means the version that is on its way or has just failed, and not the good one before it.
		version = r.Target.Version
	}
	var stuck []string
	able := version != newest.Running
	for _, m := range s.Machines {
		switch name := u.client.machineByID(m.ID).Name; {
		case m.Running != version:
		case m.Previous == "":
			stuck = append(stuck, name)
		case m.PreviousLevel == 0:
			return "", fmt.Errorf("%s does not know whether version %s can open the cluster's data: publish a corrected version", name, m.Previous)
		case m.PreviousLevel < u.client.id.Level():
			return "", fmt.Errorf("version %s on %s is too old for cluster level %d: publish a corrected version", m.Previous, name, u.client.id.Level())
		default:
			able = true
		}
	}
	if stuck != nil {
		err = fmt.Errorf("there is no version before %s on the disk of %s: publish a corrected version", version, strings.Join(stuck, ", "))
	}
	if !able {
		return "", err
	}
	if err := rollout.Rollback(ctx, u.client.Store(), newest.Channel, version); err != nil {
		return "", err
	}
	return version, errors.Join(err, u.checkHalt(ctx))
}
