package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file passes a site or a port from one unit to another, without a lost request:
//
//  1. The new owner starts with the frontend. The former one keeps its file, and so the requests: see layout.Services.
//  2. The new owner passes its trial, and takes connections. If it fails, the former one has never changed.
//  3. The former owner gets its next file, is destroyed, or loses the site if it is of another application.

func yields(s release.Step) bool { return s.Yields }

// passFrontends waits for the end of step 2, and then begins step 3.
func (r *releases) passFrontends(ctx context.Context, run *releaseRun) (isDone bool, failures []record.ReleaseFailure, err error) {
	hosts := run.takenHosts()
	for _, s := range run.entry.Work.Steps {
		u, _ := r.cache.Unit(s.Unit)
		for _, f := range slices.Concat(s.Takes, hosts) {
			isLeaving := s.Yields || s.Verb == record.Destroy
			isOwner := u.DesiredState == record.Launched && !isLeaving && layout.HasFrontend(u, f)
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
	if hosts != nil {
		if isDone, err := r.reg.TakeHosts(ctx, run.entry, hosts); !isDone {
			return false, nil, refusal("", err)
		}
	}
	for _, s := range run.entry.Work.Steps {
		if s.Yields && err == nil {
			err = r.take(ctx, run, s)
		}
	}
	return true, nil, err
}

// takenHosts returns the sites of other applications that the release has. An overtaken release may have named more.
func (run *releaseRun) takenHosts() (hosts []unit.Frontend) {
	if run.entry.Cause.GoesBack() {
		return nil
	}
	for _, f := range run.entry.Work.Hosts {
		if slices.ContainsFunc(run.units, func(u record.Unit) bool { return layout.HasFrontend(u, f) }) {
			hosts = append(hosts, f)
		}
	}
	return hosts
}
