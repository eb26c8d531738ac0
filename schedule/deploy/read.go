// Package deploy makes a cluster run a folder of unit files and Quadlet files:
//
//	folder, err := deploy.ReadDir("shop")
//	plan, err := deploy.NewPlan(ctx, client, folder, deploy.PlanOptions{})
//	err = plan.Apply(ctx, client, deploy.WaitOptions{Timeout: time.Minute})
//
// [Read] and [NewPlan] change nothing. Show their warnings to the user. [Plan.Apply] sends all units,
// and returns nil only when all of them work. The texts of warnings and errors can contain control
// characters from the files.
//
// Package appdir also reads Compose files. [NewScalePlan] returns a plan for a number of instances of a stored template.
// Each change of an application is a release: see [Releases] and [NewRollbackPlan]. A [Resolver] finds the units for the
// names that a user types, and [StopAll] and [StartAll] take its results.
package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// ErrNoUnits is the error of Read for a folder without units.
var ErrNoUnits = errors.New("the folder contains no unit files")

// Folder is the content of a folder.
type Folder struct {
	Units    []Unit // sorted by name
	Warnings []Warning
	// Name is the default of PlanOptions.Application. Owner is the value of Owner= for the units that are
	// new in the cluster. [ReadDir] sets both, and [Read] only Name.
	Name, Owner string
	// Commit is the Git commit that the release of the folder records, or "". [ReadDir] sets a text such as "3f9a1c2", or
	// "3f9a1c2-dirty" if the folder has changes. It asks the program git, which runs nothing that the repository names.
	Commit string
	// Only limits a plan to some services or units, with the services that they depend on. All other units stay as
	// they are, also stopped ones. It cannot be combined with PlanOptions.Prune.
	Only []string
	// Skipped is nil unless the folder also has a Compose file. Set it to nil to ignore that file.
	Skipped *SkippedCompose

	inferredName string              // the Name that Read has set
	environment  map[string]string   // from environment.d
	project      composefile.Project // the zero value unless the folder is a translated project
	generated    generatedFS         // nil unless the folder is a translated project
}

// Unit is a unit of a Folder.
type Unit struct {
	bundle.Entry
	// DesiredState is Inactive for a template, and Loaded for a unit that must not run at once.
	DesiredState record.State
}

// Warning is something that does not stop a deployment, but is probably not meant.
type Warning struct {
	File string // path in the folder, or ""
	Line int    // 0 if unknown
	Text string
}

// String returns "web.container: line 3: TEXT".
func (w Warning) String() string {
	switch {
	case w.Line > 0:
		return fmt.Sprintf("%s: line %d: %s", w.File, w.Line, w.Text)
	case w.File != "":
		return w.File + ": " + w.Text
	}
	return w.Text
}

// Read reads a folder as systemd and Podman do, see [bundle.ReadFolder]. The error joins a [*unit.FileError] for
// each invalid file. With ErrNoUnits, the Folder has the warnings about skipped files.
//
// Read infers Folder.Name from a directory on disk or a Compose project. Other files, such as an embed.FS, get a name
// from the program and their first unit. They continue the application with which they share a unit, if the same
// program has made it. Prefer to state the name, with [ReadDir] or [Folder.SetName].
func Read(dir fs.FS) (f Folder, err error) {
	f.generated, _ = dir.(generatedFS)
	entries, skipped, err := bundle.ReadFolder(dir)
	if len(entries) > record.MaxReleaseUnits {
		return Folder{}, fmt.Errorf("the folder has %d units, and the limit is %d: split it", len(entries), record.MaxReleaseUnits)
	}
	errs := []error{err}
	hasError := map[string]bool{fmt.Sprint(err): true} // units share drop-ins
	hasWarning := map[Warning]bool{}
	for _, e := range entries {
		u, warnings, err := check(e)
		f.Units = append(f.Units, u)
		for _, w := range warnings {
			if !hasWarning[w] {
				hasWarning[w] = true
				f.Warnings = append(f.Warnings, w)
			}
		}
		if text := fmt.Sprint(err); !hasError[text] {
			hasError[text] = true
			errs = append(errs, err)
		}
	}
	if err := errors.Join(append(errs, f.makeJobs(), f.relate(), f.readEnvironment(dir, ""))...); err != nil {
		return Folder{}, locateFaults(f.generated, err)
	}
	for _, s := range skipped {
		f.Warnings = append(f.Warnings, Warning{File: s.Path, Text: "skipped: " + s.Reason})
	}
	if len(f.Units) == 0 {
		return f, ErrNoUnits
	}
	if translated, ok := dir.(composefile.Translated); ok {
		f.project = translated.Project()
	}
	f.Skipped = findCompose(dir)
	f.Name, err = inferName(dir, f.Units[0].Name)
	f.inferredName = f.Name
	return f, err
}

