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
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/data/leaving"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// Removal tells what remains of a removed machine.
type Removal struct {
	Machine trust.Machine
	// Data stays on its disk. Units with this data wait until the machine joins again, or until
	// [api.Client.ForgetVolume].
	Data []record.Volume
	// Points are the recovery points from before updates, and the kept data, that stay on its disk.
	Points []record.RecoveryPoint
	// Sites are the names whose DNS records may have its address, because HTTPS is served on all machines.
	Sites []string
	// Unconfirmed has a problem for each machine that may still trust it.
	Unconfirmed []record.Finding
}

// HandOverOptions configure [Client.HandOver].
type HandOverOptions struct {
	// FewerCopies goes on if the other machines cannot hold all copies that Copies= asks for. Default: the
	// error [ErrFewerCopies].
	FewerCopies bool
	// MoveTimeout limits the move of the units, but not the wait for the copies. Default: no limit.
	MoveTimeout time.Duration
}

// ErrFewerCopies means that a volume would have fewer copies without this machine than Copies= asks for. The
// machine stays in the cluster, and a retry is safe.
var ErrFewerCopies = leaving.ErrFewerCopies

// Leave takes the machine out of the cluster for good: it calls [Client.HandOver], Close and [Cleanup].
// Afterwards Open and Connect refuse Config.Dir with [cluster.ErrRemoved], and you can delete it.
// If HandOver fails, the node keeps running.
func (n *Node) Leave(ctx context.Context) error {
	if _, err := n.HandOver(ctx, HandOverOptions{}); err != nil {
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
		return Removal{}, errkind.NotFound(fmt.Errorf("the cluster has no machine %s, see strake status", name))
	}
	r, err := c.remove(ctx, all[i])
	if err == nil && r.Machine != c.id.Self() {
		r.Unconfirmed = c.confirmRemoval(ctx, r.Machine)
	}
	return r, err
}

// HandOver moves the units of this machine to others, waits until its copies of volumes have current
// replacements, and then removes it like Remove. It first plans all moves, and fails if a unit cannot move, or needs data that would stay. After
// an error, the machine takes units again. After a crash it stays drained, and the next call goes on.
// [Node.ForceLeave] then ends the node.
func (c *Client) HandOver(ctx context.Context, o HandOverOptions) (r Removal, err error) {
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
	copies := leaving.Copies{Registry: c.registry, Machine: self.ID, AllowFewer: o.FewerCopies}
	if err := copies.Check(ctx); err != nil {
		return r, err
	}
	if err := c.checkPlan(ctx); err != nil {
		return r, err
	}
	defer func() {
		if err != nil {
			c.cfg.Progress("This machine stays, and takes its units back")
			err = errors.Join(err, c.fleet.Undrain(context.WithoutCancel(ctx), self.ID))
		}
	}()
	if err := c.moveAway(ctx, o.MoveTimeout); err != nil {
		return r, err
	}
	if err := copies.Await(ctx, c.showWaiting()); err != nil {
		return r, err
	}
	c.cfg.Progress("Waiting for the last clients of this machine")
	_ = c.call(ctx, self, http.MethodPost, quiescePath, nil, nil) // a daemon that does not answer has no address
	if err := copies.Await(ctx, c.showWaiting()); err != nil {    // another machine may have failed meanwhile
		return r, err
	}
	return c.remove(context.WithoutCancel(ctx), self) // it has a time limit, and must not end halfway
}

// moveAway moves the units of this machine, and its volumes with copies.
func (c *Client) moveAway(ctx context.Context, timeout time.Duration) error {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	id := c.id.Self().ID
	c.cfg.Progress("Moving the units to other machines")
	if err := c.drainWithProgress(ctx, id); err != nil {
		return err
	}
	status, err := c.fleet.MachineStatus(ctx, id)
	if err != nil {
		return err
	}
	if len(status.Blocked) > 0 {
		return c.explainBlocked(ctx, id, status.Blocked)
	}
	if err := c.handOverGroups(ctx); err != nil {
		return err
	}
	volumes, err := c.registry.Volumes(ctx)
	if err != nil {
		return err
	}
	return c.checkNoUnitNeedsData(ctx, id, volumes)
}

// checkPlan fails before the first move if moveAway would fail after the last one.
func (c *Client) checkPlan(ctx context.Context) error {
	id := c.id.Self().ID
	plan, err := leaving.NewPlan(ctx, c.registry, id)
	if err != nil {
		return err
	}
	if len(plan.Blocked) > 0 {
		return c.explainBlocked(ctx, id, plan.Blocked)
	}
	return c.checkNoUnitNeedsData(ctx, id, plan.Volumes)
}

// explainBlocked names each unit that stays on a machine, with the command that moves its own data.
func (c *Client) explainBlocked(ctx context.Context, id string, blocked []schedule.Explanation) error {
	var lines []string
	for _, b := range blocked {
		lines = append(lines, fmt.Sprintf("%s cannot move to another machine, see: fleetctl explain %[1]s", b.Unit))
		if advice := c.fleet.VolumeAdvice(ctx, id, []string{b.Unit}); advice != "" {
			lines = distinct.Append(lines, advice)
		}
	}
	return errors.New(strings.Join(lines, "\n"))
}

