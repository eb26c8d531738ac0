package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// Run is a new container of a Compose service for one command, as with "docker compose run --rm". It changes no file
// of a unit and no secret that the cluster has.
//
//  1. [NewRun] finds the file of the service, and starts the services that it depends on.
//  2. It starts a temporary unit, whose container only waits. So the rules of all units give it its machine, its data,
//     its image and its secrets.
//  3. [Run.Exec] runs the command in that container.
//  4. [Run.Close] destroys the unit. Its machine does so too: when the command ends or loses its client, or if
//     no command arrives for a minute.
//
// Step 1 depends on what is deployed:
//
//	deployed           file and image                                 depends_on
//	the service        as deployed; with Build, from the folder       stopped servers start with their deployed files
//	only its project   from the folder; a build needs Build           the same; a missing service is an error
//	nothing            from the folder                                are deployed
//
// It needs the role admin.
type Run struct {
	// Unit is the name of the temporary unit.
	Unit string

	client *api.Client
}

// RunOptions change a Run. The zero value is valid.
type RunOptions struct {
	// NoDeps leaves the services of depends_on as they are.
	NoDeps bool
	// Build takes the service from the folder, and builds its image. Only the container of the Run gets that image.
	Build bool
	// StartEmpty is PlanOptions.StartEmpty, for a service from the folder.
	StartEmpty bool
	// User and WorkingDir replace those of the service.
	User, WorkingDir string
	// Wait controls the waits for the other services and for the container. Its Report also gets the warnings.
	Wait WaitOptions
}

// ErrNotDeployed means that [NewRun] needs the units of a folder, because the cluster lacks the service.
var ErrNotDeployed = errkind.NotFound(errors.New("not deployed"))

// closeTimeout limits the removal of a container after the caller's context has ended.
const closeTimeout = 30 * time.Second

// NewRun returns when the container is ready for its command. The caller must call Close.
//
// For a deployed service, the Folder needs only its Name, which is that of the project. It may lack that, too, if
// only one project has the service.
func NewRun(ctx context.Context, c *api.Client, f Folder, service string, o RunOptions) (*Run, error) {
	state, err := readForPlan(ctx, c)
	if err != nil {
		return nil, err
	}
	start := runStart{client: c, cluster: state, RunOptions: o}
	var source runSource
	deployed, err := state.list().deployedService(f.projectName(), service)
	switch {
	case len(f.Units) > 0 && (o.Build || errors.Is(err, ErrNotDeployed)):
		source, err = start.fromFolder(ctx, f, service)
	case o.Build:
		err = errors.New("a build needs the folder of the project")
	case err == nil:
		source, err = start.fromCluster(ctx, state.stored(deployed.Name))
	}
	if err != nil {
		return nil, err
	}
	oneOff, err := start.oneOff(source.Unit)
	if err != nil {
		return nil, err
	}
	r := &Run{Unit: oneOff.Name, client: c}
	if err := r.start(ctx, oneOff.File, source.application, o.Wait); err != nil {
		return nil, errors.Join(err, r.Close(ctx))
	}
	return r, nil
}

// runStart does step 1 of a Run.
type runStart struct {
	RunOptions
	client  *api.Client
	cluster cluster
}

// runSource is the service of a Run, with its images.
type runSource struct {
	unit.Unit
	application record.ApplicationName
}

// projectName returns the Compose project that a folder means, or "".
func (f Folder) projectName() string {
	for _, u := range f.Units {
		if project := u.File.Value(composefile.Section, "Project"); project != "" {
			return project
		}
	}
	return f.Name
}

// fromCluster returns a deployed service. Its tags may mean other images by now, so the file gets those that it runs.
func (s runStart) fromCluster(ctx context.Context, service record.Unit) (runSource, error) {
	source := runSource{unit.Unit{Name: service.Name, File: service.File}, s.cluster.applicationOf(service.Name)}
	if _, err := s.oneOff(source.Unit); err != nil {
		return source, err
	}
	running, err := s.client.Images(ctx, service.Name)
	if err != nil {
		return source, fmt.Errorf("read the images of %s: %w", service.Name, err)
	}
	images := service.File.Images()
	maps.Copy(images, running)
	source.File = service.File.WithImages(images)
	return source, s.startDependencies(ctx, service.Profile.Compose)
}

