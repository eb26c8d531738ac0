package deploy

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file decides which application a folder is, and so which units a plan may replace and destroy.

// SetName states the name of the application. Unlike an assignment to Name, it also confirms a name that
// [Read] has inferred. See PlanOptions.Prune.
func (f *Folder) SetName(name string) {
	f.Name = name
	f.inferredName = ""
}

func (f Folder) has(name string) bool {
	return slices.ContainsFunc(f.Units, func(u Unit) bool { return u.Name == name })
}

// inferName returns the name of a Compose project or of a directory. For files in memory it generates
// PROGRAM/UNIT, or PROGRAM/FOLDER/UNIT after fs.Sub. A folder's name alone would not do: many programs embed "units".
func inferName(dir fs.FS, firstUnit string) (string, error) {
	if project, ok := dir.(composefile.Translated); ok {
		return project.Project().Name, nil
	}
	top, err := dir.Open(".")
	if err != nil {
		return "", err
	}
	defer top.Close()
	if onDisk, ok := top.(*os.File); ok {
		abs, err := filepath.Abs(onDisk.Name())
		return describeDir(abs).name, err
	}
	info, err := top.Stat()
	if err != nil {
		return "", err
	}
	program := "program"
	if build, ok := debug.ReadBuildInfo(); ok && build.Path != "" {
		program = path.Base(build.Path)
	}
	return path.Clean(fmt.Sprintf("%.60s/%.30s/%.60s", program, info.Name(), firstUnit)), nil // the API limits the length
}

// identity says which application a folder is.
type identity struct {
	name       record.ApplicationName          // for the units that have none; "" if the folder has no name
	same       map[record.ApplicationName]bool // the applications that the folder may change, and ""
	isInferred bool                            // the caller has stated no name
	origin     string                          // an inferred name without its unit; "" for a stated name
}

// hasOrigin reports whether an application may have its name from the same program, or from a directory of the same name.
func (id identity) hasOrigin(application record.ApplicationName) bool {
	if id.origin == "" {
		return false
	}
	return string(application) == id.origin || path.Dir(string(application)) == id.origin
}

// identify finds the applications of a folder:
//
//  1. The application with its name, unless the name is inferred. Many directories are called "deploy".
//  2. Each application of which it has all units. So a checkout in a new directory continues the application.
//  3. With an inferred name: each application of the same origin with which it shares a unit.
func (c cluster) identify(f Folder, o PlanOptions) identity {
	id := identity{name: record.ApplicationName(cmp.Or(o.Application, f.Name)), same: map[record.ApplicationName]bool{"": true}}
	id.isInferred = o.Application == "" && f.Name != "" && f.Name == f.inferredName
	byName := c.applications()
	delete(byName, "")
	if id.isInferred {
		id.name, id.origin = f.freeName(byName)
	}
	isMissing := func(name string) bool { return c.units[name].OwnApplication != "" && !f.has(name) }
	var continued []record.ApplicationName
	for name, units := range byName {
		hasAll := !slices.ContainsFunc(units, isMissing)
		sharesUnit := id.hasOrigin(name) && slices.ContainsFunc(units, f.has)
		if hasAll || sharesUnit {
			continued = append(continued, name)
			id.same[name] = true
		}
	}
	if o.Application == "" && len(continued) == 1 && byName[id.name] == nil {
		id.name = continued[0]
	}
	id.same[id.name] = true
	return id
}

// freeName returns a name for a folder with an inferred name, and its origin. The name is unused, or its
// application shares a unit with the folder.
func (f Folder) freeName(byName map[record.ApplicationName][]string) (name record.ApplicationName, origin string) {
	isForeign := func(name record.ApplicationName) bool {
		return byName[name] != nil && !slices.ContainsFunc(byName[name], f.has)
	}
	origin = f.Name
	separator := "/" // no directory has such a name
	if isGenerated := strings.Contains(f.Name, "/"); isGenerated {
		origin = path.Dir(f.Name)
		separator = "-"
	}
	name = record.ApplicationName(f.Name)
	for n := 2; isForeign(name); n++ {
		name = record.ApplicationName(fmt.Sprint(f.Name, separator, n))
	}
	return name, origin
}

// isOfProject reports whether a unit is a service of the Compose project that has the name of the folder.
func (f Folder) isOfProject(u record.Unit) bool {
	return f.Name != "" && projectOf(u) == f.Name
}

// projectOf returns the Compose project of a unit, or "". The service of an earlier release has only a label.
func projectOf(u record.Unit) string {
	labels := u.File.Values("Container", "Label")
	for _, label := range labels {
		if name, ok := strings.CutPrefix(label, "com.docker.compose.project="); ok && composefile.IsService(labels) {
			return cmp.Or(u.Profile.Compose.Project, name)
		}
	}
	return u.Profile.Compose.Project
}

// leftovers returns the units that a folder lacks. Prune destroys the former ones. The doubtful ones may be
// former units, too, but nothing proves that.
func (c cluster) leftovers(f Folder, id identity) (former, doubtful []string) {
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		application := c.applicationOf(name)
		hasTemplate := f.has(unit.Name(name).Template())
		switch {
		case f.has(name), isOwn(c.units[name]):
		case hasTemplate && c.isScaled(name):
		case application == "" && !hasTemplate && !f.isOfProject(c.units[name]):
			doubtful = append(doubtful, name)
		case id.same[application]:
			former = append(former, name)
		case id.hasOrigin(application):
			doubtful = append(doubtful, name)
		}
	}
	return former, doubtful
}

func (c cluster) warnAboutSpared(doubtful []string) (warnings []Warning) {
	for _, name := range doubtful {
		reason := "it may be part of another application"
		if c.applicationOf(name) == "" {
			reason = "it belongs to no application"
		}
		warnings = append(warnings, Warning{File: name, Text: "not pruned, because " + reason + ": if it is obsolete, run fleetctl destroy " + name})
	}
	return warnings
}

// checkStranger refuses to prune a whole application for a folder that may have its name only by chance. A common
// unit, common data or PlanOptions.Application shows that they are one.
func (c cluster) checkStranger(f Folder, o PlanOptions, next []record.Unit) error {
	if !o.Prune || o.Application != "" {
		return nil
	}
	isContinued := func(name string) bool {
		hasItsData := func(u record.Unit) bool {
			return firstCommon(release.WrittenData(c.units[name]), release.WrittenData(u)) != ""
		}
		return f.has(name) || slices.ContainsFunc(next, hasItsData)
	}
	byName := c.applications()
	for _, name := range c.pruned {
		application := c.applicationOf(name)
		if application != "" && !slices.ContainsFunc(byName[application], isContinued) {
			const text = "the folder shares no unit with the application %s, and would replace all of it: if that is meant, " + setName + " %[1]s; otherwise give the folder another name"
			return errkind.Conflict(flagtext.Errorf(text, application))
		}
	}
	return nil
}
