package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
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
	template := unit.Name(ua.name).Template()
	if _, err := os.Stat(ua.path); errors.Is(err, os.ErrNotExist) && template != "" {
		switch existing, err := u.api.Unit(ctx, template); {
		case err == nil:
			return u.instantiate(ctx, ua, existing)
		case !errors.Is(err, registry.ErrUnitNotFound):
			return fmt.Errorf("error retrieving Unit(%s) from Registry: %w", template, err)
		}
	}
	f, err := u.read(ctx, ua)
	switch _, isOption := errors.AsType[*unit.OptionError](err); {
	case errors.Is(err, os.ErrNotExist) && template == "":
		return fmt.Errorf("unable to find Unit(%s) in Registry or on filesystem", ua.name)
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("failed getting Unit(%s) from template: unable to find template Unit(%s) in Registry or on filesystem", ua.name, template)
	case isOption:
		return err
	case err != nil:
		return fmt.Errorf("failed getting Unit(%s) from file: %w", ua.name, err)
	}
	return u.put(ctx, ua.name, f, registry.Inactive)
}

// instantiate uploads an instance of a template in the registry.
func (u *uploader) instantiate(ctx context.Context, ua unitArg, template api.Unit) (err error) {
	var f localFile
	if f.File, err = template.File(); err != nil {
		return err
	}
	if _, _, err := unitfile.Read(ua.name, f.File, unitfile.Estimate); err != nil {
		return err
	}
	if _, err := os.Stat(ua.path + ".d"); err == nil {
		f.warnings = []deploy.Warning{{File: ua.name + ".d", Text: "drop-ins are skipped for a template of the registry: run the command again with --replace"}}
	}
	return u.put(ctx, ua.name, f, registry.Inactive)
}

// put uploads a unit. It prints warnings about its options.
func (u *uploader) put(ctx context.Context, name string, f localFile, desired registry.State) error {
	for _, w := range f.warnings {
		u.logf("WARN", "Unit %s: %s\n  in %s", name, w.Text, strings.TrimSuffix(fmt.Sprintf("%s, line %d", w.File, w.Line), ", line 0"))
	}
	if err := u.api.PutUnit(ctx, api.NewUnit(name, f.File, desired)); err != nil {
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
	local, err := u.read(ctx, ua)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	source := "unit file " + ua.path
	if local.isTemplate {
		source = "template unit file " + unit.Name(ua.name).Template()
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

// read reads the local file of a unit or of its template, with the files that belong to it.
func (u *uploader) read(ctx context.Context, ua unitArg) (f localFile, err error) {
	dir, err := quadletDir(filepath.Dir(ua.path))
	if err != nil {
		return f, err
	}
	local, warnings, err := deploy.ReadUnit(ctx, u.api, dir, ua.name)
	if invalid, ok := errors.AsType[*unit.ParseError](err); ok && !unit.Name(ua.name).IsQuadlet() && strings.HasPrefix(err.Error(), ua.name+": line") {
		// Begin with the reason, as fleet 1.0 does: scripts match this text.
		return f, fmt.Errorf("%s (%s, line %d)", invalid.Reason, ua.path, invalid.Line)
	}
	if invalid, ok := errors.AsType[*unit.OptionError](err); ok && invalid.Line == 0 {
		return f, invalid // the text of fleet 1.0
	}
	if err != nil {
		return f, err
	}
	return localFile{local.File, warnings, local.Sources[0].Name != ua.name}, nil
}

// localFile is a file to upload.
type localFile struct {
	*unit.File
	warnings   []deploy.Warning
	isTemplate bool // the unit has no file of its own
}
