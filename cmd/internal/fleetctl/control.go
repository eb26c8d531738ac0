package fleetctl

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit"
)

// This file has what the commands of units.go do for an application, a service or a pattern.

// controlFunc is deploy.StartAll or one of its siblings.
type controlFunc func(context.Context, *api.Client, []deploy.Selection, deploy.ControlOptions) error

// control runs a function with the flags of a command, and prints its steps and errors.
func (f waitFlags) control(ctx context.Context, a *app, failure string, do controlFunc, all []deploy.Selection, empty emptyFlag) error {
	w := &waiter{app: a, attempts: f.BlockAttempts}
	limited, cancel := w.limit(ctx, errTimeout)
	defer cancel()
	return a.failEach(ctx, failure, do(limited, a.api, all, deploy.ControlOptions{
		NoWait:     f.NoBlock,
		StartEmpty: empty.StartEmpty,
		Wait:       deploy.WaitOptions{Timeout: w.timeout(), Grace: startGrace, Report: a.reporter(ctx)},
		Report:     func(step string) { a.say("%s", step) },
	}))
}

// prepare connects for start, restart or load. If an argument is no unit and no file, it uploads the files, and returns
// the meanings of all arguments. The command must end if ok is false.
func (f *uploadFlags) prepare(ctx context.Context, a *app, names nameFlags, attempts int) (all []deploy.Selection, ok bool, err error) {
	if ok, err := f.connect(ctx, a, names); !ok {
		return nil, false, err
	}
	r := names.resolver(a)
	files := uploadFlags{emptyFlag: f.emptyFlag}
	for _, arg := range f.Units {
		s, isFile, err := resolveUnlessFile(ctx, a, r, names, arg)
		switch {
		case err != nil:
			return nil, false, a.fail("Error creating units: %v", err)
		case isFile:
			files.Units = append(files.Units, arg)
		default:
			all = append(all, s)
		}
	}
	if len(f.Units) == 0 {
		if all, err = names.whole(ctx, a); err != nil {
			return nil, false, err
		}
	}
	if all == nil {
		return nil, true, nil
	}
	if f.Replace {
		return nil, false, a.fail("--replace needs unit files, and %s is none. To change an application, use fleetctl apply.", all[0].Name)
	}
	if files.Units == nil {
		return all, true, nil
	}
	if _, err := files.upload(ctx, a, attempts); err != nil {
		return nil, false, err
	}
	uploaded, err := names.resolve(ctx, a, files.Units)
	return append(all, uploaded...), err == nil, err
}

// resolveUnlessFile reports isFile for each argument that fleet 1.0 would upload, find in the registry, or miss.
func resolveUnlessFile(ctx context.Context, a *app, r *deploy.Resolver, names nameFlags, arg string) (s deploy.Selection, isFile bool, err error) {
	if names.Application != "" {
		s, err = r.ResolveForChange(ctx, arg)
		return s, false, err
	}
	if name := unitName(arg); strings.HasSuffix(arg, name) && unit.CheckName(name) == nil { // it has a type
		return s, true, nil
	}
	if isFile, err := deploy.HasFile(ctx, a.api, arg); isFile || err != nil {
		return s, isFile, err
	}
	s, err = r.ResolveForChange(ctx, arg)
	if missing, isMissing := errors.AsType[*deploy.NotFoundError](err); isMissing && missing.Unit != "" {
		return s, true, nil
	}
	return s, s.Kind == deploy.KindUnit, err
}

// splitForDestroy skips a short name that is only like those of units without an application. A script for fleet 1.0
// may repeat "destroy backup" when only backup.timer is left.
func splitForDestroy(found []deploy.Selection) (kept []deploy.Selection, skipped []*deploy.NotFoundError) {
	isNew := func(u api.Unit) bool { return u.Application != "" || unit.Name(u.Name).IsQuadlet() }
	for _, s := range found {
		if s.Kind == deploy.KindService && !slices.ContainsFunc(s.Units, isNew) {
			skipped = append(skipped, &deploy.NotFoundError{Name: s.Name, Unit: unitName(s.Name), Suggestion: s.Units[0].Name})
		} else {
			kept = append(kept, s)
		}
	}
	return kept, skipped
}

// confirm lists the units and asks, unless the user has named each of them.
func (c *destroyCmd) confirm(ctx context.Context, a *app, all []deploy.Selection) error {
	if areUnits(all) || c.Yes {
		return nil
	}
	a.note("This destroys these units, and keeps their data:\n  %s", strings.Join(namesOf(unitsOf(all)), "\n  "))
	if err := a.ask(ctx, c.Yes); err != nil {
		return a.fail("%v, or give the whole names of the units", err)
	}
	return nil
}

// destroyApplications is "application destroy" for each application. It returns the other selections.
func destroyApplications(ctx context.Context, a *app, all []deploy.Selection) (others []deploy.Selection, _ error) {
	var done []string
	for _, s := range all {
		switch {
		case s.Kind != deploy.KindApplication:
			others = append(others, s)
		case !slices.Contains(done, s.Name):
			done = append(done, s.Name)
			whole := applicationDestroyCmd{Name: s.Name, Yes: true}
			if err := whole.Run(ctx, a); err != nil {
				return nil, err
			}
		}
	}
	return others, nil
}
