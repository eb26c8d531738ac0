package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

type applyCmd struct {
	DryRun  bool          `short:"n" help:"Print the changes, but do not make them."`
	Prune   bool          `help:"Destroy all units of the cluster that the directory does not contain."`
	Timeout time.Duration `default:"1m" help:"Time for a new unit to become active."`
	Dir     string        `arg:"" type:"existingdir" help:"Directory with unit files."`
}

// change is one step of apply.
type change struct {
	verb string // submit, start, replace or destroy
	name string
	file *unit.File // nil for destroy
}

// Run makes the cluster run the units of a directory: it submits and starts new units, rolls
// out changed files, and then destroys the other units, if --prune is set. It stops at the
// first error. Running the command again applies the remaining changes.
func (c *applyCmd) Run(ctx context.Context, a *app) error {
	files, err := readUnitFiles(c.Dir)
	if err != nil {
		return a.fail("Error reading units: %v", err)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	units, err := a.api.Units(ctx)
	if err != nil {
		return a.fail("Error retrieving list of units from repository: %v", err)
	}
	rollouts, err := a.api.Rollouts(ctx)
	if err != nil {
		return a.fail("Error retrieving list of rollouts: %v", err)
	}
	changes := c.plan(files, units, rollouts)
	if len(changes) == 0 {
		a.say("Nothing to change")
	}
	var replaced []string
	for i, ch := range changes {
		a.say("%s %s", ch.verb, ch.name)
		if c.DryRun {
			continue
		}
		if err := c.make(ctx, a, ch); err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return a.fail("Error applying unit %s: %v", ch.name, err)
		}
		if ch.verb != "replace" {
			continue
		}
		replaced = append(replaced, ch.name)
		if i+1 == len(changes) || changes[i+1].verb != "replace" {
			w := &waiter{app: a}
			if err := w.rolledOut(ctx, replaced); err != nil {
				return a.fail("Error applying units: %v", err)
			}
		}
	}
	return nil
}

// readUnitFiles reads all unit files of a directory. A link is a unit with its own name, so
// web@1.service can be a link to web@.service.
func readUnitFiles(dir string) (map[string]*unit.File, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names, err := quadlet.Units(os.DirFS(dir))
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		isUnit := unit.CheckName(e.Name()) == nil && !unit.Name(e.Name()).IsQuadlet()
		if !e.IsDir() && !strings.HasPrefix(e.Name(), ".") && (isUnit || filepath.Ext(e.Name()) == quadletsSuffix) {
			names = append(names, e.Name())
		}
	}
	for i, name := range names {
		names[i] = filepath.Join(dir, name)
	}
	paths, err := expandQuadlets(names)
	if err != nil {
		return nil, err
	}
	files := map[string]*unit.File{}
	for _, path := range paths {
		name := filepath.Base(path)
		f, err := readUnitFile(path)
		if err == nil {
			_, _, err = unitfile.Read(name, f, unitfile.Estimate)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		files[name] = f
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%s contains no unit files", dir)
	}
	return files, nil
}

// plan returns the changes that make the cluster match the files, in the order of execution:
// submit, start, replace, destroy.
func (c *applyCmd) plan(files map[string]*unit.File, units []api.Unit, rollouts []api.Rollout) []change {
	unfinished := map[string]bool{}
	for _, r := range rollouts {
		unfinished[r.Unit] = r.Unfinished()
	}
	var changes []change
	for _, u := range units {
		f := files[u.Name]
		if f == nil {
			if c.Prune {
				changes = append(changes, change{verb: "destroy", name: u.Name})
			}
			continue
		}
		delete(files, u.Name)
		stored, err := u.File()
		isNew := err != nil || stored.Hash() != f.Hash()
		switch {
		case u.DesiredState != registry.Launched && !unit.Name(u.Name).IsTemplate():
			changes = append(changes, change{"start", u.Name, f})
		case isNew && unit.Name(u.Name).IsTemplate():
			changes = append(changes, change{"submit", u.Name, f})
		case isNew || unfinished[u.Name]:
			changes = append(changes, change{"replace", u.Name, f})
		}
	}
	for name, f := range files {
		verb := "start"
		if unit.Name(name).IsTemplate() {
			verb = "submit"
		}
		changes = append(changes, change{verb: verb, name: name, file: f})
	}
	order := []string{"submit", "start", "replace", "destroy"}
	slices.SortFunc(changes, func(x, y change) int {
		if x.verb != y.verb {
			return slices.Index(order, x.verb) - slices.Index(order, y.verb)
		}
		return strings.Compare(x.name, y.name)
	})
	return changes
}

// make sends one change to the server. If the change starts a unit, it waits until the unit is
// active.
func (c *applyCmd) make(ctx context.Context, a *app, ch change) error {
	switch ch.verb {
	case "destroy":
		if err := a.api.DestroyUnit(ctx, ch.name); !errors.Is(err, registry.ErrUnitNotFound) {
			return err
		}
		return nil
	case "submit":
		return a.api.PutUnit(ctx, withFile(ch.name, ch.file, registry.Inactive))
	}
	err := a.api.PutUnit(ctx, withFile(ch.name, ch.file, registry.Launched))
	if err != nil || ch.verb == "replace" {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	w := &waiter{app: a}
	err = w.runningFile(limited, ch.name, ch.file.Hash().String())
	if errors.Is(err, context.DeadlineExceeded) {
		w.explainUnplaced(ctx, ch.name)
		return fmt.Errorf("not active after %v", c.Timeout)
	}
	return err
}

// withFile returns the unit for a request that stores a unit file.
func withFile(name string, f *unit.File, desired registry.State) api.Unit {
	u := api.Unit{Name: name, DesiredState: desired}
	for _, o := range f.Options() {
		u.Options = append(u.Options, api.Option{Section: o.Section, Name: o.Name, Value: o.Value})
	}
	return u
}
