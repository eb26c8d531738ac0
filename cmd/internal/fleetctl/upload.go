package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// unitName returns the unit that an argument means: hello.service for "dir/hello".
func unitName(arg string) string { return unit.Mangle(filepath.Base(arg)) }

// isPattern reports whether an argument has wildcards.
func isPattern(arg string) bool { return strings.ContainsAny(arg, "*?[") }

// existingName is like unitName, but returns db.container for "db" if that is the only such unit.
func (a *app) existingName(ctx context.Context, arg string) string {
	name := unitName(arg)
	if _, err := a.api.Unit(ctx, name); errors.Is(err, registry.ErrUnitNotFound) {
		all, _ := a.api.Units(ctx) // after an error, the caller reports the missing service
		return deploy.ResolveName(all, arg)
	}
	return name
}

// hintAtWhole returns the end of a sentence about an argument that names a container of a pod, or "".
func (a *app) hintAtWhole(ctx context.Context, arg string) string {
	all, _ := a.api.Units(ctx) // it is only a hint
	for _, u := range all {
		stored, _ := u.Stored()
		if _, files := stored.File.SplitFiles(); unit.Name(u.Name).Suffix() == ".pod" && files[strings.TrimSuffix(arg, ".container")+".container"] != "" {
			return "; " + arg + " is a container of " + u.Name
		}
	}
	return ""
}

// suggest names the unit that an argument may mean.
func (a *app) suggest(ctx context.Context, arg string) {
	if name := a.existingName(ctx, arg); name != unitName(arg) {
		a.note("Unit %s does not exist. Did you mean %s?", unitName(arg), name)
	}
}

// unitNames returns the unit name of each argument.
func unitNames(args []string) []string {
	names := make([]string, 0, len(args))
	for _, arg := range args {
		names = append(names, unitName(arg))
	}
	return names
}

// printUploaded prints the warnings about an upload, and why it has changed nothing.
func (f *uploadFlags) printUploaded(a *app, arg string, u deploy.Uploaded) {
	for _, w := range u.Warnings {
		a.logf("WARN", "Unit %s: %s\n  in %s", u.Name, w.Text, strings.TrimSuffix(fmt.Sprintf("%s, line %d", w.File, w.Line), ", line 0"))
	}
	switch {
	case u.Outcome == deploy.Stored, u.Outcome == deploy.RollingOut:
		a.debugf("uploaded unit %s", u.Name)
	case u.Outcome == deploy.Same && f.Replace:
		a.say("Found same Unit(%s) in Registry, nothing to do", u.Name)
	case u.Outcome == deploy.Differs && f.Replace:
		a.note("Warning: can not replace Unit(%s) in state '%s', use the appropriate command", u.Name, u.Previous)
	case u.Outcome == deploy.Differs:
		source := "unit file " + filepath.Join(filepath.Dir(arg), u.Name)
		if u.FromTemplate {
			source = "template unit file " + unit.Name(u.Name).Template()
		}
		a.note("WARNING: Unit %s in registry differs from local %s. Add --replace to override.", u.Name, source)
	}
}
