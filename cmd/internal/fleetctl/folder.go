package fleetctl

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
)

// folderFlags say how a directory becomes a plan.
type folderFlags struct {
	Prune    bool   `help:"Destroy the units that the directory lacks, except those of other applications."`
	Pull     bool   `help:"Roll out the latest images, and build with the latest bases."`
	Name     string `help:"Name of the application and of the Compose project. Default: the name of the directory."`
	TakeOver bool   `help:"Replace units of other applications, and use their data."`
	Owner    string `placeholder:"USER[:HOME]" help:"Run Quadlet files as the rootless Podman of this user would."`
	Compose  *bool  `negatable:"" help:"Include the Compose file. Default: only if the directory has no unit files."`
	Dir      string `arg:"" type:"existingdir" help:"Directory with unit files or a Compose file."`
}

// read reads the directory, and prints its warnings and errors.
func (c *folderFlags) read(ctx context.Context, a *app) (deploy.Folder, error) {
	dir, err := appdir.Read(ctx, c.Dir, appdir.Options{Name: c.Name, Compose: c.Compose})
	a.project = dir.Project
	a.warn(dir.Warnings...)
	if errors.Is(err, deploy.ErrNoUnits) {
		return dir.Folder, a.fail("Error reading units: %s contains no unit files, and no compose.yaml", c.Dir)
	}
	return dir.Folder, a.failEach(ctx, "Error reading units", err)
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
	return plan, a.failEach(ctx, failure, err)
}

// explain returns a warning or an error with its place in the Compose file, if it has one.
func (a *app) explain(text string) string {
	if a.project == nil {
		return text
	}
	return a.project.Explain(text)
}
