package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A safe default is a line that NewPlan and ReadUnit write into [X-Fleet]. The machines obey only the line. So an
// upgrade changes no stored unit, the next apply does, and diff shows the change.

// defaultRule returns the default of one option for a unit, or the zero value if it does not concern the unit.
// The stored unit is the zero value if the unit is new.
//
// The value must not depend on the stored unit, or a second plan would change the unit again. The instances
// that a scale plan makes get the value of their template.
type defaultRule func(next, stored record.Unit) safeDefault

// safeDefault is the result of a defaultRule.
type safeDefault struct {
	value string
	// note tells the user what changes. It may be empty. It is dropped if the stored unit has the value.
	note string
	// cause is the key of the line at which the note points. It may be empty.
	cause string
	// needsGuard drops the default in a cluster without api.Status.GuardsData, as under fleetd.
	needsGuard bool
	// unless drops the default because of the other units of the folder. It may be nil.
	unless func(folder []Unit) bool
}

// surroundings is what a safeDefault may ask about, beside its unit.
type surroundings struct {
	guardsData bool
	folder     []Unit // nil for a single file
}

func (d safeDefault) appliesIn(s surroundings) bool {
	switch {
	case d.value == "", d.needsGuard && !s.guardsData:
		return false
	case d.unless != nil:
		return !d.unless(s.folder)
	}
	return true
}

// defaultRules run in this order, and each sees the lines of the earlier ones. A rule does not run if the file
// has its option. A new order would change the hashes of stored units, so add a rule at the end.
var defaultRules = []struct {
	option string
	rule   defaultRule
}{
	{"PrivatePorts", keepPortsPrivate},
	{"Admit", admitOwn},
	{"AtMostOnce", leaseSoleWriter},
	{"Store", closeStore},
	{"ImageCheck", useImageCheck},
	{"Pool", poolOwnData},
	{"Backup", saveNewFolders},
}

// addDefaults writes the safe defaults into the units, if the cluster has their level. It returns the notes.
func (c cluster) addDefaults(units []Unit, status api.Status) (notes []Warning, err error) {
	if status.Level < level.SafeDefaults {
		return nil, nil
	}
	for i, u := range units {
		var more []Warning
		if units[i].File, more, err = withDefaults(u, c.units[u.Name], surroundings{status.GuardsData, units}); err != nil {
			return nil, fmt.Errorf("%s: %w", u.Name, err)
		}
		notes = distinct.Append(notes, more...)
	}
	return notes, nil
}

// withDefaults returns the file of a unit with its safe defaults.
func withDefaults(u Unit, stored record.Unit, s surroundings) (_ *unit.File, notes []Warning, err error) {
	next, err := record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File)
	if err != nil {
		return nil, nil, err
	}
	for _, r := range defaultRules {
		if next.File.Values("X-Fleet", r.option) != nil {
			continue
		}
		d := r.rule(next, stored)
		if !d.appliesIn(s) {
			continue
		}
		f, err := withOption(next.File, r.option, d.value)
		if err != nil {
			return nil, nil, err
		}
		if next, err = next.WithFile(f); err != nil {
			return nil, nil, err
		}
		if d.note != "" && stored.File.Value("X-Fleet", r.option) != d.value {
			notes = append(notes, u.warn(d.cause, "", d.note))
		}
	}
	return next.File, notes, nil
}

// withOption adds a line to [X-Fleet]. The bundled files stay last.
func withOption(f *unit.File, name, value string) (*unit.File, error) {
	main, files := f.SplitFiles()
	main, err := unit.NewFile(append(main.Options(), unit.Option{Section: "X-Fleet", Name: name, Value: value}))
	if err != nil {
		return nil, err
	}
	return main.WithFiles(files)
}

// readDefaults is addDefaults for one unit. It asks for the level of the cluster only if a rule concerns the unit.
func readDefaults(ctx context.Context, c *api.Client, u Unit) (*unit.File, []Warning, error) {
	f, _, err := withDefaults(u, record.Unit{}, surroundings{guardsData: true})
	if err != nil || f == u.File {
		return u.File, nil, err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("read the status: %w", err)
	}
	if status.Level < level.SafeDefaults {
		return u.File, nil, nil
	}
	var stored record.Unit
	switch old, err := c.Unit(ctx, u.Name); {
	case err == nil:
		stored, _ = old.Stored() // an invalid file has no defaults
	case !errors.Is(err, recordstore.ErrUnitNotFound):
		return nil, nil, err
	}
	f, notes, err := withDefaults(u, stored, surroundings{guardsData: status.GuardsData})
	if err != nil {
		return nil, nil, err
	}
	more, err := u.askAboutPrivatePorts(ctx, c, f, stored)
	return f, append(notes, more...), err
}

// withoutNewDefaults returns a local file without the defaults that the stored file lacks. The original is the
// local file before it got its defaults.
func withoutNewDefaults(local, original, stored *unit.File) *unit.File {
	options := local.Options()
	for _, r := range defaultRules {
		if original.Values("X-Fleet", r.option) == nil && stored.Values("X-Fleet", r.option) == nil {
			options = slices.DeleteFunc(options, func(o unit.Option) bool { return o.Section == "X-Fleet" && o.Name == r.option })
		}
	}
	f, _ := unit.NewFile(options) // the options come from a valid file
	return f
}
