package deploy

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

// MoveVolume is like [api.Client.MoveVolume], which confirms only the units that worked before. It also waits
// for the other launched units of the move, and returns the errors of [Wait]. The result has the old records of
// all volumes that have moved, so it names the unused copies. It is valid beside such an error, too.
func MoveVolume(ctx context.Context, c *api.Client, name, from, to string, report func(step string)) (left []registry.Volume, err error) {
	before, err := c.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	if err := c.MoveVolume(ctx, name, from, to, report); err != nil {
		return nil, err
	}
	moves, err := c.Moves(ctx)
	if err != nil {
		return nil, err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	var unproven []string
	for _, m := range moves {
		if m.Cause != registry.MoveVolume || m.Volumes[0].Name != name || m.To != to {
			continue
		}
		for _, name := range m.Units {
			if status.Units[name].DesiredState == registry.Launched && !slices.Contains(m.Keeps, name) {
				unproven = append(unproven, name)
			}
		}
		for _, moved := range m.Volumes {
			i := slices.IndexFunc(before, func(v registry.Volume) bool { return v.Name == moved.Name && v.Machine == m.From && !v.Forgotten })
			if i >= 0 {
				left = append(left, before[i])
			}
		}
	}
	return left, Wait(ctx, c, unproven, WaitOptions{})
}