// ReadUnit reads one unit, see [bundle.ReadEntry]. It adds the safe defaults, and asks the cluster where the data of
// its relative folders is and who owns it, as NewPlan does. If the file is missing, the error matches [fs.ErrNotExist].
func ReadUnit(ctx context.Context, c *api.Client, dir fs.FS, name string) (Unit, []Warning, error) {
	e, err := bundle.ReadEntry(dir, name)
	if err != nil {
		return Unit{}, nil, err
	}
	return completeEntry(ctx, c, dir, e)
}

// completeEntry does the steps of ReadUnit that follow the reading of the files.
func completeEntry(ctx context.Context, c *api.Client, dir fs.FS, e bundle.Entry) (Unit, []Warning, error) {
	name := e.Name
	u, warnings, err := check(e)
	if err != nil {
		return u, warnings, err
	}
	if err := checkSchedule(ctx, c, u); err != nil {
		return Unit{}, nil, err
	}
	var notes []Warning
	if u.File, notes, err = readDefaults(ctx, c, u); err != nil {
		return Unit{}, nil, err
	}
	warnings = append(warnings, notes...)
	if unit.Name(name).IsQuadlet() {
		old, err := c.Unit(ctx, name)
		if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return Unit{}, nil, err
		}
		state, units := cluster{units: map[string]record.Unit{}}, []Unit{u}
		if err == nil {
			state.units[name], _ = old.Stored() // an invalid file has no owner
		}
		more, err := state.giveOwners(units, Folder{}, "")
		if u, warnings = units[0], append(warnings, more...); err != nil {
			return Unit{}, nil, err
		}
	}
	next, _ := record.Unit{Name: name, DesiredState: u.DesiredState}.WithFile(u.File) // check has accepted it
	if len(e.Paths)+len(next.Profile.Networks) == 0 {
		return u, warnings, nil
	}
	units := []Unit{u}
	others, _ := fs.Glob(dir, "*") // fails only for a bad pattern
	for _, other := range others {
		if other == name || !unit.Name(other).IsQuadlet() {
			continue
		}
		if e, err := bundle.ReadEntry(dir, other); err == nil { // an invalid unit has no data
			units = append(units, Unit{Entry: e})
		}
	}
	state, err := readCluster(ctx, c)
	if err != nil {
		return Unit{}, nil, err
	}
	names := state.warnAboutNetworks(u, next, nil)
	more, err := state.nameData(units[:1], units[1:]...)
	return units[0], slices.Concat(warnings, names, more), err
}

// check finds the mistakes in the files of one unit.
func check(e bundle.Entry) (u Unit, warnings []Warning, err error) {
	e.File = withScale(e.File, 0) // the output of fleetctl cat has the number
	u = Unit{e, record.Launched}
	if unit.Name(e.Name).IsTemplate() {
		u.DesiredState = record.Inactive
	}
	for _, s := range e.Sources {
		found := slices.Concat(s.Warnings, checkKeys(s))
		isMain := s.Type() == unit.Name(e.Name).Suffix() || s.Type() == ".service"
		if err := errors.Join(checkAtMostOnce(s, e.Name, isMain), checkVariables(s)); err != nil {
			return u, nil, err
		}
		if isMain {
			_, more, err := unitfile.Read(e.Name, s.File, unitfile.Estimate)
			if found = append(found, more...); err != nil {
				return u, nil, faultIn(s, err)
			}
		} else {
			found = append(found, ignoredOptions(s, e.Name)...)
		}
		slices.SortStableFunc(found, func(a, b unit.Warning) int { return a.Line - b.Line })
		for _, w := range found {
			warnings = append(warnings, Warning{s.Path, w.Line, w.Text})
		}
	}
	_, _, err = unitfile.Read(e.Name, e.File, unitfile.Estimate)
	body, _ := json.Marshal(api.NewUnit(e.Name, e.File, u.DesiredState)) // cannot fail
	switch {
	case err != nil:
	case len(body) > api.MaxBodyBytes:
		err = fmt.Errorf("the unit takes %d bytes in a request, and the limit is %d", len(body), api.MaxBodyBytes)
	case unit.CheckNewName(e.Name) != nil:
		err = unit.CheckNewName(e.Name)
	case e.Name[0] == '_':
		err = errors.New(`unit name cannot start in "_"`)
	case e.File.String() == "" && unit.Name(e.Name).Suffix() == ".target": // the API takes no empty file
		u.File, err = unit.NewFile([]unit.Option{{Section: "Unit", Name: "Description", Value: e.Name}})
	case e.File.String() == "":
		err = errors.New("the file has no settings")
	}
	if err != nil {
		return u, nil, faultIn(e.Sources[0], err)
	}
	return u, warnings, nil
}

