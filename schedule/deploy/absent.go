package deploy

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/unit"
)

// Absent is not empty: a checkout that lacks a variable or an optional env file must not replace a running value.
//
// The completion of a service notes what each such source gave, see composefile.Source. A new note would restart
// the service, so the notes change only with a restart. They are therefore missing after an edit that has moved a
// value into a variable, and in a unit of an earlier release. For a source that is absent now:
//
//	the note says       a line that the source decides changes
//	it gave a value     refused
//	it was absent       an edit of the files
//	there is none       refused if a value of the source could give the running line

// checkAbsent refuses each absent source that would replace a value of a running service.
func (cp *completer) checkAbsent() error {
	var harmful []composefile.Use
	for _, u := range cp.services {
		old := cp.cluster.units[u.Name].File
		if old == nil {
			continue
		}
		notes := proposal.CompletionOf(cp.cluster.stored(u.Name).File).Sources
		isChanged := cp.isChanged(u)
		for _, use := range cp.serviceOf(u.Name).Uses {
			switch {
			case !use.IsAbsent, use.Kind == composefile.ForReplicas:
			case !isChanged && use.Kind != composefile.ForBuild:
			case replacesValue(use, notes, old, u.File):
				harmful = append(harmful, use)
			}
		}
	}
	return refuseAbsent(harmful)
}

// checkAbsentReplicas refuses to destroy replicas because the variable with their number is absent.
func (c cluster) checkAbsentReplicas(project composefile.Project) error {
	var harmful []composefile.Use
	for _, name := range c.pruned {
		for _, use := range project.Services[firstReplica(name)].Uses {
			if !use.IsAbsent || use.Kind != composefile.ForReplicas {
				continue
			}
			notes := proposal.CompletionOf(c.stored(name).File).Sources
			if gave(notes, use.Name, composefile.GivesValue) || !wasAbsent(notes, use) {
				harmful = append(harmful, use)
			}
		}
	}
	return refuseAbsent(harmful)
}

// firstReplica returns shop-web.container for shop-web@2.container, and for itself.
func firstReplica(name string) string { return unit.Name(name).Prefix() + unit.Name(name).Suffix() }

// replacesValue applies the table above to an absent source.
func replacesValue(use composefile.Use, notes []composefile.Source, old, next *unit.File) bool {
	running := linesIn(old, use.Slot)
	coming := linesIn(next, use.Slot)
	lost := slices.DeleteFunc(slices.Clone(running), func(line string) bool { return slices.Contains(coming, line) })
	switch {
	case len(running) > 0 && len(lost) == 0:
		return false
	case gave(notes, use.Name, composefile.GivesValue):
		return true
	case wasAbsent(notes, use):
		return false
	}
	return slices.ContainsFunc(lost, func(line string) bool { return line != "" && use.Fits(line) })
}

func gave(notes []composefile.Source, name string, y composefile.Yield) bool {
	return slices.Contains(notes, composefile.Source{Name: name, Gives: y})
}

// wasAbsent is false if the note may be outdated:
//
//   - The variable had a default, and has none now. That default may have moved to .env.
//   - The option changes without a restart, see planned.OnlyReroutes.
func wasAbsent(notes []composefile.Source, use composefile.Use) bool {
	if planned.IsRouting(use.Slot.Section, use.Slot.Key) {
		return false
	}
	return gave(notes, use.Name, use.Gives) || gave(notes, use.Name, composefile.GivesNothing)
}

// linesIn returns the values of a slot without its prefix.
func linesIn(f *unit.File, slot composefile.Slot) (lines []string) {
	if slot.File != "" {
		_, files := f.SplitFiles()
		if text, exists := files[slot.File]; exists {
			return []string{text}
		}
		return nil
	}
	for _, value := range f.Values(slot.Section, slot.Key) {
		value, hasPrefix := strings.CutPrefix(strings.TrimPrefix(value, `"`), slot.Prefix)
		isException := slices.ContainsFunc(slot.Except, func(prefix string) bool { return strings.HasPrefix(value, prefix) })
		if hasPrefix && !isException {
			lines = append(lines, value)
		}
	}
	return lines
}

// refuseAbsent returns an error for the first use of each source.
func refuseAbsent(uses []composefile.Use) error {
	var refusals []error
	isNamed := map[string]bool{}
	for _, use := range uses {
		if isNamed[use.Name] {
			continue
		}
		isNamed[use.Name] = true
		text := "%s: the variable %s is not set here, and the running service would lose its value: " +
			"set it in .env or in the shell; to give up the value, {add %[2]s= to Invocation.Env|add --env %[2]s=}"
		if use.Kind == composefile.ForEnvFile {
			text = "%s: %s is missing here, and the running service would lose its values: bring the file; to give up the values, create it empty"
		}
		refusals = append(refusals, Warning{File: use.File, Line: use.Line}.errorf(text, use.Key, use.Name))
	}
	return errors.Join(refusals...)
}

// noteSources renews the notes of each service that restarts anyway. A unit does not show the arguments of its build,
// so only a note can protect them, and that note is always renewed.
func (cp *completer) noteSources() {
	for _, u := range cp.services {
		c := cp.completions[u.Name]
		uses := cp.serviceOf(u.Name).Uses
		notes := notesOf(uses)
		isNewToBuild := func(use composefile.Use) bool {
			return use.Kind == composefile.ForBuild && gave(notes, use.Name, composefile.GivesValue) != gave(c.Sources, use.Name, composefile.GivesValue)
		}
		restarts := cp.isChanged(u) && !planned.OnlyReroutes(u.Name, cp.cluster.units[u.Name].File, u.File)
		if restarts || slices.ContainsFunc(uses, isNewToBuild) {
			c.Sources = notes
			cp.completions[u.Name] = c
		}
	}
}

// notesOf leaves out the absent sources that replacesValue could not mistake for present ones.
func notesOf(uses []composefile.Use) (notes []composefile.Source) {
	for _, use := range uses {
		isShown := use.Slot.File != "" || use.Slot.Key != "" || use.Kind == composefile.ForReplicas
		if isShown || use.Gives == composefile.GivesValue {
			notes = append(notes, use.Source)
		}
	}
	slices.SortFunc(notes, func(a, b composefile.Source) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Gives, b.Gives))
	})
	return slices.Compact(notes)
}
