package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// Instances are desired state, so the cluster has no controller for their number. The stored template
// only records which instances belong to it:
//
//	[X-Scale]
//	Instances=3
//
// A template never runs, so a new number restarts nothing. Servers of all versions ignore the section.
const scaleSection, scaleKey = "X-Scale", "Instances"

// MaxInstances is the largest Scale.Instances.
const MaxInstances = 10000

// ErrComposeReplicas means that a [Scale] names a service of a Compose project. The next plan would undo any other number.
var ErrComposeReplicas = errors.New("has its number of replicas in the Compose file")

// Scale is the desired number of instances of a template.
type Scale struct {
	// Template is a name such as "web@.container". "web" is enough if only one template has that name.
	Template  string
	Instances int
	// StartEmpty is that of [PlanOptions]. It counts for the whole plan.
	StartEmpty bool
}

// ParseScale parses a text such as "web=3".
func ParseScale(text string) (Scale, error) {
	name, number, ok := strings.Cut(text, "=")
	if !ok || name == "" {
		return Scale{}, fmt.Errorf("%q is not NAME=NUMBER, such as web=3", text)
	}
	n, err := strconv.ParseUint(number, 10, 31) // refuses "+1", which could mean one more
	if err != nil || n > MaxInstances {
		return Scale{}, fmt.Errorf("%s: %q is not a whole number from 0 to %d", text, number, MaxInstances)
	}
	return Scale{Template: name, Instances: int(n)}, nil
}

// NewScalePlan returns the changes after which the instances 1 to N of stored templates work, and no higher
// ones exist. It changes nothing. [Plan.Apply] destroys the higher instances only when all others work, and
// deletes no data. An instance that exists keeps its file.
//
// From then on, [NewPlan] counts these instances as a part of the folder that has the template.
func NewScalePlan(ctx context.Context, client *api.Client, scales ...Scale) (*Plan, error) {
	c, err := readForPlan(ctx, client)
	if err != nil {
		return nil, err
	}
	rollouts := c.status.Rollouts
	p := &Plan{units: map[string]Unit{}, scales: map[string]int{}}
	var changed []record.Unit
	for _, s := range scales {
		template, err := c.list().template(s.Template)
		switch _, isRepeated := p.scales[template.Name]; {
		case err != nil:
			return nil, err
		case isRepeated:
			return nil, fmt.Errorf("%s is given twice", template.Name)
		case s.Instances < 0 || s.Instances > MaxInstances:
			return nil, fmt.Errorf("%s: %d is not a number from 0 to %d", s.Template, s.Instances, MaxInstances)
		}
		p.scales[template.Name] = s.Instances
		rolling := slices.IndexFunc(rollouts, func(r api.Rollout) bool { return r.Unfinished() && unit.Name(r.Unit).Template() == template.Name })
		for i := 1; i <= s.Instances; i++ {
			name := instanceName(template.Name, i)
			next := c.stored(name)
			exists := next.Name != ""
			if !exists && rolling >= 0 {
				return nil, fmt.Errorf("%s would get an outdated file, because the rollout of %s has not ended: see fleetctl rollout status", name, rollouts[rolling].Unit)
			}
			if !exists {
				if next, err = (record.Unit{Name: name}).WithFile(c.version(name, template.File)); err != nil {
					return nil, fmt.Errorf("%s: %w", name, err)
				}
			}
			if exists && c.units[name].Hash != template.Hash {
				p.Warnings = append(p.Warnings, Warning{File: name, Text: "keeps its file, which differs from " + template.Name + "; fleetctl apply gives all instances the same"})
			}
			next.DesiredState = record.Launched
			p.units[name] = Unit{bundle.Entry{Unit: unit.Unit{Name: name, File: next.File}}, record.Launched}
			if change := compare(c.stored(name), next, c.status.Units[name], nil); change.Verb != "" {
				p.Changes, changed = append(p.Changes, change), append(changed, next)
			}
		}
		p.Warnings = append(p.Warnings, warnIfNameIsFixed(template, s.Instances)...)
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		switch _, isScaled := p.scales[unit.Name(name).Template()]; {
		case isScaled && numberOf(name) == 0:
			p.Warnings = append(p.Warnings, Warning{File: name, Text: "stays as it is, because scale counts only 1, 2, 3 and so on"})
		case p.isSurplus(name):
			c.pruned = append(c.pruned, name)
		}
	}
	slices.SortStableFunc(c.pruned, func(a, b string) int { return numberOf(b) - numberOf(a) })
	for _, name := range c.pruned {
		p.Changes = append(p.Changes, c.destruction(name))
	}
	p.before = c
	var started []Unit
	for _, u := range changed {
		started = append(started, p.units[u.Name])
	}
	if err := p.preview(started); err != nil {
		return nil, err
	}
	p.warnAboutNetworks(changed, changed)
	search := &dataSearch{client: client, cluster: c, guardsData: c.status.GuardsData}
	search.startEmpty = slices.ContainsFunc(scales, func(s Scale) bool { return s.StartEmpty })
	if err := p.planSearch(ctx, search, changed); err != nil {
		return nil, err
	}
	if err := p.planReleases(ctx, client, record.ByScale, ""); err != nil {
		return nil, err
	}
	return p, nil
}

