// Package leaving replaces the copies of volumes that a machine takes with it when it leaves the cluster.
//
// The engine waits for a draining machine, because most drains end with a reboot. So the leaving machine chooses the
// new holders itself. The engine drops the old one when the new ones are current.
package leaving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// patience is the time for which an error may last. A move, or an election in the store, causes short ones.
const patience = time.Minute

// ErrFewerCopies means that a volume would have fewer copies than its units ask for.
var ErrFewerCopies = errors.New("too few copies would remain")

// Copies looks after the volume groups of one machine. One goroutine uses it.
type Copies struct {
	Registry *recordstore.Registry
	// Machine is the ID of the machine that leaves.
	Machine string
	// AllowFewer accepts as many copies as the other machines can hold.
	AllowFewer bool

	groups map[string]bool // by ID: each one with several copies that has had one on Machine
}

// Check changes nothing. It fails if the other machines cannot hold the copies, or if the copy on this machine may
// be the last one. Call it before the drain.
func (c *Copies) Check(ctx context.Context) error {
	v, err := c.read(ctx)
	if err != nil {
		return err
	}
	for _, g := range v.groups {
		_, isUp := v.machines[g.Machine]
		isLost := !isUp || g.Fault != ""
		if isLost && g.Machine != c.Machine {
			return fmt.Errorf("volume %s is out of reach on %s, and this machine has a copy, see: strake status", g.Volumes[0].Name, v.MachineName(g.Machine))
		}
		if _, err := c.wanted(v, g); err != nil {
			return err
		}
	}
	return nil
}

