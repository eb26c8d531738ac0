package deploy

import (
	"cmp"
	"context"
	"fmt"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
)

// This file answers questions about the past releases of an application.

// Releases returns the kept releases of an application, oldest first. For an unknown name, the error matches
// [ErrNoApplication] and suggests a similar one.
func Releases(ctx context.Context, client *api.Client, application string) (record.Releases, error) {
	name := record.ApplicationName(application)
	all, errList := client.Releases(ctx, name)
	if len(all) > 0 {
		return all, nil
	}
	s, err := client.Status(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the status: %w", err)
	}
	if err := level.CheckBase(s.Level); err != nil { // an earlier server does not even know the route
		return nil, err
	}
	if errList != nil && name != "" {
		return nil, fmt.Errorf("list the releases of %s: %w", name, errList)
	}
	c, err := readCluster(ctx, client)
	if err != nil {
		return nil, err
	}
	return nil, c.unknownApplication(name)
}

// Point returns the recovery point from before the failed release, if one of its jobs or services may have changed that
// data. [NewRollbackPlan] with Data, and with Release.Base as To, brings it back. Point reports false if the machine with
// the point is down.
func (e *ReleaseError) Point(ctx context.Context, client *api.Client) (_ record.RecoveryPoint, ok bool, _ error) {
	groups, errGroups := client.VolumeGroups(ctx)
	machines, errNames := client.Names(ctx)
	if err := cmp.Or(errGroups, errNames); err != nil {
		return record.RecoveryPoint{}, false, err
	}
	p, ok := status.PointBefore(e.Release, groups, func(machine string) bool { return !machines[machine].Down })
	return p, ok, nil
}