// Instances returns the number of instances that the last scale plan has given a stored template, or 0. It
// takes a name as in [Scale]. To count the instances that work, see [api.Client.Status].
func Instances(ctx context.Context, client *api.Client, template string) (int, error) {
	c, err := readCluster(ctx, client)
	if err != nil {
		return 0, err
	}
	u, err := c.list().template(template)
	return c.scales[u.Name], err
}

// warnIfNameIsFixed finds instances that a machine would refuse to run beside each other.
func warnIfNameIsFixed(template record.Unit, instances int) []Warning {
	o := template.Options
	if instances < 2 || o.MaxPerMachine == 1 || len(o.Conflicts)+len(o.Ports)+len(o.MachineMetadata) > 0 {
		return nil
	}
	names := func(i int) []string { return unit.ProfileOf(instanceName(template.Name, i), template.File).Names }
	if name, ok := strings.CutPrefix(firstCommon(names(1), names(2)), "container:"); ok {
		return []Warning{{File: template.Name, Text: fmt.Sprintf("a machine can run only one container with the name %s: set ContainerName=%[1]s-%%i, or MaxPerMachine=1 in [X-Fleet]", name)}}
	}
	return nil
}

// warnAboutIdleTemplates names each template that the plan stores without an instance.
func (p *Plan) warnAboutIdleTemplates(c cluster) {
	for _, change := range p.Changes {
		name := unit.Name(change.Unit)
		if !name.IsTemplate() || p.usesTemplate(c, name) {
			continue
		}
		text := fmt.Sprintf("the template has no instance: to start one, run fleetctl scale %s=1", name.Prefix())
		p.Warnings = append(p.Warnings, p.units[change.Unit].warn("", "", text))
	}
}

// usesTemplate reports whether a template has an instance after the plan, or a unit of the folder may start one.
func (p *Plan) usesTemplate(c cluster, template unit.Name) bool {
	for name := range c.units {
		isInstance := unit.Name(name).Instance() != "" && unit.Name(name).Template() == string(template)
		if isInstance && !slices.Contains(c.pruned, name) {
			return true
		}
	}
	namesInstance := func(o unit.Option) bool { // as in OnFailure=mail@%n.service
		return o.Section == "Unit" && strings.Contains(o.Value, template.Prefix()+"@")
	}
	for name, u := range p.units {
		switch {
		case name == string(template):
		case unit.Name(name).Prefix() == template.Prefix(): // an instance, or its socket or timer
			return true
		case slices.ContainsFunc(u.File.Options(), namesInstance):
			return true
		}
	}
	return false
}

// isSurplus reports whether a unit is an instance beyond the number of a scale plan.
func (p *Plan) isSurplus(name string) bool {
	n, isScaled := p.scales[unit.Name(name).Template()]
	return isScaled && numberOf(name) > n
}

// scale is Apply for the plan of NewScalePlan.
func (p *Plan) scale(ctx context.Context, c *api.Client, o WaitOptions) error {
	// An interrupted call may have left instances that are destroyed, but still stopping.
	leaving, err := c.States(ctx, "")
	if err != nil {
		return fmt.Errorf("list unit states: %w", err)
	}
	leaving = slices.DeleteFunc(leaving, func(s api.UnitState) bool { return !p.isSurplus(s.Name) })
	if err := p.carryOut(ctx, c, o); err != nil || len(leaving) == 0 {
		return err
	}
	var names []string
	for _, s := range leaving {
		names = append(names, s.Name)
	}
	if err := awaitRemoval(ctx, c, names, o); err != nil {
		return err
	}
	// A state also disappears when its machine stops reporting.
	machines, err := c.Machines(ctx)
	if err != nil {
		return fmt.Errorf("list machines: %w", err)
	}
	for _, s := range leaving {
		if !slices.ContainsFunc(machines, func(m api.Machine) bool { return m.ID == s.MachineID }) {
			err = errors.Join(err, fmt.Errorf("%s is destroyed, but may run on %s until that machine reaches the cluster again", s.Name, c.MachineName(ctx, s.MachineID)))
		}
	}
	return err
}

// scaleUnits scales without a release.
func (p *Plan) scaleUnits(ctx context.Context, c *api.Client, o WaitOptions) error {
	// Until the higher instances are gone, they still belong to the template.
	if err := p.record(ctx, c, func(stored, desired int) int { return max(stored, desired) }); err != nil {
		return err
	}
	if err := p.applyUnits(ctx, c, o); err != nil {
		return err
	}
	return p.record(ctx, c, func(_, desired int) int { return desired })
}

