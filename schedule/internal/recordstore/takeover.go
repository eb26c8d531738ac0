package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// TakeHosts takes the sites of a release from the units of other applications. It reports false while one of these is
// busy with a change of its own, which would bring the site back. A retry is safe.
func (r *Registry) TakeHosts(ctx context.Context, e release.Entry, hosts []unit.Frontend) (isDone bool, _ error) {
	return r.dropHosts(ctx, hosts, e.Author, func(u record.Unit) bool { return u.Application != e.Application })
}

// GiveBackHosts runs after a failed take-over. It removes the sites of another application from the remaining units of
// the release. Otherwise these units would get the requests whenever that application is down.
func (r *Registry) GiveBackHosts(ctx context.Context, e release.Entry) error {
	if e.Work.Hosts == nil {
		return nil
	}
	units, err := r.Units(ctx)
	if err != nil {
		return err
	}
	isOwn := func(u record.Unit) bool { return u.Application == e.Application }
	others := slices.DeleteFunc(units, isOwn)
	kept := slices.DeleteFunc(slices.Clone(e.Work.Hosts), func(f unit.Frontend) bool {
		return !slices.ContainsFunc(others, func(u record.Unit) bool { return layout.HasFrontend(u, f) })
	})
	_, err = r.dropHosts(ctx, kept, "", isOwn)
	return err
}

// dropHosts takes sites from some units. That restarts nothing, so it needs no trial, and works for a unit that is down.
// Each of their applications gets a release.
func (r *Registry) dropHosts(ctx context.Context, hosts []unit.Frontend, author string, isLoser func(record.Unit) bool) (isDone bool, _ error) {
	c, err := r.readCluster(ctx)
	if err != nil {
		return false, err
	}
	for _, u := range c.Coming {
		if _, loses := proposal.WithoutHosts(u, hosts); loses && isLoser(u) {
			return false, nil
		}
	}
	losers := map[record.ApplicationName][]record.Unit{}
	for _, u := range c.Units {
		if next, loses := proposal.WithoutHosts(u, hosts); loses && isLoser(u) {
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
		if err := r.recordChange(ctx, []record.ApplicationName{application}, record.Release{Cause: record.ByTakeOver, Author: author}, replace); err != nil {
			return false, err
		}
	}
	return true, nil
}
