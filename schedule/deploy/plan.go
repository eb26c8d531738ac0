package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/completed"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/release"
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

	release   *releasePlan // nil unless the plan concerns one application
	builds    *builds      // nil after Apply has run them
	completer *completer   // nil if the plan is from NewScalePlan
	before    cluster
	units     map[string]Unit
	scales    map[string]int // numbers of instances by template; nil unless the plan is from NewScalePlan

	applications map[string]record.ApplicationName // by unit, where it changes
	exists       map[string]bool                   // the units of the cluster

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
	// TakeOver lets the folder replace units of other applications, and use their data and the names of their secrets.
	TakeOver bool
	// Owner is the value of Owner= for the Quadlet files that have none. Default: a unit keeps its owner.
	Owner string
	// Pull asks the registries for the latest images. NewPlan then waits while the machines pull them. Apply runs
	// each build again, with the latest bases.
	Pull bool
	// StartEmpty lets a unit start on an empty volume where the plan would fail with [ErrEmptyStart].
	StartEmpty bool
	// Overwrite lets the files of the folder replace those that a container has made or changed.
	Overwrite bool
}

// cluster is what a plan knows about the cluster.
type cluster struct {
	units   map[string]record.Unit // a template without its number of instances, and no file with the images of a pull or a completion
	pulled  map[string]record.Unit // the units with such additions
	scales  map[string]int         // these numbers
	volumes []record.Volume
	pruned  []string

	former, doubtful []string // the results of leftovers, with or without Prune

	isHidden bool // the caller does not see the whole files
}

func readCluster(ctx context.Context, client *api.Client) (c cluster, err error) {
	units, err := client.Units(ctx)
	if err != nil {
		return c, fmt.Errorf("list units: %w", err)
	}
	c.units, c.pulled, c.scales = map[string]record.Unit{}, map[string]record.Unit{}, map[string]int{}
	for _, u := range units {
		c.isHidden = c.isHidden || u.HiddenHash != ""
		c.units[u.Name], _ = u.Stored()             // an invalid file differs from each file of a folder
		if c.units[u.Name].Profile.Compose.OneOff { // it ends with its command
			delete(c.units, u.Name)
			continue
		}
		if stored := c.units[u.Name]; unit.Name(u.Name).IsTemplate() && scaleOf(stored.File) > 0 {
			c.scales[u.Name] = scaleOf(stored.File)
			c.units[u.Name], _ = stored.WithFile(withScale(stored.File, 0))
		}
		if stored := c.units[u.Name]; hasAdditions(stored.File) {
			original, _ := stored.WithFile(completed.Original(stored.File))
			original.Profile = stored.Profile // it has the volumes of the image
			c.pulled[u.Name] = stored
			c.units[u.Name] = original
		}
	}
	if c.volumes, err = readVolumes(ctx, client); err != nil {
		return c, fmt.Errorf("list volumes: %w", err)
	}
	return c, nil
}

// readForPlan is readCluster with the progress of the units. It refuses a cluster that is older than version 0.4.0.
func readForPlan(ctx context.Context, client *api.Client) (c cluster, rollouts []api.Rollout, status api.Status, err error) {
	if c, err = readCluster(ctx, client); err != nil {
		return c, nil, status, err
	}
	if c.isHidden {
		return c, nil, status, errors.New("this needs the role admin, because other roles do not see the whole files of the units")
	}
	if rollouts, err = client.Rollouts(ctx); err != nil {
		return c, nil, status, fmt.Errorf("list rollouts: %w", err)
	}
	if status, err = client.Status(ctx); err != nil {
		return c, nil, status, fmt.Errorf("read the status: %w", err)
	}
	if status.Level == 0 { // beside fleet 1.0, whose machines have no level; see Plan.checkLevel
		return c, rollouts, status, nil
	}
	return c, rollouts, status, level.CheckBase(status.Level)
}

// setPrune is a part of a format for flagtext.Errorf.
const setPrune = "{set PlanOptions.Prune|add --prune}"