// Await returns when the copies on the other machines are current. It has no time limit while they fill without an
// error. It calls waiting each second with the reason.
func (c *Copies) Await(ctx context.Context, waiting func(reason string)) error {
	good := time.Now() // the last round without an error
	for {
		reasons, err := c.advance(ctx)
		switch {
		case err == nil && reasons == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			good = time.Now()
			waiting("Waiting for " + strings.Join(reasons, ", and for "))
		case time.Since(good) > patience:
			return err
		default:
			waiting("Retrying: " + err.Error())
		}
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

// advance adds the holders that are missing, and describes the copies that are not current yet.
func (c *Copies) advance(ctx context.Context) (reasons []string, _ error) {
	v, err := c.read(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range v.groups {
		pending, err := c.pendingHolders(v, g)
		if err == nil {
			err = c.addHolders(ctx, g, pending)
		}
		if err != nil {
			return nil, err
		}
		for _, id := range pending {
			reasons = append(reasons, fmt.Sprintf("the copy of volume %s on %s", g.Volumes[0].Name, v.MachineName(id)))
		}
	}
	return reasons, nil
}

// pendingHolders returns the machines whose copies a group still needs. They may not be holders yet.
func (c *Copies) pendingHolders(v view, g record.VolumeGroup) (pending []string, _ error) {
	volume := g.Volumes[0].Name
	source := v.MachineName(g.Machine)
	switch {
	case g.Machine == c.Machine && c.AllowFewer: // the data stays behind, and the caller names it
		return nil, nil
	case g.Machine == c.Machine:
		_, obstacle := v.PlanGroupMove(g, record.MoveVolume, "")
		return nil, fmt.Errorf("%w: volume %s has not moved away: %v", ErrFewerCopies, volume, cmp.Or(obstacle, errors.New("timeout")))
	case !c.stays(v, g.Machine) || g.Fault != "":
		return nil, fmt.Errorf("volume %s is not safe on %s: %s", volume, source, cmp.Or(g.Fault, "that machine is down or draining"))
	}
	wanted, err := c.wanted(v, g)
	if err != nil {
		return nil, err
	}
	missing := wanted - 1 // the source has one
	failure := ""
	for _, id := range c.possibleHolders(v, g) {
		switch h := g.Holder(id); {
		case h != nil && isSafe(g, *h):
			missing--
		case h != nil && h.Error != "":
			failure = "on " + v.MachineName(id) + ": " + h.Error
		default:
			pending = append(pending, id)
		}
	}
	switch {
	case missing <= 0:
		return nil, nil
	case g.Stuck != "":
		return nil, fmt.Errorf("volume %s gets no new copies on %s: %s", volume, source, g.Stuck)
	case len(pending) >= missing:
		return pending[:missing], nil
	case c.AllowFewer:
		return pending, nil
	}
	return nil, fmt.Errorf("%w: the copy of volume %s fails %s", ErrFewerCopies, volume, failure)
}

// isSafe reports whether a copy is current, and has the writes from before the last move of its group.
func isSafe(g record.VolumeGroup, h record.Holder) bool {
	isAfterMove := h.Lacks.IsZero() || epoch.Of(h.Snapshot) == g.Epoch
	return h.IsCurrent() && isAfterMove
}

// wanted returns the number of copies that must remain, with the live data.
func (c *Copies) wanted(v view, g record.VolumeGroup) (int, error) {
	possible := len(c.possibleHolders(v, g))
	if g.Machine != c.Machine {
		possible++
	}
	if possible < g.Copies && !c.AllowFewer {
		return 0, fmt.Errorf("%w: volume %s has Copies=%d, and the other machines can hold %d", ErrFewerCopies, g.Volumes[0].Name, g.Copies, possible)
	}
	return min(possible, g.Copies), nil
}

// possibleHolders returns the machines that stay and can hold a copy: first the holders, and then those that could
// start the units now.
func (c *Copies) possibleHolders(v view, g record.VolumeGroup) []string {
	var holders, ready, unready []string
	for _, id := range v.RankTargets(g) {
		switch isAllowed, obstacle := v.CheckHolder(g, id); {
		case !isAllowed || !c.stays(v, id):
		case g.Holder(id) != nil:
			holders = append(holders, id)
		case obstacle == nil:
			ready = append(ready, id)
		default:
			unready = append(unready, id)
		}
	}
	return slices.Concat(holders, ready, unready)
}

// stays is false for a draining machine, because it may be leaving at the same time.
func (c *Copies) stays(v view, id string) bool {
	m, isUp := v.machines[id]
	return isUp && id != c.Machine && m.State != schedule.Draining
}

func (c *Copies) addHolders(ctx context.Context, seen record.VolumeGroup, ids []string) error {
	if !slices.ContainsFunc(ids, func(id string) bool { return seen.Holder(id) == nil }) {
		return nil
	}
	return c.Registry.UpdateVolumeGroup(ctx, seen.ID, func(g *record.VolumeGroup) error {
		transition.HoldersChosen(g, seen, func(record.Holder) bool { return false }, ids)
		// Of two equal holders, the engine keeps the earlier one.
		if i := slices.IndexFunc(g.Holders, func(h record.Holder) bool { return h.Machine == c.Machine }); i >= 0 {
			g.Holders = slices.Concat(g.Holders[:i], g.Holders[i+1:], g.Holders[i:i+1])
		}
		return nil
	})
}

// view is the cluster at one time.
type view struct {
	*layout.Layout
	machines map[string]record.Machine // those that are up
	groups   []record.VolumeGroup      // see Copies.groups
}

func (c *Copies) read(ctx context.Context) (view, error) {
	o, err := c.Registry.Overview(ctx)
	if err != nil {
		return view{}, err
	}
	v := view{Layout: o.Layout, machines: map[string]record.Machine{}}
	for _, m := range o.Machines {
		v.machines[m.ID] = m
	}
	if c.groups == nil {
		c.groups = map[string]bool{}
	}
	for _, g := range v.Groups {
		c.groups[g.ID] = c.groups[g.ID] || g.Machine == c.Machine || g.Holder(c.Machine) != nil
		if c.groups[g.ID] && g.Copies > 1 && len(g.Volumes) > 0 {
			v.groups = append(v.groups, g)
		}
	}
	return v, nil
}
