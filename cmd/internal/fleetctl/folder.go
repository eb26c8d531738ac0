package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit/compose"
)

// folderFlags say how a directory becomes a plan.
type folderFlags struct {
	Prune    bool   `help:"Destroy the units that the directory lacks, except those of other applications."`
	Pull     bool   `help:"Roll out the latest images of the registries."`
	Name     string `help:"Name of the application and of the Compose project. Default: the name of the directory."`
	TakeOver bool   `help:"Replace units of other applications, and use their data."`
	Owner    string `placeholder:"USER[:HOME]" help:"Run Quadlet files as the rootless Podman of this user would."`
	Compose  *bool  `negatable:"" help:"Include the Compose file. Default: only if the directory has no unit files."`
	Dir      string `arg:"" type:"existingdir" help:"Directory with unit files or a Compose file."`

	skipsCompose bool
}

// read reads the directory, and prints its warnings and errors. A directory that can be read without its Compose
// file keeps that meaning.
func (c *folderFlags) read(ctx context.Context, a *app) (folder deploy.Folder, err error) {
	file := compose.Find(c.Dir)
	if c.Compose == nil || !*c.Compose {
		folder, err = deploy.ReadDir(c.Dir)
	}
	switch isChosen := c.Compose != nil; {
	case isChosen && *c.Compose, !isChosen && file != "" && err != nil:
		plain := err
		if a.project, err = compose.Load(ctx, c.Dir, compose.Options{Name: c.Name}); err != nil {
			if !errors.Is(plain, deploy.ErrNoUnits) {
				err = errors.Join(plain, err)
			}
			return folder, a.failEach(ctx, "Error reading units", err)
		}
		for _, text := range a.project.Warnings {
			a.warn(deploy.Warning{Text: text})
		}
		folder, err = deploy.Read(a.project.FS())
		folder.Name = a.project.Name
	case !isChosen && file != "":
		c.skipsCompose = true
		a.warn(deploy.Warning{File: file, Text: "skipped, because the folder has unit files: add --compose to run both, or --no-compose"})
	}
	if a.warn(folder.Warnings...); errors.Is(err, deploy.ErrNoUnits) {
		return folder, a.fail("Error reading units: %s contains no unit files, and no compose.yaml", c.Dir)
	}
	return folder, a.failEach(ctx, "Error reading units", err)
}

// plan compares the directory with the cluster, and prints the errors after the text failure.
func (c *folderFlags) plan(ctx context.Context, a *app, failure string) (*deploy.Plan, error) {
	folder, err := c.read(ctx, a)
	if err != nil {
		return nil, err
	}
	if err := a.connect(ctx); err != nil {
		return nil, err
	}
	if c.Pull {
		a.progress("Pulling the latest images")
	}
	plan, err := deploy.NewPlan(ctx, a.api, folder, deploy.PlanOptions{
		Prune: c.Prune, Pull: c.Pull, Application: c.Name, TakeOver: c.TakeOver, Owner: c.Owner,
	})
	if err != nil {
		return nil, a.failEach(ctx, failure, err)
	}
	if c.skipsCompose {
		return plan, c.checkSkipped(ctx, a, folder)
	}
	return plan, nil
}

// checkSkipped fails if the cluster runs the Compose file that the folder has skipped. Its edits would have no
// effect, and --prune would destroy its services.
func (c *folderFlags) checkSkipped(ctx context.Context, a *app, folder deploy.Folder) error {
	all, err := a.api.Units(ctx)
	if err != nil {
		return a.fail("Error retrieving list of units from repository: %v", err)
	}
	project, _ := compose.Load(ctx, c.Dir, compose.Options{Name: c.Name}) // nil if the file is invalid
	isInFolder := func(u api.Unit) bool {
		return slices.ContainsFunc(folder.Units, func(own deploy.Unit) bool { return own.Name == u.Name })
	}
	for _, u := range all {
		isSibling := func(o api.Unit) bool { return o.Application == u.Application && isInFolder(o) }
		isOurs := project != nil && project.Has(u.Name) || u.Application != "" && (u.Application == cmp.Or(c.Name, folder.Name) || slices.ContainsFunc(all, isSibling))
		if stored, _ := u.Stored(); isOurs && !isInFolder(u) && compose.IsService(stored.File) {
			return a.fail("Error applying units: %s is a service of the skipped Compose file: add --compose, or --no-compose", u.Name)
		}
	}
	return nil
}

// explain returns a warning or an error with its place in the Compose file, if it has one.
func (a *app) explain(text string) string {
	if a.project == nil {
		return text
	}
	return a.project.Explain(text)
}