// NewPlan compares a folder with the cluster. It fails with a [*unit.FileError] if a unit needs a secret that does not
// exist, or a higher cluster level, or if it belongs to another application. A changed template is rolled out to
// the instances that were made from it. See also [ErrSkippedCompose].
//
// A unit with a new volume goes to the machine that has files under that name. NewPlan fails if several machines have
// them. See also [ErrEmptyStart].
//
// NewPlan reads each build context, and builds nothing. For a new Compose service with both image and build, it
// waits while a machine tries to pull the image.
func NewPlan(ctx context.Context, client *api.Client, f Folder, o PlanOptions) (*Plan, error) {
	return newPlan(ctx, client, f, o, nil)
}

func newPlan(ctx context.Context, client *api.Client, f Folder, o PlanOptions, scope *runScope) (_ *Plan, err error) {
	defer func() { err = locateFaults(f.generated, err) }()
	c, rollouts, status, err := readForPlan(ctx, client)
	if err != nil {
		return nil, err
	}
	p, units := &Plan{units: map[string]Unit{}, applications: map[string]record.ApplicationName{}, exists: map[string]bool{}}, slices.Clone(f.Units)
	id := c.identify(f, o)
	for name := range c.units {
		p.exists[name] = true
	}
	left, doubtful := c.leftovers(f, id)
	c.former = left
	c.doubtful = doubtful
	var spared []Warning
	c.pruned, left = c.splitSurplus(f, left)
	ended, left := c.splitEndedSchedules(f, left)
	c.pruned = append(c.pruned, ended...)
	if o.Prune {
		c.pruned = append(c.pruned, left...)
		left = nil
		spared = c.warnAboutSpared(doubtful)
	}
	spared = append(spared, c.warnAboutOrphans(left, scope)...)
	skipped, err := c.checkSkipped(f, id)
	if err != nil {
		return nil, err
	}
	defaults, err := c.addDefaults(units, status)
	if err != nil {
		return nil, err
	}
	owners, err := c.giveOwners(units, f, o.Owner)
	if err != nil {
		return nil, err
	}
	names, errData := c.nameData(units)
	p.Warnings = slices.Concat(skipped, spared, defaults, owners, names)
	if err := cmp.Or(p.claim(c, id, units, o), errData); err != nil {
		return nil, err
	}
	units = scope.narrow(units, c)
	if err := p.planProject(ctx, client, c, f, units, secretRules{id, o.TakeOver}); err != nil {
		return nil, err
	}
	guests, err := p.shareNetworks(c, units)
	if err != nil {
		return nil, err
	}
	chooser, err := newImageChooser(ctx, client, c, o.Pull)
	if err != nil {
		return nil, err
	}
	p.builds = newBuilds(chooser, status)
	unbuilt, err := p.builds.detach(ctx, units)
	if err != nil {
		return nil, err
	}
	p.Warnings = distinct.Append(p.Warnings, unbuilt...)
	followers, warnings, err := c.followers(units, rollouts)
	if err != nil {
		return nil, err
	}
	p.Warnings = append(p.Warnings, warnings...)
	followers = append(followers, guests...)
	if p.completer, err = newCompleter(ctx, client, c, status, units, f.project.Defaulted); err != nil {
		return nil, err
	}
	p.Warnings = distinct.Append(p.Warnings, p.completer.warnings...)
	var parsed, changed []record.Unit
	for _, u := range slices.Concat(units, followers) {
		var images []unit.Image
		old := c.stored(u.Name)
		changeTo := func(next record.Unit) Change { return compare(old, next, status.Units[u.Name], rollouts) }
		if !slices.ContainsFunc(guests, func(guest Unit) bool { return guest.Name == u.Name }) { // a guest keeps its images
			if u.File, images, err = p.builds.choose(ctx, u, changeTo); err != nil {
				return nil, err
			}
		}
		u.File = p.completer.complete(u.Name, u.File)
		next, err := record.Unit{Name: u.Name}.WithFile(u.File)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", u.Name, err)
		}
		mayWork := status.Units[u.Name].Verdict.Kind == record.Working || isOutdated(status.Units[u.Name])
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
	p.chooseOrders(c, parsed, status)
	p.repeatFinished(parsed, status)
	p.Builds = p.builds.todo
	p.Warnings = distinct.Append(p.Warnings, p.builds.warnAboutDockerfiles()...)
	p.warnAboutLosses(c, parsed)
	p.warnAboutIdleTemplates(c)
	for _, name := range c.pruned {
		p.Changes = append(p.Changes, c.destruction(name))
	}
	p.order(c, parsed)
	p.before = c
	errRenames := errors.Join(p.checkRenames(changed, left, setPrune+" to destroy"), p.checkRenames(changed, doubtful, "destroy"))
	if err := errors.Join(errRenames, p.checkLevel(changed, status.Level), p.checkServices(ctx, client, c, changed), p.checkCopies(ctx, client, c, changed), p.checkSecrets(ctx, client, changed), p.checkPlacement(ctx, client, c, parsed), p.checkNetworks(c, changed, parsed)); err != nil {
		return nil, err
	}
	if err := p.checkShippedFiles(ctx, client, changed, o); err != nil {
		return nil, err
	}
	search := &dataSearch{client: client, cluster: c, id: id, guardsData: status.GuardsData, startEmpty: o.StartEmpty, survey: p.completer.survey}
	if err := p.planSearch(ctx, search, changed); err != nil {
		return nil, err
	}
	if err := c.checkStranger(f, o, parsed); err != nil {
		return nil, err
	}
	if err := p.warnAboutPoints(ctx, client, changed, status); err != nil {
		return nil, err
	}
	if err := p.planRelease(ctx, client, status, record.ByApply, f.Commit); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Plan) checkLevel(units []record.Unit, clusterLevel int) (err error) {
	seen := map[Warning]bool{} // units share a network
	for _, u := range units {
		if e, ok := errors.AsType[*unit.OptionError](unit.CheckLevel(u.File, clusterLevel)); ok {
			w := p.units[u.Name].warn(e.Key, "", e.Reason)
			if w.Line == 0 && e.Key == "Data" { // see nameData
				w.Text = "sharing a folder with another unit: " + e.Reason
			}
			if !seen[w] {
				seen[w] = true
				err = errors.Join(err, w.asError())
			}
		}
	}
	return err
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
// Units without an application get their changes one by one, and only a failed rollout goes back. After an error, a new
// plan has the remaining changes. The same holds below cluster level 7.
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
	if p.needsRelease() {
		if err := p.applyAsRelease(ctx, c, p.sites(), o); err != nil {
			return err
		}
		return p.awaitPorts(ctx, c)
	}
	if err := p.storeSecrets(ctx, c, o); err != nil {
		return err
	}
	if err := p.apply(ctx, c, p.sites(), o); err != nil {
		p.warnAboutKeptSecrets(o)
		return err
	}
	return p.awaitPorts(ctx, c)
}

