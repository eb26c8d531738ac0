package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Plan has the changes that make a cluster run a Folder, or a number of instances.
type Plan struct {
	Changes []Change // in the order of execution
	// Warnings come from the comparison with the cluster. See also Folder.Warnings.
	Warnings []Warning
	// Builds come before all Changes. Apply drops the change of a unit whose image has come out the same.
	Builds []Build
	// Secrets come after the Builds, and before all Changes.
	Secrets []SecretChange
	// Rollback is set in a plan from NewRollbackPlan.
	Rollback *Rollback

	sender    sender
	releases  map[record.ApplicationName]releasePlan // empty in a cluster without releases
	builds    *builds                                // nil after Apply has run them
	completer *completer                             // nil if the plan is from NewScalePlan
	before    cluster
	units     map[string]Unit
	scales    map[string]int // numbers of instances by template; nil unless the plan is from NewScalePlan

	applications map[string]record.ApplicationName // by unit, where it changes

	search   *dataSearch // nil if the plan only destroys units
	searched []string    // the units that it examines

	runByHand []string // the jobs that a user has started; Apply does not wait for them
}

// Change is one step of a Plan.
type Change struct {
	Verb record.Verb
	Unit string
	// Leaves is the data that stays on the machines after Destroy.
	Leaves []record.Volume
	// Images are the new images that PlanOptions.Pull has found, or that Apply has built.
	Images []unit.Image
	// Order is set for some changes with Replace.
	Order Order

	step release.Step
}

// String returns "start web.container".
func (c Change) String() string { return string(c.Verb) + " " + c.Unit }

// PlanOptions change a Plan.
type PlanOptions struct {
	// Prune destroys the units of the application that the folder does not have, after their running jobs have
	// finished. It keeps the instances that [NewScalePlan] has given to a template of the folder. Units without an
	// application stay, and get a warning.
	Prune bool
	// Application is the name of the application. Default: the name of the application of which the folder
	// has all units, or Folder.Name. Without a name, new units belong to no application.
	Application string
	// TakeOver lets the folder replace units of other applications, and take their sites, the names of their secrets,
	// and the data that they no longer write.
	TakeOver bool
	// Owner is the value of Owner= for the Quadlet files that have none. Default: a unit keeps its owner.
	Owner string
	// Pull asks the registries for the latest images. NewPlan then waits while the machines pull them. Apply runs
	// each build again, with the latest bases.
	Pull bool
	// StartEmpty lets a unit start on an empty volume where the plan would fail with [ErrEmptyStart].
	StartEmpty bool
	// Overwrite lets the files of the folder replace files that a container has made or changed.
	Overwrite bool
}

// setPrune is a part of a format for flagtext.Errorf.
const setPrune = "{set PlanOptions.Prune|add --prune}"

// NewPlan compares a folder with the cluster. It fails with a [*unit.FileError] for each thing that the server would
// refuse, such as a missing secret, or a unit, port, site, volume or secret of another application. A changed template
// is rolled out to the instances that were made from it. See also [ErrSkippedCompose].
//
// A unit with a new volume goes to the machine that has files under that name. NewPlan fails if several machines have
// them. See also [ErrEmptyStart].
//
// NewPlan reads each build context, and builds nothing. For a new Compose service with both image and build, it
// waits while a machine tries to pull the image.
func NewPlan(ctx context.Context, client *api.Client, f Folder, o PlanOptions) (*Plan, error) {
	return newPlan(ctx, client, f, o, nil)
}

// newPlan has these steps. The scope is nil unless the plan is for a Run.
//
//  1. It reads the cluster, and finds the application of the folder.
//  2. It gives the units the lines that come from the cluster, and asks whether the server would take them.
//  3. It asks the machines for images and volumes, and compares the whole files with the stored ones.
//  4. It looks for data that the changes would leave behind or replace.
func newPlan(ctx context.Context, client *api.Client, f Folder, o PlanOptions, scope *runScope) (_ *Plan, err error) {
	defer func() { err = locateFaults(f.generated, err) }()
	if f.Only != nil && o.Prune {
		return nil, flagtext.Errorf("{Folder.Only|--only} leaves the other units alone, so it cannot be combined with {PlanOptions.Prune|--prune}")
	}
	p := &Plan{units: map[string]Unit{}, applications: map[string]record.ApplicationName{}}
	if p.before, err = readForPlan(ctx, client); err != nil {
		return nil, err
	}
	id := p.before.identify(f, o)
	left := p.findPruned(f, id, o, scope == nil && f.Only == nil)
	units, err := p.completeFiles(f, id, o)
	if err != nil {
		return nil, err
	}
	switch {
	case scope != nil:
		units = scope.narrow(units, p.before)
	case f.Only != nil:
		if units, err = p.narrow(units, f.Only); err != nil {
			return nil, err
		}
	}
	p.claim(id, units, o)
	units, guests, err := p.propose(ctx, client, f, units, o)
	if err != nil {
		return nil, err
	}
	parsed, changed, err := p.compareAll(ctx, units, guests)
	if err != nil {
		return nil, err
	}
	p.warnAboutServices(changed)
	p.warnAboutPlacement(parsed)
	p.warnAboutNetworks(changed, parsed)
	if err := errors.Join(p.checkRenames(changed, left, setPrune+" to destroy"), p.checkRenames(changed, p.before.doubtful, "destroy")); err != nil {
		return nil, err
	}
	if err := p.checkShippedFiles(ctx, client, changed, o); err != nil {
		return nil, err
	}
	search := &dataSearch{client: client, cluster: p.before, id: id, guardsData: p.before.status.GuardsData, startEmpty: o.StartEmpty, survey: p.completer.survey}
	if err := p.planSearch(ctx, search, changed); err != nil {
		return nil, err
	}
	if err := p.before.checkStranger(f, o, parsed); err != nil {
		return nil, err
	}
	if err := p.warnAboutPoints(ctx, client, changed, p.before.status); err != nil {
		return nil, err
	}
	if err := p.planReleases(ctx, client, record.ByApply, f.Commit); err != nil {
		return nil, err
	}
	return p, nil
}

