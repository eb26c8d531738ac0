package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// unitArg is a parsed argument. For example, "dir/hello" means the unit hello.service and
// the unit file dir/hello.service.
type unitArg struct {
	name string
	path string // the file may not exist
}

func parseUnitArg(arg string) unitArg {
	name := unit.Mangle(filepath.Base(arg))
	return unitArg{name: name, path: filepath.Join(filepath.Dir(arg), name)}
}

// unitNames returns the unit name of each argument.
func unitNames(args []string) []string {
	names := make([]string, 0, len(args))
	for _, arg := range args {
		names = append(names, parseUnitArg(arg).name)
	}
	return names
}

// uploader uploads unit files to the registry. It looks for the file of a unit in this order:
//
//  1. the registry: a unit that exists stays as it is, unless replace is set
//  2. the local unit file
//  3. for an instance: its template in the registry
//  4. for an instance: the local file of its template
type uploader struct {
	*app
	replace bool
	// replaceable are the desired states in which a unit may be replaced.
	replaceable []registry.State
	rollouts    []string // launched units whose new file is rolled out
}

// upload uploads the units named by args. It returns the names of new and replaced units,
// except units that are replaced by a rollout.
func (u *uploader) upload(ctx context.Context, args []string) ([]string, error) {
	var uploaded []string
	for _, arg := range args {
		ua := parseUnitArg(arg)
		if err := unit.CheckName(ua.name); err != nil {
			return uploaded, err
		}
		u.files[ua.name] = ua.path
		existing, err := u.api.Unit(ctx, ua.name)
		var changed bool
		switch {
		case errors.Is(err, registry.ErrUnitNotFound):
			changed, err = true, u.create(ctx, ua)
		case err != nil:
			err = fmt.Errorf("error retrieving Unit(%s) from Registry: %w", ua.name, err)
		default:
			changed, err = u.replaceIfDifferent(ctx, ua, existing)
		}
		if err != nil {
			return uploaded, err
		}
		if changed {
			uploaded = append(uploaded, ua.name)
		}
	}
	return uploaded, nil
}

// create uploads a unit that is not in the registry.
func (u *uploader) create(ctx context.Context, ua unitArg) error {
	f, err := readUnitFile(ua.path)
	if errors.Is(err, os.ErrNotExist) {
		f, err = u.readTemplate(ctx, ua)
	} else if err != nil {
		err = fmt.Errorf("failed getting Unit(%s) from file: %w", ua.name, err)
	}
	if err != nil {
		return err
	}
	return u.put(ctx, ua.name, f, registry.Inactive)
}

// readTemplate returns the unit file of an instance's template.
func (u *uploader) readTemplate(ctx context.Context, ua unitArg) (*unit.File, error) {
	template := unit.Name(ua.name).Template()
	if template == "" {
		return nil, fmt.Errorf("unable to find Unit(%s) in Registry or on filesystem", ua.name)
	}
	existing, err := u.api.Unit(ctx, template)
	if err == nil {
		return existing.File()
	}
	if !errors.Is(err, registry.ErrUnitNotFound) {
		return nil, fmt.Errorf("error retrieving Unit(%s) from Registry: %w", template, err)
	}
	f, err := readUnitFile(filepath.Join(filepath.Dir(ua.path), template))
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("unable to find template Unit(%s) in Registry or on filesystem", template)
	}
	if err != nil {
		return nil, fmt.Errorf("failed getting Unit(%s) from template: %w", ua.name, err)
	}
	return f, nil
}

// put uploads a unit. It prints warnings about its options.
func (u *uploader) put(ctx context.Context, name string, f *unit.File, desired registry.State) error {
	_, warnings, err := unitfile.Read(name, f, unitfile.Estimate)
	if invalid, ok := errors.AsType[*unit.OptionError](err); ok && invalid.Line > 0 {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err != nil {
		return err
	}
	for _, w := range warnings {
		u.logf("WARN", "Unit %s: %s", name, w.Text)
	}
	if err := u.api.PutUnit(ctx, withFile(name, f, desired)); err != nil {
		return fmt.Errorf("failed creating unit %s: %w", name, err)
	}
	u.debugf("uploaded unit %s", name)
	return nil
}

// replaceIfDifferent compares a unit in the registry with its local file. If they differ, it
// replaces the unit or prints a warning.
func (u *uploader) replaceIfDifferent(ctx context.Context, ua unitArg, existing api.Unit) (replaced bool, err error) {
	stored, err := existing.File()
	if err != nil {
		return false, err
	}
	local, source, err := readLocalFile(ua)
	if err != nil || local == nil {
		return false, err
	}
	unfinished := false // then the stored file is the old one
	if u.replace && existing.DesiredState == registry.Launched {
		r, err := u.api.Rollout(ctx, ua.name)
		unfinished = err == nil && r.Unfinished()
	}
	switch {
	case local.Hash() == stored.Hash() && !unfinished:
		if u.replace {
			u.say("Found same Unit(%s) in Registry, nothing to do", ua.name)
		}
		return false, nil
	case !u.replace:
		u.note("WARNING: Unit %s in registry differs from local %s. Add --replace to override.", ua.name, source)
		return false, nil
	case !slices.Contains(u.replaceable, existing.DesiredState):
		u.note("Warning: can not replace Unit(%s) in state '%s', use the appropriate command", ua.name, existing.DesiredState)
		return false, nil
	}
	if existing.DesiredState == registry.Launched {
		u.rollouts = append(u.rollouts, ua.name)
		return false, u.put(ctx, ua.name, local, registry.Launched)
	}
	return true, u.put(ctx, ua.name, local, registry.Inactive)
}

// readLocalFile reads the local file of a unit. If the file does not exist, it reads the
// local file of the unit's template. If neither exists, it returns nil. source describes
// the file in messages.
func readLocalFile(ua unitArg) (f *unit.File, source string, err error) {
	f, err = readUnitFile(ua.path)
	if !errors.Is(err, os.ErrNotExist) {
		return f, "unit file " + ua.path, err
	}
	template := unit.Name(ua.name).Template()
	if template == "" {
		return nil, "", nil
	}
	f, err = readUnitFile(filepath.Join(filepath.Dir(ua.path), template))
	if errors.Is(err, os.ErrNotExist) {
		return nil, "", nil
	}
	return f, "template unit file " + template, err
}

// readUnitFile reads a unit file. The result for a Quadlet file contains the files that it refers to.
func readUnitFile(path string) (*unit.File, error) {
	if unit.Name(path).IsQuadlet() {
		dir, err := quadletDir(filepath.Dir(path))
		if err != nil {
			return nil, err
		}
		return quadlet.Bundle(dir, filepath.Base(path))
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	f, err := unit.Parse(text)
	if invalid, ok := errors.AsType[*unit.ParseError](err); ok && invalid.Line > 0 {
		// Begin with the reason, as fleet 1.0 does: scripts match this text.
		return nil, fmt.Errorf("%s (%s, line %d)", invalid.Reason, path, invalid.Line)
	}
	return f, err
}
