package proposal

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A safe default is a line in [X-Fleet] that each new file gets. The machines obey only the line. So an upgrade
// changes no stored unit, the next apply does, and diff shows the change.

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
	// unless drops the default because of the other units of the proposal. It may be nil.
	unless func(beside []record.Unit) bool
}

func (d safeDefault) appliesIn(c Cluster, beside []record.Unit) bool {
	switch {
	case d.value == "", d.needsGuard && !c.GuardsData:
		return false
	case d.unless != nil:
		return !d.unless(beside)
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

// WithDefaults is the first step of [Admit], for files as their author wrote them. A plan calls it before it adds
// lines of its own, because the order of the lines is a part of a file's hash.
func WithDefaults(c Cluster, units []record.Unit) (_ []record.Unit, notes []Note, err error) {
	all := slices.Clone(units)
	for i, u := range units {
		var more []Note
		if all[i], more, err = withDefaults(c, u, units); err != nil {
			return nil, nil, err
		}
		notes = append(notes, more...)
	}
	return all, notes, nil
}

// addDefaults completes the new files of a proposal. A file that then differs from the stored one only in the order of
// its defaults becomes the stored one, so a client that knows no defaults restarts nothing.
func (o *outcome) addDefaults() error {
	proposed := o.Put
	o.Put = slices.Clone(proposed)
	for i, u := range proposed {
		if o.Kind == WayBack || o.isDerived(u) {
			continue
		}
		next, notes, err := withDefaults(o.Cluster, u, proposed)
		if err != nil {
			return err
		}
		if stored := o.Units[u.Name].File; stored != nil && slices.Equal(withSortedDefaults(stored), withSortedDefaults(next.File)) {
			next, _ = next.WithFile(stored) // it has the same options
		}
		o.Put[i] = next
		o.notes = append(o.notes, notes...)
	}
	return nil
}

// isDerived reports whether a file comes from one that the cluster has, as after a pull, for a new instance, for the
// guest of a network, or for "fleetctl run". A default would then change an application that has not been applied.
func (o *outcome) isDerived(u record.Unit) bool {
	origin, exists := o.Units[u.Name]
	if !exists {
		origin, exists = o.Units[unit.Name(u.Name).Template()]
	}
	switch {
	case u.Profile.Compose.OneOff:
		return true
	case !exists || origin.File == nil:
		return false
	}
	return origin.Hash == u.Hash || slices.Equal(ownLines(origin.File), ownLines(u.File))
}

// ownLines returns the lines of a unit without its bundled files, and without what a plan has added.
func ownLines(f *unit.File) []unit.Option {
	main, _ := WithoutCompletion(f).SplitFiles()
	return slices.DeleteFunc(layout.ContentOf(main), func(o unit.Option) bool { return o.Section == "X-Fleet" && o.Name == lostHostKey })
}

func isDefaultOption(o unit.Option) bool {
	for _, r := range defaultRules {
		if o.Section == "X-Fleet" && o.Name == r.option {
			return true
		}
	}
	return false
}

// withSortedDefaults returns the lines of a file. The lines that may be defaults come last.
func withSortedDefaults(f *unit.File) []unit.Option {
	defaults := slices.DeleteFunc(f.Options(), func(o unit.Option) bool { return !isDefaultOption(o) })
	slices.SortStableFunc(defaults, func(a, b unit.Option) int { return strings.Compare(a.Name, b.Name) })
	return append(slices.DeleteFunc(f.Options(), isDefaultOption), defaults...)
}

// withDefaults returns a unit with its safe defaults. Beside fleet 1.0 it gets none.
func withDefaults(c Cluster, next record.Unit, beside []record.Unit) (_ record.Unit, notes []Note, _ error) {
	if c.Level < level.Base {
		return next, nil, nil
	}
	stored := c.Units[next.Name]
	for _, r := range defaultRules {
		if next.File.Values("X-Fleet", r.option) != nil {
			continue
		}
		d := r.rule(next, stored)
		if !d.appliesIn(c, beside) {
			continue
		}
		f, err := withOption(next.File, r.option, d.value)
		if err == nil {
			next, err = next.WithFile(f)
		}
		if err != nil {
			return next, nil, fmt.Errorf("%s: %w", next.Name, err)
		}
		if d.note != "" && stored.File.Value("X-Fleet", r.option) != d.value {
			notes = append(notes, Note{lineOf(next, d.cause, ""), d.note})
		}
	}
	return next, notes, nil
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

// AsWritten returns the file of a unit without the last lines of [X-Fleet] that its defaults would add again.
func AsWritten(u record.Unit) *unit.File {
	options := u.File.Options()
	end := len(options)
	for end > 0 && options[end-1].Section != "X-Fleet" {
		end--
	}
	begin := end
	for begin > 0 && isDefaultOption(options[begin-1]) {
		begin--
	}
	for ; begin < end; begin++ {
		f, _ := unit.NewFile(slices.Concat(options[:begin], options[end:])) // the options come from a valid file
		written, err := record.Unit{Name: u.Name}.WithFile(f)
		if err != nil {
			continue
		}
		if again, _, err := withDefaults(newest, written, nil); err == nil && again.Hash == u.Hash {
			return f
		}
	}
	return u.File
}

// HasDefaults reports whether a new unit would get a safe default in some cluster.
func HasDefaults(u record.Unit) bool {
	completed, _, err := withDefaults(newest, u, nil)
	return err != nil || completed.Hash != u.Hash
}

// newest is a cluster that has each default.
var newest = Cluster{Level: level.Base, GuardsData: true}

// WithoutNewDefaults returns a local file without the defaults that the stored file lacks. The original is the
// local file before it got its defaults.
func WithoutNewDefaults(local, original, stored *unit.File) *unit.File {
	options := local.Options()
	for _, r := range defaultRules {
		if original.Values("X-Fleet", r.option) == nil && stored.Values("X-Fleet", r.option) == nil {
			options = slices.DeleteFunc(options, func(o unit.Option) bool { return o.Section == "X-Fleet" && o.Name == r.option })
		}
	}
	f, _ := unit.NewFile(options) // the options come from a valid file
	return f
}