// findPruned sets the units to destroy. It returns the units that stay, although the folder no longer has them.
func (p *Plan) findPruned(f Folder, id identity, o PlanOptions, isWhole bool) (left []string) {
	c := &p.before
	c.former, c.doubtful = c.leftovers(f, id)
	surplus, left := c.splitSurplus(f, c.former)
	ended, left := c.splitEndedSchedules(f, left)
	c.pruned = slices.Concat(surplus, ended)
	switch {
	case o.Prune:
		c.pruned = append(c.pruned, left...)
		p.Warnings = c.warnAboutSpared(c.doubtful)
		return nil
	case isWhole:
		p.Warnings = c.warnAboutOrphans(left)
	}
	return left
}

// completeFiles returns the units of a folder with their safe defaults, their owners and the names of their data.
func (p *Plan) completeFiles(f Folder, id identity, o PlanOptions) ([]Unit, error) {
	units := slices.Clone(f.Units)
	skipped, err := p.before.checkSkipped(f, id)
	if err != nil {
		return nil, err
	}
	defaults, err := p.before.addDefaults(units)
	if err != nil {
		return nil, err
	}
	owners, err := p.before.giveOwners(units, f, o.Owner)
	if err != nil {
		return nil, err
	}
	names, err := p.before.nameData(units)
	p.Warnings = slices.Concat(skipped, p.Warnings, defaults, owners, names)
	return units, err
}

// propose returns the units that the plan stores: those of the folder, and the instances that follow their templates.
// The guests are units of other applications that follow a network.
func (p *Plan) propose(ctx context.Context, client *api.Client, f Folder, units []Unit, o PlanOptions) (_, guests []Unit, err error) {
	c := p.before
	if err := p.planProject(ctx, client, c, f, units); err != nil {
		return nil, nil, err
	}
	if guests, err = p.shareNetworks(c, units); err != nil {
		return nil, nil, err
	}
	chooser, err := newImageChooser(ctx, client, c, o.Pull)
	if err != nil {
		return nil, nil, err
	}
	p.builds = newBuilds(chooser, c.status)
	unbuilt, err := p.builds.detach(ctx, units)
	if err != nil {
		return nil, nil, err
	}
	followers, warnings, err := c.followers(units)
	if err != nil {
		return nil, nil, err
	}
	p.Warnings = distinct.Append(p.Warnings, slices.Concat(unbuilt, warnings)...)
	all := slices.Concat(units, followers, guests)
	if err := p.preview(all); err != nil {
		return nil, nil, err
	}
	if p.completer, err = newCompleter(ctx, client, c, c.status, all[:len(units)], f.project.Services); err != nil {
		return nil, nil, err
	}
	p.Warnings = distinct.Append(p.Warnings, p.completer.warnings...)
	return all[:len(all)-len(guests)], guests, nil
}

