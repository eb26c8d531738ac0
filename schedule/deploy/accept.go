package deploy

import (
	"context"
	"errors"
	"fmt"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// AcceptOptions change AcceptVolume. The zero value is valid.
type AcceptOptions struct {
	// StartEmpty also accepts a volume without files.
	StartEmpty bool
}

// AcceptVolume declares the files on the machine with the ID to to be the data of a record, see
// [api.Client.AcceptVolume]. It fails with [ErrEmptyStart] if the units would then start on an empty volume, as
// when its disk is not mounted. On another machine, they wait for a volume that is missing, so an import can follow.
func AcceptVolume(ctx context.Context, c *api.Client, v registry.Volume, to string, o AcceptOptions) error {
	if !o.StartEmpty {
		if err := checkHasFiles(ctx, c, v, to); err != nil {
			return err
		}
	}
	return c.AcceptVolume(ctx, v.Name, v.Machine, to)
}

func checkHasFiles(ctx context.Context, c *api.Client, v registry.Volume, machine string) error {
	groups, err := c.VolumeGroups(ctx)
	if err != nil {
		return fmt.Errorf("list volumes: %w", err)
	}
	files, hasPlace := v.Place()
	isPooled := machine == v.Machine && groups.Of(v.Name, machine).ID != ""
	if !hasPlace || isPooled { // the server says why it refuses them
		return nil
	}
	answers := map[string]unit.VolumePresence{}
	err = askMachine(ctx, c, machine, []string{placeOf(files)}, answers)
	answer := answers[placeOf(files)]
	switch name := c.MachineName(ctx, machine); {
	case errors.Is(err, errors.ErrUnsupported):
	case err != nil:
		return fmt.Errorf("%s does not tell whether it has files in %s (%s): try again later; %w", name, v.Name, reasonOf(err), ErrEmptyStart)
	case answer.IsEmpty, !answer.Exists && machine == v.Machine:
		return fmt.Errorf("%s has no files in %s: mount its disk, or put the data back; %w", name, v.Name, ErrEmptyStart)
	}
	return nil
}