// record stores the numbers of instances in the templates.
func (p *Plan) record(ctx context.Context, c *api.Client, choose func(stored, desired int) int) error {
	for _, name := range slices.Sorted(maps.Keys(p.scales)) {
		f, stored, err := readTemplate(ctx, c, name)
		if n := choose(stored, p.scales[name]); err == nil && n != stored {
			err = c.PutUnit(ctx, api.NewUnit(name, withScale(f, n), record.Inactive))
		}
		if err != nil {
			return fmt.Errorf("record the number of instances in %s: %w", name, err)
		}
	}
	return nil
}

func readTemplate(ctx context.Context, c *api.Client, name string) (_ *unit.File, instances int, err error) {
	u, err := c.Unit(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	f, err := u.File()
	return f, scaleOf(f), err
}

// followers returns the instances in the cluster that get the file of a template of the folder, though the
// folder does not have them. These are the instances that a scale plan has made. Unless the plan prunes them,
// a changed template also takes along the other instances that have its stored file.
func (c cluster) followers(folder []Unit) (all []Unit, warnings []Warning, err error) {
	byName := map[string]Unit{}
	for _, u := range folder {
		byName[u.Name] = u
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		template, old := byName[unit.Name(name).Template()], c.units[name]
		if template.Name == "" || byName[name].Name != "" {
			continue
		}
		stored := c.units[template.Name].Hash
		wasCopy := slices.ContainsFunc(c.status.Rollouts, func(r api.Rollout) bool { return r.Unit == name && r.PreviousHash == stored.String() })
		switch {
		case c.isScaled(name):
		case template.Builds != nil && old.Hash == stored && !slices.Contains(c.pruned, name): // only the image may change
		case slices.Contains(c.pruned, name) || stored == template.File.Hash():
			continue
		case old.Hash != stored && old.Hash != template.File.Hash() && !wasCopy:
			warnings = append(warnings, template.warn("", "", fmt.Sprintf("%s keeps its file, which is not that of the stored template: to change it, run fleetctl start --replace %[1]s", name)))
			continue
		}
		u := template
		u.Name, u.DesiredState = name, old.DesiredState
		if u.File, err = keepData(old, template.File); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", name, err)
		}
		all = append(all, u)
	}
	return all, warnings, nil
}

// keepData adds the names that an instance has for its folders, as step 1 of nameData does.
func keepData(old record.Unit, template *unit.File) (*unit.File, error) {
	source := func(value string) string {
		named, _, _ := strings.Cut(unit.Name(old.Name).Expand(strings.Trim(value, `"`)), ":")
		return path.Clean(named)
	}
	main, files := template.SplitFiles()
	options, volumes := main.Options(), unit.ProfileOf(old.Name, template).Volumes
	for _, value := range old.File.Values("X-Fleet", "Data") {
		isMounted := slices.ContainsFunc(volumes, func(v unit.Volume) bool { return path.Clean(v.Source) == source(value) })
		if isMounted && !slices.ContainsFunc(main.Values("X-Fleet", "Data"), func(other string) bool { return source(other) == source(value) }) {
			options = append(options, unit.Option{Section: "X-Fleet", Name: "Data", Value: value})
		}
	}
	if len(options) == len(main.Options()) {
		return template, nil
	}
	main, err := unit.NewFile(options)
	if err != nil {
		return nil, err
	}
	return main.WithFiles(files)
}

// isScaled reports whether a scale plan has made or adopted an instance.
func (c cluster) isScaled(name string) bool {
	return numberOf(name) > 0 && numberOf(name) <= c.scales[unit.Name(name).Template()]
}

func instanceName(template string, i int) string {
	return fmt.Sprintf("%s@%d%s", unit.Name(template).Prefix(), i, unit.Name(template).Suffix())
}

// numberOf returns 3 for web@3.service. It returns 0 for other names, such as web@blue.service and web@03.service.
func numberOf(name string) int {
	instance := unit.Name(name).Instance()
	if n, err := strconv.Atoi(instance); err == nil && n > 0 && strconv.Itoa(n) == instance {
		return n
	}
	return 0
}

func scaleOf(template *unit.File) int {
	n, _ := strconv.Atoi(template.Value(scaleSection, scaleKey)) // 0 without the section
	return n
}

// withScale returns a template with another number of instances. For 0 it is the file of its author.
func withScale(template *unit.File, instances int) *unit.File {
	if instances == 0 && template.Value(scaleSection, scaleKey) == "" {
		return template
	}
	options := slices.DeleteFunc(template.Options(), func(o unit.Option) bool { return o.Section == scaleSection })
	if instances > 0 {
		options = append(options, unit.Option{Section: scaleSection, Name: scaleKey, Value: strconv.Itoa(instances)})
	}
	f, _ := unit.NewFile(options) // the options come from a valid file
	return f
}
