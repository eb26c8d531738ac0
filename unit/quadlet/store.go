package quadlet

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/net/localclient"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// describeStoreAccess sets the fields for CheckStoreAccess.
func (q *quadlet) describeStoreAccess(u unit.Unit, b podman.Bundle) {
	q.IsStoreClosed = !mayUseStore(u)
	for _, p := range b.Parts {
		if p.LacksCgroup() {
			q.WithoutCgroup = append(q.WithoutCgroup, p.Service())
		}
	}
}

func mayUseStore(u unit.Unit) bool {
	o, _, _ := unit.ParseOptions(u.Name, u.File) // invalid options are zero
	return o.Store != unit.StoreClosed
}

// CheckStoreAccess returns an error if a control group, such as /system.slice/web.service/libpod-payload-ID, is that of
// a container that may not use the store. See [unit.StoreAccess]. It also fails if it cannot tell.
//
// A container that a plain service has started has no trace of that service. So all containers without a Quadlet
// file may use the store while one plain service on the machine has that right.
func (r plumbing) CheckStoreAccess(ctx context.Context, cgroup string) error {
	place := localclient.Locate(cgroup)
	if place.Service == "" && place.PodmanID != "" { // as with a .kube file
		var err error
		if place.Service, err = r.serviceOf(ctx, place.PodmanID); err != nil {
			return err
		}
	}
	name, q := r.unitWith(place.Service)
	if q != nil && slices.Contains(q.WithoutCgroup, place.Service) {
		place.InContainer = true
	}
	switch {
	case !place.InContainer:
		return nil
	case q != nil && q.IsStoreClosed:
		return fmt.Errorf("the containers of %s may not use the store: to let them control all machines, set the option Store=yes", name)
	case q != nil:
		return nil
	}
	states, err := r.States(ctx)
	if err != nil {
		return err
	}
	keeper, hasFiles := r.runner.(fileKeeper)
	for _, s := range states {
		if !hasFiles || unit.Name(s.Name).Suffix() != ".service" {
			continue
		}
		if f := keeper.File(s.Name); f != nil && mayUseStore(unit.Unit{Name: s.Name, File: f}) {
			return nil
		}
	}
	return errors.New("a container may not use the store, unless its unit has the option Store=yes")
}

// unitWith returns the unit that has a service with containers, or nil. The owner of the service wins over a borrower.
func (r *Runner) unitWith(service string) (name string, found *quadlet) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for other, q := range r.units {
		if q.owns(service) {
			return other, q
		}
		if slices.Contains(q.Borrowed, service) {
			name = other
			found = q
		}
	}
	return name, found
}

// serviceOf returns the service that has made a container, or "".
func (r *Runner) serviceOf(ctx context.Context, id string) (string, error) {
	if known := r.makers.Load(); known != nil {
		if service, isKnown := (*known)[id]; isKnown {
			return service, nil
		}
	}
	all, err := r.listed.get(ctx)
	if err != nil {
		return "", fmt.Errorf("find the unit of a container: %w", err)
	}
	services := map[string]string{}
	for _, c := range all {
		services[c.ID] = c.service()
	}
	r.makers.Store(&services)
	return services[id], nil
}
