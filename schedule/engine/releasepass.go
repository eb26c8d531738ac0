package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/release"
	"github.com/strakeproject/strake/schedule/internal/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file passes a site or a port from one unit to another, without a lost request:
//
//  1. The new owner starts with the frontend. The former one keeps its file, and so the requests: see layout.Services.
//  2. The new owner passes its trial, and takes connections. If it fails, the former one has never changed.
//  3. The former owner gets its next file, is destroyed, or loses the site by a release of its own application.

func yields(s release.Step) bool { return s.Yields }

// passFrontends waits for the end of step 2, and then begins step 3.
func (r *releases) passFrontends(ctx context.Context, run *releaseRun) (isDone bool, failures []record.ReleaseFailure, err error) {
	hosts := run.takenHosts()
	for _, s := range run.entry.Work.Steps {
		u, _ := r.cache.Unit(s.Unit)
		for _, f := range slices.Concat(s.Takes, hosts) {
			isOwner := u.DesiredState == record.Launched && !s.Yields && s.Verb != record.Destroy && layout.HasFrontend(u, f)
			if !isOwner || run.layout().TakesRequests(u, r.cache.States(u.Name), f) {
				continue
			}
			limit := cmp.Or(u.Options.HealthTimeout, trial.SiteStartLimit)
			if time.Since(run.since) < limit {
				return false, nil, nil
			}
			message := fmt.Sprintf("it has taken no connections for %s within %v (HealthTimeout= sets this time)", f, limit)
			return false, []record.ReleaseFailure{{Unit: u.Name, Machine: u.Machine, Message: message}}, nil
		}
	}
	for _, s := range run.entry.Work.Steps {
		if s.Yields && err == nil {
			err = r.take(ctx, run, s)
		}
	}
	if err == nil && hosts != nil {
		err = refusal("", r.reg.TakeHosts(ctx, run.entry, hosts))
	}
	return true, nil, err
}

// takenHosts returns the sites of other applications that the release has. An overtaken release may have named more.
func (run *releaseRun) takenHosts() (hosts []unit.Frontend) {
	for _, f := range run.entry.Work.Hosts {
		if slices.ContainsFunc(run.units, func(u record.Unit) bool { return layout.HasFrontend(u, f) }) {
			hosts = append(hosts, f)
		}
	}
	return hosts
}

// judgePasses reports whether step 3 has ended well for the units that stay, or why not.
func (r *releases) judgePasses(run *releaseRun) (isDone bool, failures []record.ReleaseFailure) {
	if isDone, failures = r.judgeRollouts(run, release.In(record.ReleasePruning, run.entry.Work.Steps)); !isDone {
		return false, failures
	}
	for _, f := range run.takenHosts() {
		for _, u := range run.cluster {
			if u.Application == run.Application || !layout.HasFrontend(u, f) {
				continue
			}
			if u.RollingOut() || r.cache.History(u.Application).Present().IsUnderWay() {
				return false, nil
			}
			message := fmt.Sprintf("it has not given up %s: stop that unit, and apply again", f)
			return false, []record.ReleaseFailure{{Unit: u.Name, Machine: u.Machine, Message: message}}
		}
	}
	return true, nil
}