// fromFolder builds a service of a folder. It deploys other services only for a project that the cluster lacks.
func (s runStart) fromFolder(ctx context.Context, f Folder, service string) (source runSource, _ error) {
	own, err := f.findService(service)
	if err != nil {
		return source, err
	}
	if _, err := s.oneOff(own.Unit); err != nil {
		return source, err
	}
	scope := &runScope{service: own.Name, noDeps: s.NoDeps, isDeployed: s.cluster.hasProject(f)}
	p, err := newPlan(ctx, s.client, f, PlanOptions{StartEmpty: s.StartEmpty}, scope)
	if err != nil {
		return source, err
	}
	if scope.isDeployed && len(p.Builds) > 0 && !s.Build {
		return source, flagtext.Errorf("the project %s has no deployed image of %s: to build it from the folder, {set RunOptions.Build|add --build}", f.projectName(), service)
	}
	p.keepNewSecrets()
	for _, w := range p.Warnings {
		s.Wait.report(Event{Warning: &w})
	}
	if err := p.build(ctx, s.client, s.Wait); err != nil {
		return source, err
	}
	if err := p.addImageVolumes(ctx, s.client, s.Wait); err != nil {
		return source, err
	}
	if err := p.recordFoundData(ctx, s.client, s.Wait); err != nil {
		return source, err
	}
	p.search = nil // the plan is about to lose the service
	source = runSource{p.units[own.Name].Unit, p.applicationOf(own.Name)}
	if scope.isDeployed {
		if err := s.startDependencies(ctx, unit.ProfileOf(own.Name, own.File).Compose); err != nil {
			return source, err
		}
		return source, p.storeSecrets(ctx, s.client, s.Wait)
	}
	delete(p.units, own.Name)
	maps.DeleteFunc(p.units, func(name string, _ Unit) bool { return p.before.has(name) })
	p.Changes = slices.DeleteFunc(p.Changes, func(c Change) bool { return p.units[c.Unit].Name == "" })
	if err := p.storeSecrets(ctx, s.client, s.Wait); err != nil {
		return source, err
	}
	p.Secrets = nil
	return source, p.carryOut(ctx, s.client, s.Wait)
}

// hasProject reports whether the cluster has a part of the project of a folder.
func (c cluster) hasProject(f Folder) bool {
	project := f.projectName()
	for name, u := range c.units {
		if f.has(name) || projectOf(u) == project {
			return true
		}
	}
	return false
}

// keepNewSecrets drops the secrets of a plan that the cluster has.
func (p *Plan) keepNewSecrets() {
	var kept []SecretChange
	for _, s := range p.Secrets {
		if s.IsNew {
			kept = append(kept, s)
			continue
		}
		p.Warnings = append(p.Warnings, Warning{Text: fmt.Sprintf("the command gets the stored secret %s, which differs from %s", s.Name, s.Source)})
	}
	p.Secrets = kept
}

// startDependencies starts the stopped servers that a service depends on, directly or not, and waits for those that
// are on their way. It repeats no job. A failing service is no error, because the command may be meant to mend it.
func (s runStart) startDependencies(ctx context.Context, service unit.ComposeService) error {
	if s.NoDeps {
		return nil
	}
	var stopped, starting, seen []string
	all := slices.Clone(service.DependsOn)
	for i := 0; i < len(all); i++ {
		name := all[i].Unit
		u, exists := s.cluster.units[name]
		if !exists && i < len(service.DependsOn) && !all[i].Optional {
			return flagtext.Errorf("%s depends on %s, which the cluster lacks: apply the project first, or {set RunOptions.NoDeps|add --no-deps}", service.Name, name)
		}
		if !exists || slices.Contains(seen, name) {
			continue
		}
		seen = append(seen, name)
		all = append(all, u.Profile.Compose.DependsOn...)
		status := s.cluster.status.Units[name]
		hasEndedBefore := status.LastRun.Result == record.JobSucceeded || status.LastRun.Result == record.JobReleased
		isJob := u.Profile.Oneshot || hasEndedBefore
		isStopped := status.Verdict.Kind == record.Stopped
		switch {
		case isStopped && !isJob:
			stopped = append(stopped, name)
		case status.Verdict.Kind == record.Starting, status.Verdict.Cause == record.CauseJob:
			starting = append(starting, name)
		case !status.Verdict.OK:
			s.Wait.report(Event{Warning: &Warning{File: name, Text: "the service " + status.Verdict.String()}})
		}
	}
	for _, name := range stopped {
		s.Wait.report(Event{Change: &Change{Verb: record.Start, Unit: name}})
	}
	if _, err := Launch(ctx, s.client, stopped); err != nil {
		return err
	}
	return Wait(ctx, s.client, slices.Concat(stopped, starting), s.Wait)
}