// apply carries out the changes unit by unit, and waits for the units and the given sites.
func (p *Plan) apply(ctx context.Context, c *api.Client, sites []unit.Frontend, o WaitOptions) error {
	if err := p.recordFoundData(ctx, c, o); err != nil {
		return err
	}
	rest, err := p.Changes, p.recordApplications(ctx, c)
	if err != nil {
		return err
	}
	if p.scales == nil { // a scale plan destroys nothing before the other instances work
		if rest, err = p.prune(ctx, c, rest, o); err != nil {
			return err
		}
	}
	var names, replaced []string
	changes := map[string]Change{}
	for ; len(rest) > 0 && rest[0].Verb != record.Destroy && !rest[0].step.IsLate; rest = rest[1:] {
		names, changes[rest[0].Unit] = append(names, rest[0].Unit), rest[0]
	}
	err = c.Together(ctx, names, func() error {
		for _, name := range names {
			change := changes[name]
			o.report(Event{Change: &change})
			if err := p.send(ctx, c, change); err != nil {
				return err
			}
			if change.Verb == record.Replace {
				replaced = append(replaced, name)
			}
		}
		return nil
	})
	t := &tracker{units: p.launched(), changes: changes, report: o.report, replaced: map[string]bool{}}
	if err == nil {
		err = waitForRollouts(ctx, c, replaced, slices.Sorted(maps.Keys(p.units)), o, t.look)
	}
	for ; err == nil && len(rest) > 0 && rest[0].step.IsLate; rest = rest[1:] {
		o.report(Event{Change: &rest[0]})
		if rest[0].Verb == record.Start {
			changes[rest[0].Unit] = rest[0]
			err = p.send(ctx, c, rest[0])
		} else {
			err = putLate(ctx, c, p.units[rest[0].Unit])
		}
	}
	if err == nil {
		err = p.wait(ctx, c, changes, o, t.look)
	}
	if len(rest) > 0 {
		if err != nil {
			return errors.Join(t.finish(ctx, c, p, o, err), fmt.Errorf("not done because of the error: %v", rest))
		}
		if _, err := p.prune(ctx, c, rest, o); err != nil {
			return err
		}
		err = p.wait(ctx, c, nil, o, t.look) // a unit may have required a pruned one
	}
	if err == nil {
		err = p.awaitSites(ctx, c, sites, o, t.look)
	}
	return t.finish(ctx, c, p, o, err)
}