// checkNoUnitNeedsData fails if a unit could not start without a machine. A drain knows only the loaded units.
func (c *Client) checkNoUnitNeedsData(ctx context.Context, id string, volumes []record.Volume) error {
	units, err := c.registry.Units(ctx)
	if err != nil {
		return err
	}
	for _, v := range removalOf(trust.Machine{ID: id}, volumes).Data {
		for _, user := range v.Users {
			isItsVolume := func(own unit.Volume) bool { return own.Source == user.Source }
			needsIt := func(u record.Unit) bool {
				return u.Name == user.Unit && slices.ContainsFunc(u.Profile.Volumes, isItsVolume)
			}
			if !user.Free && slices.ContainsFunc(units, needsIt) {
				return fmt.Errorf("%s needs the volume %s, which would stay on this machine\nRun: fleetctl volume move %[2]s MACHINE", user.Unit, v.Name)
			}
		}
	}
	return nil
}

func (c *Client) drainWithProgress(ctx context.Context, id string) error {
	var showing sync.WaitGroup
	defer showing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	showing.Go(func() {
		for show := c.showWaiting(); wait.Sleep(ctx, time.Second) == nil; {
			if status, err := c.fleet.MachineStatus(ctx, id); err == nil && status.Drain == api.DrainRunning && status.Reason != "" {
				show(strings.ToUpper(status.Reason[:1]) + status.Reason[1:])
			}
		}
	})
	return c.fleet.Drain(ctx, id)
}

// showWaiting returns a function for the state of a long wait. Progress gets each change, and a reminder twice a minute.
func (c *Client) showWaiting() func(state string) {
	var last string
	var since, shown time.Time
	return func(state string) {
		switch {
		case state != last:
			last = state
			since = time.Now()
			c.cfg.Progress(state)
		case time.Since(shown) >= 30*time.Second:
			c.cfg.Progress(fmt.Sprintf("%s (%v)", state, time.Since(since).Round(time.Second)))
		default:
			return
		}
		shown = time.Now()
	}
}

// handOverGroups moves the volumes with copies that a drain leaves behind, because no loaded unit uses them.
func (c *Client) handOverGroups(ctx context.Context) error {
	l, err := c.registry.Layout(ctx)
	if err != nil {
		return err
	}
	for _, g := range l.Groups {
		if m, obstacle := l.PlanGroupMove(g, record.MoveVolume, ""); obstacle == nil && g.Copies > 1 && g.Machine == c.id.Self().ID { // else leaving.Copies reports them
			err = errors.Join(err, c.fleet.MoveVolume(ctx, g.Volumes[0].Name, m.From, m.To, c.cfg.Progress))
		}
	}
	return err
}

func (c *Client) remove(ctx context.Context, m trust.Machine) (Removal, error) {
	c.cfg.Progress("Removing " + m.Name)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	r, err := c.describeRemoval(ctx, m)
	if err == nil && m == c.id.Self() { // followRemovals on the other machines comes later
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
	return r, nil
}

// describeRemoval returns what a machine would leave behind now.
func (c *Client) describeRemoval(ctx context.Context, m trust.Machine) (Removal, error) {
	volumes, err := c.registry.Volumes(ctx)
	if err != nil {
		return Removal{}, err
	}
	o, err := c.registry.Overview(ctx)
	if err != nil {
		return Removal{}, err
	}
	r := removalOf(m, volumes)
	for _, g := range o.Layout.Groups {
		for _, k := range g.Kept { // RecoveryPoints omits those of a group that has ended
			if k.Machine != m.ID {
				continue
			}
			p := record.RecoveryPoint{Kind: record.PointKept, Time: k.Time, Volume: cmp.Or(k.Volumes...), Machine: k.Machine, Name: k.Name}
			if len(g.Volumes) > 0 {
				p.Volume = g.Volumes[0].Name
			}
			if k.Update != nil {
				p.Kind = record.PointUpdate
			}
			r.Points = append(r.Points, p)
		}
	}
	isOnAllMachines := func(s record.Service) bool { return s.Owner == record.SiteOwner(IngressUnit) && !s.Addr.IsValid() }
	if !m.Witness && slices.ContainsFunc(o.Services, isOnAllMachines) {
		for _, service := range o.Services {
			if service.Host != "" {
				r.Sites = distinct.Append(r.Sites, service.Host)
			}
		}
	}
	return r, nil
}

func removalOf(m trust.Machine, all []record.Volume) Removal {
	return Removal{Machine: m, Data: slices.DeleteFunc(slices.Clone(all), func(v record.Volume) bool { return v.Machine != m.ID || v.Forgotten })}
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
	f, err := parts.Open(ctx, parts.Config{
		Registry: registry.New(nil, registry.Config{}), // an agent that has never run does not use it
		Machine:  record.Machine{ID: "unregistered"}, Runner: cfg.Runner, Systemd: *cmp.Or(cfg.Systemd, &systemd.Config{}),
	}, parts.NodeConfig{})
	if err != nil {
		return err
	}
	if err = f.Agent.Shutdown(ctx); err == nil {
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
func (c *Client) confirmRemoval(ctx context.Context, removed trust.Machine) (unconfirmed []record.Finding) {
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
			unconfirmed = append(unconfirmed, record.Finding{
				Code:    code.RemovalUnconfirmed,
				Subject: removed.Name,
				Machine: m.Name,
				Text:    fmt.Sprintf("%s trusts %s until it reaches the store: %v", m.Name, removed.Name, err),
				Advice:  "If a thief can reach it first, also run: strake remove " + m.Name,
				Problem: true,
			})
		}
	}
	return unconfirmed
}
