package fleetctl

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/unit/compose"
)

// folderFlags say how a directory becomes a plan.
type folderFlags struct {
	emptyFlag
	Prune     bool     `help:"Destroy the units of this application that the directory lacks."`
	Only      []string `placeholder:"SERVICE" help:"Change only these services, and their dependencies."`
	Pull      bool     `help:"Roll out the latest images, and build with the latest bases."`
	Name      string   `help:"Name of the application and of the Compose project. Default: the name of the directory."`
	TakeOver  bool     `help:"Take units, sites, secrets and unused data from other applications."`
	Overwrite bool     `help:"Replace files that a container has made or changed."`
	Owner     string   `placeholder:"USER[:HOME]" help:"Run Quadlet files as the rootless Podman of this user would."`
	Compose   *bool    `negatable:"" help:"Include the Compose file. Default: only if the directory has no unit files."`
	File      []string `short:"f" sep:"none" placeholder:"FILE" help:"Compose file; a later one overrides an earlier one."`
	Env       []string `sep:"none" placeholder:"NAME[=VALUE]" help:"Variable for the Compose file that wins over .env and the shell."`
	EnvFile   string   `placeholder:"FILE" help:"File in place of .env. It may lie outside the directory."`
	Dir       string   `arg:"" optional:"" help:"Directory with unit files or a Compose file, or that file. Default: the directory of the first -f, or else the current one if it has a Compose file."`

	services []string // count whatever their profile
}

func (c *folderFlags) invocation() *compose.Invocation {
	return &compose.Invocation{Files: c.File, Shell: os.Environ(), Env: c.Env, EnvFile: c.EnvFile, Services: slices.Concat(c.services, c.Only)}
}

// Validate is called by kong.
func (c *folderFlags) Validate(line *kong.Context) error {
	switch { // as after a variable that a script has not set
	case isGiven(line, "name") && c.Name == "":
		return errors.New("--name is empty")
	case isGiven(line, "only") && len(c.Only) == 0:
		return errors.New("--only is empty")
	}
	if c.Dir == "" && len(c.File) == 0 {
		if !isInProject() {
			return errors.New(`expected "<dir>", or -f FILE`)
		}
		c.Dir = "."
	}
	if c.Dir == "" {
		return nil
	}
	isService := !strings.ContainsAny(c.Dir, `/\.~`) && isInProject() // as in "docker compose up db"
	if _, err := os.Stat(c.Dir); errors.Is(err, fs.ErrNotExist) && isService {
		c.Only = append(c.Only, c.Dir)
		c.Dir = "."
	}
	c.Dir = kong.ExpandPath(c.Dir)
	_, err := os.Stat(c.Dir)
	return err
}

func (c *folderFlags) readQuietly(ctx context.Context) (appdir.Dir, error) {
	return appdir.Read(ctx, c.Dir, appdir.Options{Name: c.Name, Compose: c.Compose, Invocation: c.invocation()})
}

// read reads the directory, and prints its warnings and errors.
func (c *folderFlags) read(ctx context.Context, a *app) (deploy.Folder, error) {
	dir, err := c.readQuietly(ctx)
	a.project = dir.Project
	a.warn(dir.Warnings...)
	if dir.Project != nil && len(dir.Project.FromShell) > 0 {
		a.note("Variables from the shell: %s", strings.Join(dir.Project.FromShell, ", "))
	}
	if dir.Project == nil && err == nil && len(c.Env) > 0 {
		a.warn(deploy.Warning{Text: "--env has no effect without a Compose file"})
	}
	if dir.Project == nil && err == nil && c.EnvFile != "" {
		a.warn(deploy.Warning{Text: "--env-file has no effect without a Compose file"})
	}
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
	folder.Only = c.Only
	plan, err := deploy.NewPlan(ctx, a.api, folder, deploy.PlanOptions{
		Prune: c.Prune, Pull: c.Pull, Application: c.Name, TakeOver: c.TakeOver, Owner: c.Owner, StartEmpty: c.StartEmpty,
		Overwrite: c.Overwrite,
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
