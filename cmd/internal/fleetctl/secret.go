package fleetctl

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type secretCmd struct {
	Set    secretSetCmd    `cmd:"" help:"Store the standard input as a secret."`
	List   secretListCmd   `cmd:"" help:"List the secrets and the units that need them."`
	Remove secretRemoveCmd `cmd:"" help:"Remove a secret that no unit needs."`
}

type secretSetCmd struct {
	Name string `arg:"" help:"Name for Secrets= in the [X-Fleet] section."`
}

func (c *secretSetCmd) Run(ctx context.Context, a *app) error {
	if err := unit.CheckSecretName(c.Name); err != nil {
		return err
	}
	if term.IsTerminal(int(a.in.Fd())) {
		return fmt.Errorf("the terminal would show the value, use: fleetctl secret set %s < FILE", c.Name)
	}
	value, err := io.ReadAll(io.LimitReader(a.in, record.MaxSecretBytes+1))
	if err != nil {
		return err
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	if err := a.api.SetSecret(ctx, c.Name, value); err != nil {
		return err
	}
	a.say("Secret %s stored", c.Name)
	all, _ := a.api.Secrets(ctx) // only for the hint
	for _, s := range all {
		if s.Name != c.Name {
			continue
		}
		if services := a.runningServices(ctx, s.Units); len(services) > 0 {
			a.say("Running units keep the old value until: fleetctl restart %s", strings.Join(services, " "))
		}
	}
	return nil
}

type secretListCmd struct {
	tableFlags
}

func (c *secretListCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	all, err := a.api.Secrets(ctx)
	if err != nil {
		return err
	}
	columns := map[string]column[record.SecretUse]{
		"secret": func(_ context.Context, s record.SecretUse) string { return s.Name },
		"units":  func(_ context.Context, s record.SecretUse) string { return strings.Join(s.Units, ",") },
	}
	printTable(ctx, a.out, c.tableFlags, []string{"secret", "units"}, columns, all)
	return nil
}

type secretRemoveCmd struct {
	Yes  bool   `short:"y" help:"Do not ask. A script needs this."`
	Name string `arg:"" help:"Name of the secret."`
}

func (c *secretRemoveCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	a.note("This DELETES the secret %s, for good.", c.Name)
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	return a.api.RemoveSecret(ctx, c.Name)
}

// runningServices leaves out the jobs and the stopped units. They get a secret at their next start, and a restart would run them.
func (a *app) runningServices(ctx context.Context, names []string) (services []string) {
	all, _ := a.api.Units(ctx) // only for a hint
	for _, u := range all {
		stored, _ := u.Stored()
		if slices.Contains(names, u.Name) && u.DesiredState == record.Launched && !stored.Profile.Job {
			services = append(services, u.Name)
		}
	}
	return services
}
