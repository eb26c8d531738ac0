//go:build linux

package parts

import (
	"context"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// pullLimit is the time for the images of one unit.
const pullLimit = time.Hour

// puller is the source of images for the API and the engine.
type puller struct{ *Set }

// PullImages gets the latest images of a unit on the given machine, which will need them. If that machine is
// down or has no API for others, it takes this machine, or any with Podman.
func (f puller) PullImages(ctx context.Context, machine string, u unit.Unit) (unit.Images, error) {
	ctx, cancel := context.WithTimeout(ctx, pullLimit)
	defer cancel()
	chosen, err := f.choose(ctx, machine)
	if err != nil {
		return nil, err
	}
	if f.containers != nil && chosen.ID == f.cfg.Machine.ID {
		login, err := f.cfg.records().Login(ctx)
		if err != nil {
			return nil, err
		}
		return f.containers.Supply(ctx, u, unit.SupplyOptions{Pull: true, Login: login})
	}
	client, err := f.client(ctx, chosen.ID)
	if err != nil {
		return nil, err
	}
	return client.PullImages(ctx, chosen.ID, u)
}

// choose returns the wished machine if this one can reach it, or else this machine, or any with Podman.
func (f puller) choose(ctx context.Context, wished string) (record.Machine, error) {
	machines, err := f.imageMachines(ctx)
	if err != nil {
		return record.Machine{}, err
	}
	if len(machines) == 0 {
		return record.Machine{}, errNoPodman
	}
	for _, id := range []string{wished, f.cfg.Machine.ID} {
		if i := slices.IndexFunc(machines, func(m record.Machine) bool { return m.ID == id }); i >= 0 {
			return machines[i], nil
		}
	}
	return machines[0], nil
}
