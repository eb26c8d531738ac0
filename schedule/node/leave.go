//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// Removal tells what remains of a removed machine.
type Removal struct {
	Machine trust.Machine
	// Data stays on its disk. Units with this data wait until the machine joins again, or until
	// [api.Client.ForgetVolume].
	Data []registry.Volume
	// Unconfirmed has a problem for each machine that may still trust it.
	Unconfirmed []Problem
}

// Leave takes the machine out of the cluster for good: it calls [Client.HandOver], Close and [Cleanup].
// Afterwards Open and Connect refuse Config.Dir with [cluster.ErrRemoved], and you can delete it.
// If HandOver fails, the node keeps running.
func (n *Node) Leave(ctx context.Context) error {
	if _, err := n.HandOver(ctx); err != nil {
		return err
	}
	return n.end(ctx)
}

// ForceLeave is like Leave, but calls [Client.Withdraw], and ends the node even if that fails. It also stops the
// units of a machine that another one has removed. If isRemoved is false, the cluster may still list the machine.
// Keep Config.Dir then: it may have the last copy of the store.
func (n *Node) ForceLeave(ctx context.Context) (isRemoved bool, _ error) {
	_, err := n.Withdraw(ctx)
	if err != nil {
		n.cfg.Logger.Warn("failed to remove this machine from the cluster", "err", err)
	}
	return err == nil, n.end(ctx)
}

// Withdraw removes this machine without moving its units, and gives up after 15 seconds. Try it before a machine
// goes by force, because a member that leaves unannounced counts against the quorum. A retry is safe.
func (c *Client) Withdraw(ctx context.Context) (Removal, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	r, err := c.Remove(ctx, c.id.Self().Addr.String())
	if errors.Is(err, cluster.ErrRemoved) {
		return Removal{Machine: c.id.Self()}, nil
	}
	return r, err
}

// end closes the node for good.
func (n *Node) end(ctx context.Context) error {
	markErr := os.WriteFile(filepath.Join(n.cfg.Dir, leftFile), nil, 0o600)
	if err := n.Close(ctx); err != nil {
		return errors.Join(markErr, err)
	}
	return errors.Join(markErr, Cleanup(ctx, n.cfg))
}

// Remove takes a machine out of the cluster, by its name or address, without moving its units first. It
// revokes the machine's certificate and all unused invites, and the other nodes release its subnet. If
// too few members are healthy, it changes nothing and fails with [cluster.ErrWouldLoseQuorum]. On a clone, it
// fails with [ErrOtherMachine].
func (c *Client) Remove(ctx context.Context, name string) (Removal, error) {
	if err := c.checkOriginal(ctx); err != nil {
		return Removal{}, err
	}
	if err := c.refresh(ctx); err != nil {
		return Removal{}, err
	}
	all := c.id.Machines()
	i := slices.IndexFunc(all, func(m trust.Machine) bool { return m.Name == name || m.Addr.String() == name })
	if i < 0 {
		return Removal{}, fmt.Errorf("the cluster has no machine %s, see strake status", name)
	}
	r, err := c.remove(ctx, all[i])
	if err == nil && r.Machine != c.id.Self() {
		r.Unconfirmed = c.confirmRemoval(ctx, r.Machine)
	}
	return r, err
}

// HandOver moves the units of this machine to others, and then removes it like Remove. It fails if a unit
// cannot move. After an error, the machine takes units again.
func (c *Client) HandOver(ctx context.Context) (r Removal, err error) {
	if lacksAddress(c.cfg.localAddr()) {
		return r, cmp.Or(c.checkOriginal(ctx), errAddressGone(c.id.Self(), c.cfg.localAddr()))
	}
	if err := c.refresh(ctx); err != nil {
		return r, err
	}
	if len(c.id.Machines()) == 1 {
		return r, errors.New("this is the last machine of the cluster")
	}
	self := c.id.Self()
	if self.Witness {
		return c.remove(context.WithoutCancel(ctx), self)
	}
	if !slices.ContainsFunc(c.id.Machines(), func(m trust.Machine) bool { return m != self && !m.Witness }) {
		return r, errors.New("this is the last machine of the cluster that can run units")
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.fleet.Undrain(context.WithoutCancel(ctx), self.ID))
		}
	}()
	c.cfg.Progress("Moving the units to other machines")
	if err := c.fleet.Drain(ctx, self.ID); err != nil {
		return r, err
	}
	status, err := c.fleet.MachineStatus(ctx, self.ID)
	if err != nil {
		return r, err
	}
	if len(status.Blocked) > 0 {
		if advice := c.fleet.VolumeAdvice(ctx, self.ID, status.Units); advice != "" {
			return r, fmt.Errorf("%s cannot move to another machine, see: fleetctl explain %[1]s\n%s", status.Blocked[0].Unit, advice)
		}
		return r, fmt.Errorf("%s cannot move to another machine, see: fleetctl explain %[1]s", status.Blocked[0].Unit)
	}
	if err := c.handOverGroups(ctx); err != nil {
		return r, err
	}
	_ = c.call(ctx, self, http.MethodPost, quiescePath, nil, nil) // a daemon that does not answer has no address
	return c.remove(context.WithoutCancel(ctx), self)             // it has a time limit, and must not end halfway
}

