package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/record"
)

// Applications returns the sorted names of the units of each application, with its templates and their instances.
// The units without an application are under the empty name.
func Applications(ctx context.Context, client *api.Client) (map[record.ApplicationName][]string, error) {
	c, err := readCluster(ctx, client)
	return c.applications(), err
}

// NewDestroyPlan returns the plan that destroys all units of an application. It deletes no data.
func NewDestroyPlan(ctx context.Context, client *api.Client, application string) (*Plan, error) {
	status, err := client.Status(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the status: %w", err)
	}
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	c.status = status
	names := c.applications()[record.ApplicationName(application)]
	if application == "" || names == nil {
		return nil, c.unknownApplication(record.ApplicationName(application))
	}
	p := &Plan{before: c}
	for _, name := range names {
		p.Changes = append(p.Changes, c.destruction(name))
	}
	if err := p.planReleases(ctx, client, record.ByDestroy, ""); err != nil {
		return nil, err
	}
	return p, nil
}

// ErrNoApplication means that the cluster has no application with a name.
var ErrNoApplication = errkind.NotFound(errors.New("does not exist"))

func (c cluster) unknownApplication(application record.ApplicationName) error {
	return c.list().unknownApplication(string(application))
}

// applicationOf also knows a unit that the cluster does not have yet.
func (c cluster) applicationOf(name string) record.ApplicationName {
	return record.ApplicationOf(name, func(name string) record.ApplicationName { return c.units[name].OwnApplication })
}

func (c cluster) has(name string) bool { return c.units[name].Name != "" }

func (c cluster) applications() map[record.ApplicationName][]string {
	byName := map[record.ApplicationName][]string{}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		byName[c.applicationOf(name)] = append(byName[c.applicationOf(name)], name)
	}
	return byName
}

// setName is a part of a format for flagtext.Errorf.
const setName = "{set PlanOptions.Application to|add --name}"

// sender says for which application a plan speaks.
type sender struct {
	name      record.ApplicationName
	continues []record.ApplicationName
	takesOver bool
	// isForeign has the units of the folder that belong to another application, and that the plan may not take.
	isForeign map[string]bool
}

func (s sender) speaksFor(application record.ApplicationName) bool {
	return application == s.name || slices.Contains(s.continues, application)
}

// claim sets p.sender, and the applications that the units of the folder must get.
func (p *Plan) claim(id identity, units []Unit, o PlanOptions) {
	c := p.before
	p.sender = sender{name: id.name, takesOver: o.TakeOver, isForeign: map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(id.same)) {
		if name != "" && name != id.name {
			p.sender.continues = append(p.sender.continues, name)
		}
	}
	running := c.applications()
	for _, v := range c.volumes {
		if id.hasOrigin(v.Application) && running[v.Application] == nil {
			p.sender.continues = distinct.Append(p.sender.continues, v.Application)
		}
	}
	for _, u := range units {
		own := c.units[u.Name].OwnApplication
		switch {
		case !id.same[c.applicationOf(u.Name)] && !o.TakeOver:
			p.sender.isForeign[u.Name] = true
		case id.name == own, id.name == "":
		case own == "", o.Application != "", !id.same[own]:
			p.applications[u.Name] = id.name
		}
	}
}

// applicationOf returns the application that a unit has after the plan.
func (p *Plan) applicationOf(name string) record.ApplicationName {
	return record.ApplicationOf(name, func(name string) record.ApplicationName {
		return cmp.Or(p.applications[name], p.before.units[name].OwnApplication)
	})
}

// recordApplications names the applications of the units that exist. New units get theirs with their files.
func (p *Plan) recordApplications(ctx context.Context, c *api.Client) error {
	_, err := forAll(slices.Sorted(maps.Keys(p.applications)), true, func(name string) (struct{}, error) {
		if _, isOfPlan := p.units[name]; !isOfPlan || !p.before.has(name) {
			return struct{}{}, nil
		}
		return struct{}{}, c.PutUnit(ctx, api.Unit{Name: name, OwnApplication: p.applications[name]})
	})
	if err != nil {
		return fmt.Errorf("record the application: %w", err)
	}
	return nil
}
