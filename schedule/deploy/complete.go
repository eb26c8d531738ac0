package deploy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// A Compose file does not tell all volumes of a service: its image may have a VOLUME. So a plan completes the unit,
// see composefile.Completion:
//
//  1. NewPlan gives each service the completion that it has in the cluster. So an unchanged folder changes nothing.
//  2. It asks the machines for the paths and external volumes that have no record, see findFolders.
//  3. It asks for the volumes of the image that an unchanged service runs. They differ if the unit was stored in an
//     older cluster or by another command. NewPlan pulls no image for this.
//  4. After the builds, Apply lets a machine get the image of each changed service, and adds its volumes. Only then does
//     it change a unit.

// maxLooks limits the images that the machines get for a plan at the same time.
const maxLooks = 4

// completer has the state of these steps.
type completer struct {
	client   *api.Client
	cluster  cluster
	status   api.Status
	machines []record.Machine // with Podman
	services []Unit           // the Compose services of the folder
	hosts    map[string]bool  // the machines of these services, by ID
	survey   *survey          // nil unless step 2 has asked the machines

	completions map[string]composefile.Completion // by unit
	described   map[string]composefile.Service    // see serviceOf
	warnings    []Warning
}

// newCompleter does steps 1 to 3.
func newCompleter(ctx context.Context, client *api.Client, c cluster, status api.Status, units []Unit, described map[string]composefile.Service) (*completer, error) {
	cp := &completer{client: client, cluster: c, status: status, described: described, completions: map[string]composefile.Completion{}}
	cp.hosts = map[string]bool{}
	for _, u := range units {
		if composefile.HasService(u.File) && u.DesiredState != record.Inactive {
			cp.hosts[c.stored(u.Name).Machine] = true
			cp.services = append(cp.services, u)
			cp.completions[u.Name] = c.knownCompletion(u)
		}
	}
	if cp.services == nil {
		return cp, nil
	}
	if err := errors.Join(cp.checkAbsent(), cp.checkTaken()); err != nil {
		return nil, err
	}
	cp.noteSources()
	for _, m := range c.machines {
		if m.Facts["podman"] != "" {
			cp.machines = append(cp.machines, m)
		}
	}
	if err := cp.findFolders(ctx); err != nil {
		return nil, err
	}
	cp.checkUnchanged(ctx)
	return cp, ctx.Err()
}

// serviceOf returns the zero value for a unit that does not come from a Compose file of the folder.
func (cp *completer) serviceOf(name string) composefile.Service {
	return cp.described[firstReplica(name)]
}

// knownCompletion does step 1. A renamed service gets the volumes that its image has under the former name.
func (c cluster) knownCompletion(u Unit) composefile.Completion {
	if stored := c.stored(u.Name).File; stored != nil {
		return proposal.CompletionOf(stored)
	}
	for _, name := range c.former {
		if c.units[name].File.Value("Container", "Image") == u.File.Value("Container", "Image") {
			return composefile.Completion{Volumes: proposal.CompletionOf(c.stored(name).File).Volumes}
		}
	}
	return composefile.Completion{}
}

// complete returns a file with the completion of its unit. A service of another project keeps the one that it has.
func (cp *completer) complete(name string, f *unit.File) *unit.File {
	if !composefile.HasService(f) {
		return f
	}
	c, isOwn := cp.completions[name]
	if !isOwn {
		c = proposal.CompletionOf(cp.cluster.stored(name).File)
	}
	return proposal.WithCompletion(f, c)
}

// checkTaken refuses a new declaration that would take a volume without a name away from its service.
func (cp *completer) checkTaken() (refusals error) {
	for _, u := range cp.services {
		before := cp.cluster.stored(u.Name).Profile.Volumes
		had := func(name string) bool {
			return slices.ContainsFunc(before, func(v unit.Volume) bool { return v.Name == name })
		}
		for _, v := range unit.ProfileOf(u.Name, cp.complete(u.Name, u.File)).Volumes {
			taken, hasAvoided := strings.CutSuffix(v.Name, composefile.OwnSuffix)
			if hasAvoided && had(taken) && !had(v.Name) {
				text := fmt.Sprintf("the service has data in %s, and a declared volume now has that name: give that volume another name, or mount it in this service in place of its unnamed volume", taken)
				refusals = errors.Join(refusals, u.warn("Image", "", text).asError())
			}
		}
	}
	return refusals
}

// isChanged reports whether the folder has another file than the cluster.
func (cp *completer) isChanged(u Unit) bool { return cp.cluster.units[u.Name].Hash != u.File.Hash() }

// checkUnchanged does step 3. A service whose machine gives no answer stays as it is.
func (cp *completer) checkUnchanged(ctx context.Context) {
	var running []unit.Unit
	files := map[string]*unit.File{}
	for _, u := range cp.services {
		stored := cp.cluster.stored(u.Name)
		files[u.Name] = cp.complete(u.Name, u.File)
		if _, isUp := cp.status.Machines[stored.Machine]; isUp && !cp.isChanged(u) {
			running = append(running, unit.Unit{Name: u.Name, File: stored.File})
		}
	}
	targets, _ := askAll(running, func(u unit.Unit) ([]string, error) {
		ctx, cancel := context.WithTimeout(ctx, lookLimit)
		defer cancel()
		return cp.client.ImageVolumes(ctx, cp.cluster.stored(u.Name).Machine, u, false)
	})
	cp.setVolumes(targets, files)
	cp.findRunningChecks(ctx, running)
}