// handOverGroups moves the volumes with copies that a drain leaves behind, because no loaded unit uses them.
func (c *Client) handOverGroups(ctx context.Context) error {
	l, err := c.registry.Layout(ctx)
	if err != nil {
		return err
	}
	for _, g := range l.VolumeGroups() {
		if m, obstacle := l.PlanGroupMove(g, registry.MoveVolume, ""); obstacle == nil && g.Copies > 1 && g.Machine == c.id.Self().ID { // else the Removal names them
			err = errors.Join(err, c.fleet.MoveVolume(ctx, g.Volumes[0].Name, m.From, m.To, c.cfg.Progress))
		}
	}
	return err
}

func (c *Client) remove(ctx context.Context, m trust.Machine) (Removal, error) {
	c.cfg.Progress("Removing " + m.Name)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	volumes, err := c.registry.Volumes(ctx)
	if err == nil && m == c.id.Self() { // earlier versions on the other machines do not run followRemovals
		err = c.registry.ForgetName(ctx, m.ID)
	}
	if err = c.record(ctx, err, "asked to remove "+m.Name); err == nil { // afterwards this machine may have no access
		err = c.cluster.Remove(ctx, m)
	}
	if err != nil {
		return Removal{}, fmt.Errorf("remove %s: %w", m.Name, err)
	}
	if m != c.id.Self() {
		_ = c.completeRemoval(ctx, m) // after an error, followRemovals does it
	}
	return removalOf(m, volumes), nil
}

func removalOf(m trust.Machine, all []registry.Volume) Removal {
	return Removal{Machine: m, Data: slices.DeleteFunc(slices.Clone(all), func(v registry.Volume) bool { return v.Machine != m.ID || v.Forgotten })}
}

// completeRemoval is the last step of each way out of the cluster. It ends the registration of a machine whose
// key is revoked, and records the event. Otherwise its units would count as working for a TTL, and the
// machine as lost afterwards. A retry is safe.
func (c *Client) completeRemoval(ctx context.Context, m trust.Machine) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if err := c.registry.Deregister(ctx, m.ID); err != nil {
		return err
	}
	return errors.Join(c.registry.ForgetName(ctx, m.ID), c.registry.SetMachineState(ctx, m.ID, schedule.Open)) // else it keeps units
}

// followRemovals completes each removal, because the caller may be unable to: it has removed itself, or was
// interrupted.
func (n *Node) followRemovals(ctx context.Context) error {
	for known := n.id.Machines(); ; {
		changed, now := n.id.Changed(), n.id.Machines()
		for _, m := range known {
			if slices.Contains(now, m) || m == n.id.Self() {
				continue
			}
			_ = wait.Until(ctx, func() error { // fails only if ctx ends
				err := n.id.Refresh(ctx, n.Store())
				if err != nil || n.machineByID(m.ID).ID != "" { // it may have joined again
					return err
				}
				return n.completeRemoval(ctx, m)
			})
		}
		known = now
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// Cleanup removes what a closed node has left on the host: units, secrets, network devices, firewall rules,
// the keys of sites and the route for DNS. It keeps Config.Dir and the data of units. With the Systemd of the
// system it removes all parts that it finds, because an earlier configuration may have had them.
func Cleanup(ctx context.Context, cfg Config) (err error) {
	for _, p := range slices.Backward(cfg.parts()) {
		if p.remove != nil && (p.on || cfg.ownsHost()) {
			err = errors.Join(err, p.remove(ctx, cfg))
		}
	}
	return err
}

func removeUnits(ctx context.Context, cfg Config) error {
	f, err := fleet.Open(ctx, fleet.Config{
		Registry: registry.New(nil, registry.Config{}), // an agent that has never run does not use it
		Machine:  registry.Machine{ID: "unregistered"}, Runner: cfg.Runner, Systemd: *cmp.Or(cfg.Systemd, &systemd.Config{}),
	})
	if err != nil {
		return err
	}
	if err = f.StopUnits(ctx); err == nil {
		err = f.RemoveContainers(ctx)
	}
	f.Close()
	if err != nil || !cfg.ownsHost() {
		return err
	}
	dir := cmp.Or(cfg.Systemd.Dir, systemd.DefaultDir)
	links, _ := filepath.Glob("/run/systemd/system/*") // the pattern is valid
	for _, link := range links {
		if target, _ := os.Readlink(link); strings.HasPrefix(target, dir+"/") { // the guard of AtMostOnce=
			err = errors.Join(err, os.Remove(link))
		}
	}
	err = errors.Join(err, os.RemoveAll(dir))
	atomicfile.RemoveEmpty(quadlet.DefaultDir, filepath.Dir(quadlet.DefaultDir)) // version 0.1.0 kept data there
	return err
}

// confirmRemoval returns a problem for each machine that may still trust a removed one.
func (c *Client) confirmRemoval(ctx context.Context, removed trust.Machine) (unconfirmed []Problem) {
	waiting, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, m := range c.id.Machines() {
		err := wait.Until(waiting, func() error {
			r, err := c.report(ctx, m)
			if slices.Contains(r.Trusts, removed) {
				return errors.New("it has the old list of machines")
			}
			return err
		})
		if err != nil {
			unconfirmed = append(unconfirmed, Problem{
				Code:    code.RemovalUnconfirmed,
				Subject: removed.Name,
				Machine: m.Name,
				What:    fmt.Sprintf("%s trusts %s until it reaches the store: %v", m.Name, removed.Name, err),
				Advice:  "If a thief can reach it first, also run: strake remove " + m.Name,
			})
		}
	}
	return unconfirmed
}
