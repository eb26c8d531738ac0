package recordstore

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/internal/proposal"
	"github.com/strakeproject/strake/schedule/internal/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// TakeHosts takes the sites of a release from the units of other applications. That restarts nothing, so it needs no
// trial, and works for a unit that is down. Each of these applications gets a release. TakeHosts reports false while
// one of them is busy with a change of its own, which would bring the site back. A retry is safe.
func (r *Registry) TakeHosts(ctx context.Context, e release.Entry, hosts []unit.Frontend) (isDone bool, _ error) {
	c, err := r.readCluster(ctx)
	if err != nil {
		return false, err
	}
	for _, u := range c.Coming {
		if _, loses := proposal.WithoutHosts(u, hosts); loses && u.Application != e.Application {
			return false, nil
		}
	}
	losers := map[record.ApplicationName][]record.Unit{}
	for _, u := range c.Units {
		if next, loses := proposal.WithoutHosts(u, hosts); loses && u.Application != e.Application {
			if u.RollingOut() {
				return false, nil
			}
			losers[u.Application] = append(losers[u.Application], next)
		}
	}
	for application, units := range losers {
		replace := func() (err error) {
			for _, u := range units {
				err = errors.Join(err, r.ReplaceUnit(ctx, u.Name, u.File, u.DesiredState))
			}
			return err
		}
		if err := r.recordChange(ctx, []record.ApplicationName{application}, record.Release{Cause: record.ByTakeOver, Author: e.Author}, replace); err != nil {
			return false, err
		}
	}
	return true, nil
}
