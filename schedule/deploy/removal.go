package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// removalPoll is the time between two looks at the work of the machines.
const removalPoll = 500 * time.Millisecond

// RemovalPlan destroys an application with all that it has left. Only its backups and its events stay, and the items
// with a reason to stay.
type RemovalPlan struct {
	record.Remains
	// Sizes has the sizes of the items, as far as they are known.
	Sizes record.Sizes

	destroy *Plan // nil without units
}

// RemovalError means that a machine keeps failing to delete its part. It goes on trying.
type RemovalError struct {
	// Machine is a name for people.
	Machine, Reason string
}

func (e *RemovalError) Error() string { return e.Machine + " has not deleted all: " + e.Reason }

// NewRemovalPlan also takes an application that is destroyed already. It changes nothing. If the
// cluster knows nothing of that name, the error matches [ErrNoApplication]. For a day after a removal, the plan is empty instead.
func NewRemovalPlan(ctx context.Context, client *api.Client, application string) (*RemovalPlan, error) {
	name := record.ApplicationName(application)
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	if name == "" {
		return nil, c.unknownApplication(name)
	}
	p := &RemovalPlan{}
	if p.Remains, err = client.Remains(ctx, name); err != nil {
		return nil, err
	}
	if p.IsEmpty() {
		earlier, err := client.Removals(ctx)
		if err == nil && !slices.ContainsFunc(earlier, func(r record.Removal) bool { return r.Application == name }) {
			err = c.unknownApplication(name)
		}
		return p, err
	}
	if c.applications()[name] != nil {
		if p.destroy, err = NewDestroyPlan(ctx, client, application); err != nil {
			return nil, err
		}
		for i := range p.destroy.Changes {
			p.destroy.Changes[i].Leaves = nil
		}
	}
	p.measure(ctx, client)
	return p, ctx.Err()
}

// IsEmpty reports whether the cluster has no record of the application.
func (p *RemovalPlan) IsEmpty() bool { return len(p.Units)+len(p.Items)+p.Releases == 0 }

// measure sets Sizes, and drops the items that turn out to have no files.
func (p *RemovalPlan) measure(ctx context.Context, client *api.Client) {
	var places []record.DataPlace
	for _, item := range p.Items {
		if item.Place.Machine != "" && item.Stays == "" {
			places = append(places, item.Place)
		}
	}
	p.Sizes, _ = client.Sizes(ctx, places) // the plan is whole without them
	p.Items = slices.DeleteFunc(p.Items, func(item record.Remnant) bool { return item.Kind == record.RemnantFormer && p.Sizes[item.Place] == 0 })
}

// Apply destroys the units, gives up the data, and waits until each machine that is up has deleted its part. It returns
// the names of the machines that are down. These delete their part if they return within 30 days.
//
// Apply is safe to interrupt, and a new plan does the rest. The error may be a [*RemovalError], or one of [Plan.Apply].
func (p *RemovalPlan) Apply(ctx context.Context, client *api.Client, o WaitOptions) (down []string, _ error) {
	if err := p.destroyUnits(ctx, client, o); err != nil {
		return nil, err
	}
	if !p.IsEmpty() {
		removal, err := client.RequestRemoval(ctx, p.Remains)
		if err != nil {
			return nil, err
		}
		return p.await(ctx, client, func(r record.Removal) bool { return r.ID == removal.ID }, o)
	}
	return p.await(ctx, client, func(r record.Removal) bool { return r.IsReady && r.Application == p.Application }, o)
}

// destroyUnits also waits for the release of an interrupted plan.
func (p *RemovalPlan) destroyUnits(ctx context.Context, client *api.Client, o WaitOptions) error {
	for _, name := range p.Units {
		isPlanned := p.destroy != nil && slices.ContainsFunc(p.destroy.Changes, func(c Change) bool { return c.Unit == name })
		if isPlanned {
			continue
		}
		if err := client.DestroyUnit(ctx, name); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) { // a run may just have ended
			return fmt.Errorf("destroy %s: %w", name, err)
		}
	}
	if p.destroy != nil {
		if err := p.destroy.Apply(ctx, client, o); err != nil {
			return err
		}
	}
	return client.WaitForStatus(ctx, 0, func(s api.Status) bool { return !s.Releases[p.Application].IsUnderWay() })
}

func (p *RemovalPlan) await(ctx context.Context, client *api.Client, isMeant func(record.Removal) bool, o WaitOptions) ([]string, error) {
	for {
		removals, errRemovals := client.Removals(ctx)
		names, errNames := client.Names(ctx)
		if err := cmp.Or(errRemovals, errNames); err != nil {
			return nil, err
		}
		pending := map[string]record.RemovalPart{}
		for _, r := range removals {
			if isMeant(r) {
				maps.Copy(pending, r.Pending)
			}
		}
		var busy []string
		var failed error
		for _, id := range slices.Sorted(maps.Keys(pending)) {
			switch m, isKnown := names[id]; {
			case m.Down || !isKnown:
			case pending[id].Error != "":
				failed = errors.Join(failed, &RemovalError{Machine: names.Of(id), Reason: pending[id].Error})
			default:
				busy = append(busy, names.Of(id))
			}
		}
		if busy == nil {
			down, err := p.downMachines(ctx, client, pending, names)
			return down, cmp.Or(failed, err)
		}
		o.report(Event{Deleting: busy})
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(removalPoll):
		}
	}
}

// downMachines omits the machines that have left the cluster, unless they have data.
func (p *RemovalPlan) downMachines(ctx context.Context, client *api.Client, pending map[string]record.RemovalPart, names record.Names) (down []string, _ error) {
	members, err := findDownMachines(ctx, client)
	for id, part := range pending {
		m, isKnown := names[id]
		hasData := part.Volumes != nil || slices.ContainsFunc(p.Items, func(item record.Remnant) bool { return item.Place.Machine == id && item.Stays == "" })
		if (m.Down || !isKnown) && (hasData || members[id] != "") {
			down = append(down, names.Of(id))
		}
	}
	slices.Sort(down)
	return down, err
}