// compareAll gives the units their images and completions, and sets p.units and p.Changes. It returns all units as they
// will be, and the changed ones.
func (p *Plan) compareAll(ctx context.Context, units, guests []Unit) (parsed, changed []record.Unit, err error) {
	c := p.before
	for i, u := range slices.Concat(units, guests) {
		if err := ctx.Err(); err != nil {
			return nil, nil, err
		}
		var images []unit.Image
		old, status := c.stored(u.Name), c.status.Units[u.Name]
		changeTo := func(next record.Unit) Change { return compare(old, next, status, c.status.Rollouts) }
		if isGuest := i >= len(units); !isGuest { // a guest keeps its images
			if u.File, images, err = p.builds.choose(ctx, u, changeTo); err != nil {
				return nil, nil, err
			}
		}
		u.File = p.completer.complete(u.Name, u.File)
		next, err := record.Unit{Name: u.Name}.WithFile(u.File)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", u.Name, err)
		}
		mayWork := status.Verdict.Kind == record.Working || isOutdated(status)
		isRunning := old.DesiredState == record.Launched && mayWork
		if u.DesiredState == record.Loaded && isRunning && (!next.Profile.Job || old.Hash == next.Hash) {
			u.DesiredState = record.Launched // a user has started it, and Load would stop it
			if next.Profile.Job {
				p.runByHand = append(p.runByHand, u.Name)
			}
		}
		next.DesiredState, p.units[u.Name] = u.DesiredState, u
		parsed = append(parsed, next)
		if change := changeTo(next); change.Verb != "" {
			change.Images = images
			p.Changes, changed = append(p.Changes, change), append(changed, next)
			p.Warnings = distinct.Append(p.Warnings, c.warnAboutChange(u, next)...)
		}
	}
	p.chooseOrders(c, parsed, c.status)
	p.repeatFinished(parsed, c.status)
	p.Builds = p.builds.todo
	p.Warnings = distinct.Append(p.Warnings, p.builds.warnAboutDockerfiles()...)
	p.warnAboutLosses(c, parsed)
	p.warnAboutIdleTemplates(c)
	for _, name := range c.pruned {
		p.Changes = append(p.Changes, c.destruction(name))
	}
	p.order(c, parsed)
	return parsed, changed, nil
}

// compare returns the change of one unit. Its Verb is empty if there is none.
func compare(old, next record.Unit, status api.UnitStatus, rollouts []api.Rollout) Change {
	isChanging := slices.ContainsFunc(rollouts, func(r api.Rollout) bool {
		return r.Unit == next.Name && (r.Unfinished() || r.State == record.RolloutFailed && r.PreviousHash != old.Hash.String())
	})
	return changeOf(release.Compare(old, next, isChanging, release.IsDown(status.Verdicts)))
}

func changeOf(s release.Step) Change { return Change{Verb: s.Verb, Unit: s.Unit, step: s} }

func (c cluster) destruction(name string) Change {
	change := changeOf(release.Step{Verb: record.Destroy, Unit: name})
	change.Leaves = dataOf(c.volumes, name)
	return change
}

// order sorts the changes as the engine does. The units are those after the plan.
func (p *Plan) order(c cluster, units []record.Unit) {
	byUnit := map[string]Change{}
	var steps []release.Step
	for _, change := range p.Changes {
		byUnit[change.Unit] = change
		steps = append(steps, change.step)
	}
	for i, s := range release.Order(steps, c.units, release.ByName(units)) {
		p.Changes[i] = byUnit[s.Unit]
		p.Changes[i].step = s
	}
}

// Apply runs the builds, and lets a machine get the image of each changed Compose service. After a [*BuildError], or if
// an image is missing, it has changed nothing. Then it commits a release with one write, and the cluster carries that out,
// also if ctx ends: it rolls the changed units out, starts the new ones, and only then destroys the pruned ones. Apply
// waits until all units of the folder work, the sites of Host= answer, and the ports of Expose= are served.
//
// If a changed unit fails, the whole application goes back. Apply waits for that, and returns a [*ReleaseError]; see
// [Event].Result. It returns an [*OvertakenError] if another release replaces its own. If another one has come since the
// plan, it fails with record.ErrStaleRelease, and changes nothing.
//
// Each further application of the plan then gets a release of its own, as the guest of a changed network does. Units
// without an application get their changes one by one, and only a failed rollout goes back. After an error, a new
// plan has the remaining changes.
func (p *Plan) Apply(ctx context.Context, c *api.Client, o WaitOptions) error {
	if p.Rollback != nil {
		return p.rollBack(ctx, c, o)
	}
	if p.scales != nil {
		return p.scale(ctx, c, o)
	}
	p.retryOrders(ctx, c, o)
	if err := p.build(ctx, c, o); err != nil {
		return err
	}
	if err := p.addImageVolumes(ctx, c, o); err != nil {
		return err
	}
	if err := p.carryOut(ctx, c, o); err != nil {
		return err
	}
	if err := p.awaitFormerOwners(ctx, c); err != nil {
		return err
	}
	return p.awaitPorts(ctx, c)
}

// carryOut sends the changes, application by application, and waits for the units and their sites.
func (p *Plan) carryOut(ctx context.Context, c *api.Client, o WaitOptions) error {
	if err := p.recordFoundData(ctx, c, o); err != nil {
		return err
	}
	for _, application := range p.applicationsInOrder() {
		var err error
		switch part := p.partOf(application); {
		case part.needsRelease(application):
			err = part.applyAsRelease(ctx, c, application, o)
		case part.scales != nil:
			err = part.scaleUnits(ctx, c, o)
		default:
			err = part.applyUnits(ctx, c, o)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