// send stores one change.
func (p *Plan) send(ctx context.Context, c *api.Client, change Change) (err error) {
	if u := p.units[change.Unit]; change.step.IsDown {
		err = c.RequestStart(ctx, u.Name)
	} else {
		next := api.NewUnit(u.Name, u.File, u.DesiredState)
		next.OwnApplication = p.applications[u.Name]
		err = c.PutUnit(ctx, next)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", change, err)
	}
	return nil
}

func (p *Plan) wait(ctx context.Context, c *api.Client, changes map[string]Change, o WaitOptions, look lookFunc) error {
	var goals []goal
	for _, name := range slices.Sorted(maps.Keys(p.units)) {
		if u := p.units[name]; u.DesiredState != record.Inactive && !slices.Contains(p.runByHand, name) {
			g := goal{}
			g.Unit, _ = record.Unit{Name: name, DesiredState: u.DesiredState}.WithFile(u.File) // NewPlan has checked it
			if changes[name].Verb == record.Start {
				g.grace = o.graceOf(g.Unit)
			}
			g.sources, g.exact = u.Sources, p.scales == nil && p.Rollback == nil
			goals = append(goals, g)
		}
	}
	return wait(ctx, c, goals, o, look)
}

// destroy carries out the first changes as long as their verb is Destroy, and waits until these units
// have stopped. It returns the other changes.
func destroy(ctx context.Context, c *api.Client, changes []Change, o WaitOptions) ([]Change, error) {
	var names []string
	for ; len(changes) > 0 && changes[0].Verb == record.Destroy; changes = changes[1:] {
		o.report(Event{Change: &changes[0]})
		if err := c.DestroyUnit(ctx, changes[0].Unit); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return nil, fmt.Errorf("%s: %w", changes[0], err)
		}
		names = append(names, changes[0].Unit)
	}
	if names == nil {
		return changes, nil
	}
	return changes, awaitRemoval(ctx, c, names, o)
}

// awaitRemoval waits until no machine reports a state of the named units.
func awaitRemoval(ctx context.Context, c *api.Client, names []string, o WaitOptions) error {
	// systemd kills a unit after 90 s by default.
	ctx, cancel := context.WithTimeoutCause(ctx, max(o.Timeout, 2*time.Minute), fmt.Errorf("timed out waiting for %s to stop", strings.Join(names, ", ")))
	defer cancel()
	return c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return s.States[name] != nil })
	})
}
