//go:build linux

package parts

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/access/session"
	"github.com/strakeproject/strake/unit"
)

// executor is the api.Executor of a machine. It passes the commands for other machines on to their API.
type executor struct{ *Set }

func (f executor) Exec(ctx context.Context, machine, name string, e api.Exec) (status int, err error) {
	if machine == f.cfg.Machine.ID {
		runner, ok := f.cfg.Runner.(unit.Enterer)
		if !ok {
			return 0, errors.New("the machine of the unit cannot run commands in it")
		}
		f.commands.add(name, 1)
		defer f.endCommand(ctx, name)
		return session.Run(ctx, runner, machine, name, e)
	}
	client, err := f.client(ctx, machine)
	if err != nil {
		return 0, err
	}
	return client.Exec(ctx, machine, name, e)
}
