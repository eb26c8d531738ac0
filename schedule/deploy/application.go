package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/internal/spelling"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// Application is the name under which a folder was applied, with its units in the cluster.
type Application struct {
	Name  string
	Units []string // sorted; with the instances of its templates
}

// Applications lists the applications by name. The units without one come first, under the empty name.
func Applications(ctx context.Context, client *api.Client) (all []Application, _ error) {
	c, err := readCluster(ctx, client)
	byName := c.applications()
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, Application{name, byName[name]})
	}
	return all, err
}

// NewDestroyPlan returns the plan that destroys all units of an application. It deletes no data.
func NewDestroyPlan(ctx context.Context, client *api.Client, application string) (*Plan, error) {
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	p, byName := &Plan{}, c.applications()
	if delete(byName, ""); byName[application] == nil {
		err = fmt.Errorf("application %q does not exist", application)
		if meant := spelling.Suggest(application, slices.Sorted(maps.Keys(byName))); meant != "" {
			err = fmt.Errorf("%w, did you mean %q?", err, meant)
		}
		return nil, err
	}
	for _, name := range byName[application] {
		p.Changes = append(p.Changes, Change{Verb: Destroy, Unit: name, Leaves: dataOf(c.volumes, name)})
	}
	return p, nil
}

// applicationOf returns the application of a unit, or else that of its template.
func (c cluster) applicationOf(name string) string {
	return cmp.Or(c.units[name].Application, c.units[unit.Name(name).Template()].Application)
}

func (c cluster) applications() map[string][]string {
	byName := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		byName[c.applicationOf(name)] = append(byName[c.applicationOf(name)], name)
	}
	return byName
}

// claim sets the applications that the units of the folder must get. It refuses the units of other
// applications, and the folders that these have left.
func (p *Plan) claim(c cluster, id identity, units []Unit, o PlanOptions) (err error) {
	this := "this folder"
	if id.name != "" {
		this = "the application " + id.name
	}
	for _, u := range units {
		present := c.applicationOf(u.Name)
		if !id.same[present] && !o.TakeOver {
			err = errors.Join(err, errors.New(u.warn("", "", fmt.Sprintf(
				"the unit belongs to the application %s, and %s would replace it: rename the file; if both are one application, add --name %[1]s",
				present, this)).String()))
			continue
		}
		if own := c.units[u.Name].Application; id.name != own && id.name != "" && (own == "" || o.Application != "" || !id.same[own]) {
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
			err = errors.Join(err, errors.New(u.warn("Volume", v.source, fmt.Sprintf(
				"%s, and this is %s: rename the file, or add Data=%s:NAME to [X-Fleet]; to continue with that data, add --name %s", text, this, v.source, v.Application)).String()))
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
		return struct{}{}, c.PutUnit(ctx, api.Unit{Name: name, Application: p.applications[name]})
	})
	if err != nil {
		return fmt.Errorf("record the application: %w", err)
	}
	return nil
}
