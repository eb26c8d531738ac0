package quadlet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
)

// Enter implements [unit.Enterer]. A unit with several containers needs Command.Container.
func (r *Runner) Enter(ctx context.Context, name string, c unit.Command) ([]string, error) {
	q := r.quadlet(name)
	if c.AsMain && (q == nil || !composefile.MayBeOneOff(name)) {
		return nil, fmt.Errorf("%s is not a container for one command", name)
	}
	if services, ok := r.runner.(unit.Enterer); q == nil && ok {
		return services.Enter(ctx, name, c)
	} else if q == nil {
		return nil, &unit.RunError{Op: "enter", Unit: name, Err: errors.ErrUnsupported}
	}
	all, err := listContainers(ctx)
	if err != nil {
		return nil, err
	}
	var running []string
	for _, found := range all {
		isHelper := found.IsInfra || unit.Name(name).Suffix() == ".kube" && strings.HasSuffix(found.Names[0], "-service")
		if q.owns(found.service()) && found.State == "running" && !isHelper {
			running = append(running, found.Names[0])
		}
	}
	slices.Sort(running)
	switch {
	case running == nil:
		return nil, fmt.Errorf("no container of %s is running", name)
	case c.Container == "" && len(running) == 1:
		c.Container = running[0]
	case slices.Contains(running, c.Container):
	case slices.Contains(running, "systemd-"+c.Container): // the name that Podman gives to the container of a file
		c.Container = "systemd-" + c.Container
	default:
		return nil, fmt.Errorf("choose one of the running containers of %s: %s", name, strings.Join(running, ", "))
	}
	if c.AsMain {
		chosen := all[slices.IndexFunc(all, func(found container) bool { return found.Names[0] == c.Container })]
		if c.Args, err = mainCommand(ctx, chosen, c.Args); err != nil {
			return nil, err
		}
	}
	argv := []string{"podman", "exec", "--interactive", "--detach-keys=", fmt.Sprint("--tty=", c.Terminal)}
	launcher, flags, err := r.hideInCommand(c.Env)
	if err != nil {
		return nil, err
	}
	return slices.Concat(launcher, argv, flags, []string{"--", c.Container}, c.Args), nil
}
