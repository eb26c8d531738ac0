package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// Run is a new container of a Compose service for one command, as with "docker compose run --rm". The service need
// not exist in the cluster, and does not change.
//
//  1. [NewRun] builds the image, and applies the services that the service depends on.
//  2. It starts a temporary unit, whose container only waits. So the rules of all units give it its machine, its data,
//     its image and its secrets.
//  3. [Run.Exec] runs the command in that container.
//  4. [Run.Close] destroys the unit. Its machine does so too: when the command ends or loses its client, or if
//     no command arrives for a minute.
//
// It needs the role admin, and cluster level 6.
type Run struct {
	// Unit is the name of the temporary unit.
	Unit string

	client *api.Client
}

// RunOptions change a Run. The zero value is valid.
type RunOptions struct {
	// NoDeps leaves the services of depends_on as they are.
	NoDeps bool
	// User and WorkingDir replace those of the service.
	User, WorkingDir string
	// Wait controls the waits for the other services and for the container. Its Report also gets the warnings.
	Wait WaitOptions
}

// closeTimeout limits the removal of a container after the caller's context has ended.
const closeTimeout = 30 * time.Second

// NewRun returns when the container is ready for its command. The caller must call Close.
func NewRun(ctx context.Context, c *api.Client, f Folder, service string, o RunOptions) (*Run, error) {
	own, err := f.findService(service)
	if err != nil {
		return nil, err
	}
	with := quadlet.OneOffOptions{User: o.User, WorkingDir: o.WorkingDir}
	if err := checkOneOff(ctx, c, own, with); err != nil {
		return nil, err
	}
	p, err := newPlan(ctx, c, f, PlanOptions{}, &runScope{service: own.Name, noDeps: o.NoDeps})
	if err != nil {
		return nil, err
	}
	for _, w := range p.Warnings {
		o.Wait.report(Event{Warning: &w})
	}
	if err := p.build(ctx, c, o.Wait); err != nil {
		return nil, err
	}
	if err := p.addImageVolumes(ctx, c, o.Wait); err != nil {
		return nil, err
	}
	oneOff, err := quadlet.OneOff(p.units[own.Name].Unit, with)
	if err != nil {
		return nil, err
	}
	delete(p.units, own.Name)
	p.Changes = slices.DeleteFunc(p.Changes, func(c Change) bool { return c.Unit == own.Name || c.Verb == Destroy })
	if err := p.storeSecrets(ctx, c, o.Wait); err != nil {
		return nil, err
	}
	if err := p.apply(ctx, c, nil, o.Wait); err != nil {
		return nil, err
	}
	r := &Run{Unit: oneOff.Name, client: c}
	application := cmp.Or(p.applications[own.Name], p.before.applicationOf(own.Name))
	if err := r.start(ctx, oneOff.File, application, o.Wait); err != nil {
		return nil, errors.Join(err, r.Close(ctx))
	}
	return r, nil
}

// findService returns the unit of a Compose service. Of several replicas it returns the first.
func (f Folder) findService(service string) (Unit, error) {
	var known []string
	for _, u := range f.Units {
		name := unit.ProfileOf(u.Name, u.File).Compose.Name
		switch {
		case name == "" || unit.Name(u.Name).Instance() != "":
		case name == service || u.Name == service:
			return u, nil
		default:
			known = append(known, name)
		}
	}
	if known == nil {
		return Unit{}, errors.New("the folder has no Compose service")
	}
	return Unit{}, fmt.Errorf("the project has no service %q; it has %v", service, known)
}

// checkOneOff finds the mistakes in a request before anything changes.
func checkOneOff(ctx context.Context, c *api.Client, service Unit, o quadlet.OneOffOptions) error {
	oneOff, err := quadlet.OneOff(service.Unit, o)
	if err != nil {
		return err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}
	if e, ok := errors.AsType[*unit.OptionError](unit.CheckLevel(oneOff.File, status.Level)); ok {
		return errors.New(e.Reason)
	}
	return nil
}

func (r *Run) start(ctx context.Context, f *unit.File, application string, o WaitOptions) error {
	stored, err := registry.Unit{Name: r.Unit, DesiredState: registry.Launched}.WithFile(f)
	if err != nil {
		return fmt.Errorf("%s: %w", r.Unit, err)
	}
	next := api.NewUnit(r.Unit, f, registry.Launched)
	next.Application = application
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
	_, err := destroy(ctx, r.client, []Change{{Verb: Destroy, Unit: r.Unit}}, WaitOptions{})
	return err
}

// runScope limits a plan to what a Run needs.
type runScope struct {
	service string // the name of its unit
	noDeps  bool
}

// narrow returns the units for the plan. A nil scope has all units.
//
// The first unit that writes a volume binds its group to a machine. So a new unit that can run only on some machines
// is loaded, although the command does not need it.
func (s *runScope) narrow(units []Unit, c cluster) (narrowed []Unit) {
	if s == nil {
		return units
	}
	parsed := map[string]registry.Unit{}
	var all []registry.Unit
	for _, u := range units {
		parsed[u.Name], _ = registry.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File) // Read has checked it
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
	group := registry.NewLayout(all, nil, nil).Group(s.service)
	for _, u := range units {
		_, exists := c.units[u.Name]
		switch {
		case slices.Contains(needed, u.Name):
			narrowed = append(narrowed, u)
		case !exists && slices.Contains(group, u.Name) && choosesMachine(parsed[u.Name]):
			u.DesiredState = registry.Loaded
			narrowed = append(narrowed, u)
		}
	}
	return narrowed
}

func choosesMachine(u registry.Unit) bool {
	hasRule := len(u.Options.Require) > 1 // each container requires Podman
	return hasRule || u.Options.MachineID != "" || len(u.Options.MachineMetadata) > 0 || len(u.Profile.Paths) > 0
}
