package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit/compose"
)

// This file passes the arguments of commands to deploy.Resolver, and prints its errors.

// nameFlags are the flags of commands that take names.
type nameFlags struct {
	Application string `short:"p" placeholder:"NAME" help:"Application that has the names. Without names: the whole application."`
}

func (f nameFlags) resolver(a *app) *deploy.Resolver {
	return deploy.NewResolver(a.api, deploy.ResolverOptions{Application: f.Application, Project: projectHere})
}

func isInProject() bool {
	return compose.Find(".") != "" || os.Getenv(composefile.FileVariable) != ""
}

// projectHere returns the Compose project of the current directory, or "".
func projectHere(ctx context.Context) (string, error) {
	if !isInProject() {
		return "", nil
	}
	project, err := compose.Load(ctx, ".", compose.Options{Invocation: &compose.Invocation{Shell: os.Environ()}})
	if err != nil {
		return "", fmt.Errorf("read the project of this directory: %w", err)
	}
	return project.Name, nil
}

// connect connects if the command has a name. The command must end if ok is false.
func (f nameFlags) connect(ctx context.Context, a *app, names []string) (ok bool, err error) {
	if len(names) == 0 && f.Application == "" {
		a.note("No units given")
		return false, nil
	}
	err = a.connect(ctx)
	return err == nil, err
}

// whole returns the application of the flag. If it fails, it also prints the error.
func (f nameFlags) whole(ctx context.Context, a *app) ([]deploy.Selection, error) {
	s, err := f.resolver(a).Application(ctx, f.Application)
	if err != nil {
		return nil, a.failName(err)
	}
	return []deploy.Selection{s}, nil
}

// resolve is for a command that only reads. It prints the error of each name, and also returns the other names.
func (f nameFlags) resolve(ctx context.Context, a *app, names []string) (found []deploy.Selection, failure error) {
	if len(names) == 0 {
		return f.whole(ctx, a)
	}
	r := f.resolver(a)
	for _, name := range names {
		if s, err := a.resolveName(ctx, r, name); err != nil {
			failure = err
		} else {
			found = append(found, s)
		}
	}
	return found, failure
}

// resolveName prints the error, or the other meanings of the name.
func (a *app) resolveName(ctx context.Context, r *deploy.Resolver, name string) (deploy.Selection, error) {
	s, err := r.Resolve(ctx, name)
	if err != nil {
		return s, a.failName(err)
	}
	a.noteOthers(name, s.Others)
	return s, nil
}

func (a *app) noteOthers(name string, others []deploy.Selection) {
	for _, other := range others {
		a.note("For the %s %s, write %s in place of %s.", other.Kind, other.Name, other.Argument, name)
	}
}

// failName prints an error of a Resolver. A missing unit has the text of fleet 1.0.
func (a *app) failName(err error) error {
	missing, ok := errors.AsType[*deploy.NotFoundError](err)
	if !ok || missing.Unit == "" {
		return a.fail("Error: %v", err)
	}
	return a.fail("Unit %s does not exist.%s", missing.Unit, hint(missing))
}

// hint returns a further sentence with its leading space, or "".
func hint(missing *deploy.NotFoundError) string {
	if missing.Suggestion == "" {
		return ""
	}
	return " Did you mean " + missing.Suggestion + "?"
}

// suggest prints what a skipped name may have meant.
func (a *app) suggest(missing *deploy.NotFoundError) {
	if missing.Suggestion != "" {
		a.note("Unit %s does not exist.%s", missing.Unit, hint(missing))
	}
}

// resolveForChange is for stop, unload and destroy. As in fleet 1.0, it skips the names of missing units. If it fails,
// it also prints the error.
func (f nameFlags) resolveForChange(ctx context.Context, a *app, names []string) (found []deploy.Selection, skipped []*deploy.NotFoundError, _ error) {
	if ok, err := f.connect(ctx, a, names); !ok {
		return nil, nil, err
	}
	if len(names) == 0 {
		found, err := f.whole(ctx, a)
		return found, nil, err
	}
	r := f.resolver(a)
	for _, name := range names {
		s, err := r.ResolveForChange(ctx, name)
		switch missing, isMissing := errors.AsType[*deploy.NotFoundError](err); {
		case isMissing && missing.MaySkip:
			skipped = append(skipped, missing)
		case err != nil:
			return nil, nil, a.fail("Nothing has changed: %v", err)
		default:
			found = append(found, s)
		}
	}
	return found, skipped, nil
}

// resolveForStop is like resolveForChange, but fails if a skipped name is a part of a unit that would keep running.
func (f nameFlags) resolveForStop(ctx context.Context, a *app, names []string) ([]deploy.Selection, error) {
	found, skipped, err := f.resolveForChange(ctx, a, names)
	for _, missing := range skipped {
		if missing.IsPart && !slices.Contains(namesOf(unitsOf(found)), missing.Suggestion) {
			return nil, a.fail("Nothing has changed: %v", missing)
		}
	}
	a.noteSkipped(found, skipped)
	return found, err
}

func (a *app) noteSkipped(found []deploy.Selection, skipped []*deploy.NotFoundError) {
	for _, missing := range skipped {
		a.suggest(missing)
	}
	if len(found) == 0 && len(skipped) > 0 {
		a.note("Units not found in registry")
	}
}

// areUnits reports whether fleet 1.0 would know each name. Such a command keeps its texts and its order.
func areUnits(all []deploy.Selection) bool {
	return !slices.ContainsFunc(all, func(s deploy.Selection) bool { return s.Kind != deploy.KindUnit })
}

// unitsOf returns each selected unit once.
func unitsOf(all []deploy.Selection) []api.Unit {
	return gather(all, func(s deploy.Selection) []api.Unit { return s.Units })
}

// mainUnitsOf returns each unit to show once.
func mainUnitsOf(all []deploy.Selection) []api.Unit { return gather(all, deploy.Selection.Main) }

func gather(all []deploy.Selection, of func(deploy.Selection) []api.Unit) (units []api.Unit) {
	seen := map[string]bool{}
	for _, s := range all {
		for _, u := range of(s) {
			if !seen[u.Name] {
				seen[u.Name] = true
				units = append(units, u)
			}
		}
	}
	return units
}

func namesOf(units []api.Unit) []string {
	names := make([]string, 0, len(units))
	for _, u := range units {
		names = append(names, u.Name)
	}
	return names
}

// resolveOrHere is like resolve. Without a name, it takes the application of the current directory: its Compose project,
// or else an application with the name of the directory. The result is empty if the directory is neither.
func (f nameFlags) resolveOrHere(ctx context.Context, a *app, names []string) ([]deploy.Selection, error) {
	if len(names) > 0 || f.Application != "" {
		return f.resolve(ctx, a, names)
	}
	project, err := projectHere(ctx)
	if err != nil {
		return nil, a.fail("Error: %v\nName the application instead. See: fleetctl application list", err)
	}
	dir, _ := os.Getwd() // a deleted directory is no application
	s, err := f.resolver(a).Application(ctx, cmp.Or(project, filepath.Base(dir)))
	switch isMissing := errors.Is(err, deploy.ErrNoApplication); {
	case isMissing && project == "":
		return nil, nil
	case isMissing:
		return nil, a.fail("The project %s of this directory is not deployed. Name an application. See: fleetctl application list", project)
	case err != nil:
		return nil, a.failName(err)
	}
	return []deploy.Selection{s}, nil
}
