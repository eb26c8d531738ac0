package deploy

import (
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// RollbackOptions change the plan of [NewRollbackPlan]. The zero value takes back the last release.
type RollbackOptions struct {
	// To, Data, Keep and KeepData are as in [record.Rollback].
	To       int
	Data     bool
	Keep     []string
	KeepData []string
}

// Rollback is the part of a [Plan] that only a rollback has.
type Rollback struct {
	record.RollbackPlan
	// AcceptDowngrades lets Apply go on although there are Downgrades or Abandoned volumes. Otherwise it fails with record.ErrDowngrade.
	AcceptDowngrades bool

	request record.Rollback
}

// NewRollbackPlan returns the plan that gives an application the files, images and secrets of an earlier release. It
// needs no folder, registry or build. See [api.Client.Releases] for the numbers. Before [Plan.Apply], show the user the
// Downgrades of Plan.Rollback, and the Risks of its Restores.
//
// Apply fails with record.ErrStaleRelease if the application has got another release since the plan. So a plan that is
// applied twice goes back once.
func NewRollbackPlan(ctx context.Context, client *api.Client, application string, o RollbackOptions) (*Plan, error) {
	q := record.Rollback{Application: record.ApplicationName(application), To: o.To, Data: o.Data, Keep: o.Keep, KeepData: o.KeepData}
	return newRollbackPlan(ctx, client, q)
}

func newRollbackPlan(ctx context.Context, client *api.Client, q record.Rollback) (*Plan, error) {
	all, err := Releases(ctx, client, string(q.Application))
	if err != nil {
		return nil, err
	}
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	q.Seen = all.Present().Number
	q.DryRun = true
	planned, err := client.RollBack(ctx, q)
	if err != nil {
		return nil, commitError(q.Application, err)
	}
	q.DryRun = false
	p := &Plan{Rollback: &Rollback{RollbackPlan: planned, request: q}, before: c}
	for _, s := range planned.Steps {
		change := Change{Verb: s.Verb, Unit: s.Unit}
		if s.Verb == record.Destroy {
			change.Leaves = dataOf(c.volumes, s.Unit)
		}
		p.Changes = append(p.Changes, change)
	}
	for _, name := range planned.Secrets {
		p.Secrets = append(p.Secrets, SecretChange{Name: name, Source: fmt.Sprintf("release %d", planned.Release.Like)})
	}
	for _, text := range planned.Warnings {
		p.Warnings = append(p.Warnings, Warning{Text: text})
	}
	return p, nil
}

// rollBack is Apply for the plan of NewRollbackPlan.
func (p *Plan) rollBack(ctx context.Context, c *api.Client, o WaitOptions) error {
	if p.Rollback.Release.Number == 0 {
		return nil
	}
	q := p.Rollback.request
	q.Downgrade = p.Rollback.AcceptDowngrades
	done, err := c.RollBack(ctx, q)
	if err != nil {
		return commitError(q.Application, err)
	}
	if done.Release.Number == 0 {
		return nil
	}
	p.expectUnits(q.Application, done.Steps)
	return p.watch(ctx, c, done.Release, o)
}

// expectUnits sets the units that a rollback waits for. The client has not read their next files, so it takes the time
// limits and the sites from the present ones. The engine judges the units that come back.
func (p *Plan) expectUnits(application record.ApplicationName, steps []record.Step) {
	p.units = map[string]Unit{}
	for _, name := range p.before.applications()[application] {
		present := p.before.stored(name)
		isDestroyed := slices.ContainsFunc(steps, func(s record.Step) bool { return s.Unit == name && s.Verb == record.Destroy })
		if !isDestroyed && present.File != nil {
			u := Unit{DesiredState: present.DesiredState}
			u.Name, u.File = name, present.File
			p.units[name] = u
		}
	}
}