// findService returns the unit of a Compose service. Of several replicas it returns the first.
func (f Folder) findService(service string) (Unit, error) {
	var known []string
	var byWholeName Unit
	for _, u := range f.Units {
		name := unit.ProfileOf(u.Name, u.File).Compose.Name
		switch {
		case name == "" || unit.Name(u.Name).Instance() != "":
		case name == service:
			return u, nil
		case u.Name == service, unit.Name(u.Name).Stem() == service:
			byWholeName = u
		default:
			known = append(known, name)
		}
	}
	if byWholeName.Name != "" {
		return byWholeName, nil
	}
	if known == nil {
		return Unit{}, errors.New("the folder has no Compose service")
	}
	return Unit{}, fmt.Errorf("the project has no service %q; it has %v", service, known)
}

// oneOff returns the temporary unit. An early call finds the mistakes in a request before anything changes.
func (s runStart) oneOff(service unit.Unit) (unit.Unit, error) {
	oneOff, err := quadlet.OneOff(service, quadlet.OneOffOptions{User: s.User, WorkingDir: s.WorkingDir})
	if err != nil {
		return oneOff, err
	}
	if e, ok := errors.AsType[*unit.OptionError](unit.CheckLevel(oneOff.File, s.cluster.status.Level)); ok {
		return oneOff, errors.New(e.Reason)
	}
	return oneOff, nil
}

func (r *Run) start(ctx context.Context, f *unit.File, application record.ApplicationName, o WaitOptions) error {
	stored, err := record.Unit{Name: r.Unit, DesiredState: record.Launched}.WithFile(f)
	if err != nil {
		return fmt.Errorf("%s: %w", r.Unit, err)
	}
	next := api.NewUnit(r.Unit, f, record.Launched)
	next.OwnApplication = application
	if err := r.client.PutUnit(ctx, next); err != nil {
		return fmt.Errorf("start %s: %w", r.Unit, err)
	}
	return wait(ctx, r.client, []goal{{Unit: stored}}, o, ignoreLook)
}

// Exec runs the command, and returns its exit status. Call it once. Set e.AsMain for the entry point of the service.
func (r *Run) Exec(ctx context.Context, e api.Exec) (status int, err error) {
	return r.client.Exec(ctx, "", r.Unit, e)
}

// Close removes the container, also if ctx has ended. The volumes and the other services stay.
func (r *Run) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	return destroy(ctx, r.client, []Change{{Verb: record.Destroy, Unit: r.Unit}}, WaitOptions{})
}

// runScope limits a plan to what a Run needs.
type runScope struct {
	service    string // the name of its unit
	noDeps     bool
	isDeployed bool // the project exists, so the plan has only the service
}

// narrow returns the units for the plan.
//
// The first unit that writes a volume binds its group to a machine. So a new unit that can run only on some machines
// is loaded, although the command does not need it.
func (s *runScope) narrow(units []Unit, c cluster) (narrowed []Unit) {
	if s.isDeployed {
		return slices.DeleteFunc(units, func(u Unit) bool { return u.Name != s.service })
	}
	parsed := map[string]record.Unit{}
	var all []record.Unit
	for _, u := range units {
		parsed[u.Name], _ = record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File) // Read has checked it
		all = append(all, parsed[u.Name])
	}
	needed := []string{s.service}
	for i := 0; i < len(needed) && !s.noDeps; i++ {
		for _, d := range parsed[needed[i]].Profile.Compose.DependsOn {
			if !slices.Contains(needed, d.Unit) {
				needed = append(needed, d.Unit)
			}
		}
	}
	group := layout.New(all, nil, nil).Group(s.service)
	for _, u := range units {
		_, exists := c.units[u.Name]
		switch {
		case slices.Contains(needed, u.Name):
			narrowed = append(narrowed, u)
		case !exists && slices.Contains(group, u.Name) && choosesMachine(parsed[u.Name]):
			u.DesiredState = record.Loaded
			narrowed = append(narrowed, u)
		}
	}
	return narrowed
}

func choosesMachine(u record.Unit) bool {
	hasRule := len(u.Options.Require) > 1 // each container requires Podman
	return hasRule || u.Options.MachineID != "" || len(u.Options.MachineMetadata) > 0 || len(u.Profile.Paths) > 0
}
