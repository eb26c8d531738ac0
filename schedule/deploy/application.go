package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/errkind"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// Applications returns the sorted names of the units of each application, with its templates and their instances.
// The units without an application are under the empty name.
func Applications(ctx context.Context, client *api.Client) (map[record.ApplicationName][]string, error) {
	c, err := readCluster(ctx, client)
	return c.applications(), err
}

// NewDestroyPlan returns the plan that destroys all units of an application. It deletes no data.
func NewDestroyPlan(ctx context.Context, client *api.Client, application string) (*Plan, error) {
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	names := c.applications()[record.ApplicationName(application)]
	if application == "" || names == nil {
		return nil, c.unknownApplication(record.ApplicationName(application))
	}
	status, err := client.Status(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the status: %w", err)
	}
	p := &Plan{before: c}
	for _, name := range names {
		p.Changes = append(p.Changes, c.destruction(name))
	}
	if err := p.planRelease(ctx, client, status, record.ByDestroy, ""); err != nil {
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

func (c cluster) applications() map[record.ApplicationName][]string {
	byName := map[record.ApplicationName][]string{}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		byName[c.applicationOf(name)] = append(byName[c.applicationOf(name)], name)
	}
	return byName
}

// setName is a part of a format for flagtext.Errorf.
const setName = "{set PlanOptions.Application to|add --name}"

// claim sets the applications that the units of the folder must get. It refuses the units of other
// applications, and the folders that these have left.
func (p *Plan) claim(c cluster, id identity, units []Unit, o PlanOptions) (err error) {
	this := "this folder"
	if id.name != "" {
		this = "the application " + string(id.name)
	}
	for _, u := range units {
		present := c.applicationOf(u.Name)
		if !id.same[present] && !o.TakeOver {
			err = errors.Join(err, u.warn("", "", "").errorf(
				"the unit belongs to the application %s, and %s would replace it: rename the file; if both are one application, "+setName+" %[1]s",
				present, this))
			continue
		}
		if own := c.units[u.Name].OwnApplication; id.name != own && id.name != "" && (own == "" || o.Application != "" || !id.same[own]) {
			p.applications[u.Name] = id.name
		}
		for _, v := range c.newVolumes(u) {
			if v.Forgotten || id.same[v.Application] {
				continue
			}
			text := fmt.Sprintf("%s has the data that the application %s has written on %s", v.source, v.Application, v.Where())
			mayBeSame := id.name == "" || id.hasOrigin(v.Application)
			if !v.isImplied || o.TakeOver || mayBeSame {
				p.Warnings = distinct.Append(p.Warnings, u.warn("Volume", v.source, text))
				continue
			}
			err = errors.Join(err, u.warn("Volume", v.source, "").errorf(
				"%s, and this is %s: rename the file, or add Data=%s:NAME to [X-Fleet]; to continue with that data, "+setName+" %s", text, this, v.source, v.Application))
		}
	}
	return err
}

// newVolume is the record of data that a unit is about to mount.
type newVolume struct {
	record.Volume
	source    string
	isImplied bool // only the name of the unit leads to the data
}

func (c cluster) newVolumes(u Unit) (all []newVolume) {
	isNamed := slices.ContainsFunc(u.Sources, func(s bundle.Source) bool { return s.File.Value("X-Fleet", "Data") != "" })
	for _, mounted := range unit.ProfileOf(u.Name, u.File).Volumes {
		isOld := slices.ContainsFunc(c.units[u.Name].Profile.Volumes, func(v unit.Volume) bool { return v.Name == mounted.Name })
		for _, v := range c.volumes {
			if v.Name == mounted.Name && !isOld && !mounted.ReadOnly {
				all = append(all, newVolume{v, mounted.Source, mounted.IsFolder() && !isNamed})
			}
		}
	}
	return all
}

// recordApplications names the applications of the units that exist. New units get theirs with their files.
func (p *Plan) recordApplications(ctx context.Context, c *api.Client) error {
	_, err := forAll(slices.Sorted(maps.Keys(p.applications)), true, func(name string) (struct{}, error) {
		if !p.exists[name] {
			return struct{}{}, nil
		}
		return struct{}{}, c.PutUnit(ctx, api.Unit{Name: name, OwnApplication: p.applications[name]})
	})
	if err != nil {
		return fmt.Errorf("record the application: %w", err)
	}
	return nil
}
