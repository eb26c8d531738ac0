package deploy

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// MoveVolume is like [api.Client.MoveVolume], which confirms only the units that worked before. It also waits
// for the other launched units of the move, and returns the errors of [Wait]. The result has the old records of
// all volumes that have moved, so it names the unused copies. It is valid beside such an error, too.
func MoveVolume(ctx context.Context, c *api.Client, name, from, to string, report func(step string)) (left []record.Volume, err error) {
	before, err := c.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	m, err := c.RunVolumeMove(ctx, name, from, to, report)
	if err != nil {
		return nil, err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, v := range before {
		isMoved := v.Name == name || slices.ContainsFunc(m.Volumes, func(moved unit.Volume) bool { return moved.Name == v.Name })
		if !isMoved || v.Machine != from || v.Forgotten {
			continue
		}
		if from != to && m.Group.ID == "" { // a pool leaves no unused copy
			left = append(left, v)
		}
		for _, u := range v.Users {
			if m.Batch == "" && !u.Free && !u.Left && !slices.Contains(m.Units, u.Unit) { // no record names the units
				m.Units = append(m.Units, u.Unit)
			}
		}
	}
	unproven := slices.DeleteFunc(m.Units, func(name string) bool {
		return status.Units[name].DesiredState != record.Launched || m.Phase == record.MoveComplete && slices.Contains(m.Keeps, name)
	})
	return left, Wait(ctx, c, unproven, WaitOptions{})
}