// askAll returns the answers that have come without an error, by unit.
func askAll(units []unit.Unit, ask func(unit.Unit) ([]string, error)) (map[string][]string, error) {
	var calls errgroup.Group
	calls.SetLimit(maxLooks)
	var mu sync.Mutex
	answers := map[string][]string{}
	errs := make([]error, len(units))
	for i, u := range units {
		calls.Go(func() error {
			answer, err := ask(u)
			mu.Lock()
			defer mu.Unlock()
			if errs[i] = err; err == nil {
				answers[u.Name] = answer
			}
			return nil
		})
	}
	_ = calls.Wait() // the errors are in errs
	return answers, errors.Join(errs...)
}

// setVolumes changes the completions of some units. As on Docker, a mount from volumes_from wins over a VOLUME.
func (cp *completer) setVolumes(targets map[string][]string, files map[string]*unit.File) {
	containers := map[string]unit.Unit{}
	add := func(name string, f *unit.File) {
		if own, isKnown := targets[name]; isKnown {
			f = proposal.WithVolumes(f, own)
		}
		containers[f.Value("Container", "ContainerName")] = unit.Unit{Name: name, File: f}
	}
	for name := range cp.cluster.units {
		if stored := cp.cluster.stored(name); stored.File != nil && unit.Name(name).Suffix() == ".container" {
			add(name, stored.File)
		}
	}
	for name, f := range files {
		add(name, f)
	}
	for name, own := range targets {
		_, sources := quadlet.MountTargets(unit.Unit{Name: name, File: files[name]})
		own = slices.Clone(own)
		for i := 0; i < len(sources) && i < len(containers); i++ { // the limit ends a circle
			if source, isKnown := containers[sources[i]]; isKnown {
				inherited, further := quadlet.MountTargets(source)
				own = slices.DeleteFunc(own, func(target string) bool { return slices.Contains(inherited, target) })
				sources = append(sources, further...)
			}
		}
		c := cp.completions[name]
		c.Volumes = own
		cp.completions[name] = c
	}
}

// addImageVolumes does step 4.
func (p *Plan) addImageVolumes(ctx context.Context, client *api.Client, o WaitOptions) error {
	cp := p.completer
	if cp == nil || cp.services == nil {
		return nil
	}
	cp.client = client
	var changed []unit.Unit
	files := map[string]*unit.File{}
	for _, u := range cp.services {
		files[u.Name] = p.units[u.Name].File
		if files[u.Name].Hash() != cp.cluster.stored(u.Name).Hash {
			changed = append(changed, p.units[u.Name].Unit)
		}
	}
	explain := func(name string, err error) error {
		if errors.Is(err, api.ErrUnavailable) { // that is no fault of the file
			return requestError{err}
		}
		return p.units[name].warn("Image", "", "").prefix(requestError{err})
	}
	targets, err := askAll(changed, func(u unit.Unit) ([]string, error) {
		targets, err := cp.prepare(ctx, u)
		if err != nil {
			return nil, explain(u.Name, err)
		}
		return targets, nil
	})
	if err == nil {
		cp.setVolumes(targets, files)
		err = cp.findNextChecks(ctx, changed, explain)
	}
	if err != nil {
		return errors.Join(err, errors.New("no unit was changed"))
	}
	for _, next := range changed {
		u := p.units[next.Name]
		u.File = cp.complete(u.Name, u.File)
		p.units[u.Name] = u
		for _, w := range cp.cluster.warnAboutLeftData(u, unit.ProfileOf(u.Name, u.File)) {
			if !slices.Contains(p.Warnings, w) {
				o.report(Event{Warning: &w})
			}
		}
	}
	return nil
}

// prepare lets the likeliest machine get the image of a unit. If that fails, another machine may have the image.
func (cp *completer) prepare(ctx context.Context, u unit.Unit) ([]string, error) {
	machines := cp.machinesFor(u)
	if len(machines) == 0 {
		machines = []string{""}
	}
	targets, failure := cp.client.ImageVolumes(ctx, machines[0], u, true)
	if errors.Is(failure, errors.ErrUnsupported) {
		return proposal.CompletionOf(u.File).Volumes, nil
	}
	if e, ok := errors.AsType[*api.Error](failure); !ok || e.Code != http.StatusBadGateway {
		return targets, failure
	}
	for _, id := range machines[1:] {
		if targets, err := cp.client.ImageVolumes(ctx, id, u, false); err == nil {
			return targets, nil
		}
	}
	return nil, failure
}

// machinesFor returns the machine of a unit, those of the folder's other services, and then all others that its rules allow.
func (cp *completer) machinesFor(u unit.Unit) (ids []string) {
	rules, _, err := unitfile.Read(u.Name, u.File, unitfile.Estimate)
	if err != nil { // the server refuses the file
		return nil
	}
	rank := func(id string) int {
		switch {
		case id == cp.cluster.stored(u.Name).Machine:
			return 0
		case cp.hosts[id]:
			return 1
		}
		return 2
	}
	for _, m := range cp.machines {
		if rank(m.ID) == 0 || allows(rules, m) {
			ids = append(ids, m.ID)
		}
	}
	slices.SortStableFunc(ids, func(a, b string) int { return rank(a) - rank(b) })
	return ids
}

// reasonOf returns the server's own words for a failed request.
func reasonOf(err error) string {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Message != "" {
		return strings.TrimSpace(e.Message)
	}
	return err.Error()
}