// relate checks the units against each other, and finds the units that must only be loaded.
func (f *Folder) relate() error {
	profiles, owners := map[string]unit.Profile{}, map[string]Unit{}
	for _, u := range f.Units {
		if u.DesiredState == record.Inactive {
			continue
		}
		p := unit.ProfileOf(u.Name, u.File)
		if other, taken := owners[p.Service]; taken {
			file := u.Sources[0].Path
			return &unit.FileError{File: file, Err: fmt.Errorf("%s and %s both define %s: rename one of them", other.Sources[0].Path, file, p.Service)}
		}
		profiles[u.Name] = p
		owners[p.Service] = u
		for _, link := range p.Needs {
			if link.IsTrigger() && unit.Name(link.Name).IsTemplate() {
				f.Warnings = append(f.Warnings, u.warn("Accept", "", "machines get no templates, so "+link.Name+" must be installed on them"))
			}
		}
	}
	r := relationsOf(profiles)
	for i, u := range f.Units {
		switch p := profiles[u.Name]; {
		case r.isTriggered(p):
			f.Units[i].DesiredState = record.Loaded
		case r.isUnwanted(u.Name, p):
			f.Units[i].DesiredState = record.Loaded
			f.Warnings = append(f.Warnings, u.warn("Type", "", "the job is only loaded, because it has no WantedBy=; to run it: fleetctl start "+u.Name))
		}
	}
	return nil
}

// relations says which units of an application start which. Its keys are names in systemd.
type relations struct {
	triggered, listens, wanted map[string]bool
	hasInstall                 bool
}

func relationsOf(profiles map[string]unit.Profile) relations {
	r := relations{triggered: map[string]bool{}, listens: map[string]bool{}, wanted: map[string]bool{}}
	for name, p := range profiles {
		r.hasInstall = r.hasInstall || p.Installed
		for _, link := range p.Needs {
			if link.IsTrigger() {
				r.triggered[link.Name] = true
				r.listens[link.Name] = r.listens[link.Name] || unit.Name(name).Suffix() == ".socket"
			}
		}
	}
	for _, p := range profiles {
		if r.triggered[p.Service] {
			continue
		}
		for _, name := range p.Wants {
			r.wanted[name] = true
		}
		startsByItself := p.Installed || !p.Job
		for _, link := range p.Needs {
			if link.IsRequired() && startsByItself {
				r.wanted[link.Name] = true
			}
		}
	}
	return r
}

// isTriggered reports whether a unit must wait for a timer or another trigger.
func (r relations) isTriggered(p unit.Profile) bool {
	isServer := r.listens[p.Service] && p.Installed
	return r.triggered[p.Service] && !isServer
}

// isUnwanted reports whether systemd would not run a job at a boot, although it would start other units.
func (r relations) isUnwanted(name string, p unit.Profile) bool {
	isWanted := p.Installed || r.wanted[p.Service] || r.wanted[name]
	return p.Job && r.hasInstall && !isWanted
}

// warn returns a warning for the first line of the unit that sets a key to a value with the given text.
func (u Unit) warn(key, value, text string) Warning {
	for _, s := range u.Sources {
		for i, o := range s.File.Options() {
			if o.Name == key && strings.Contains(o.Value, value) {
				return Warning{s.Path, s.File.Line(i), text}
			}
		}
	}
	if len(u.Sources) > 0 {
		return Warning{File: u.Sources[0].Path, Text: text}
	}
	return Warning{File: u.Name, Text: text}
}
