package recordstore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file reads what package proposal needs to judge a write.

// Admit judges the next file and desired state of one unit, and returns the file to store. A nil file is the stored one.
// An empty desired state or application is the present one. A refusal is an [*InvalidError].
func (r *Registry) Admit(ctx context.Context, name string, f *unit.File, desired record.State, application record.ApplicationName) (*unit.File, error) {
	stored, err := r.readForAdmit(ctx, name)
	if err != nil {
		return nil, err
	}
	old := stored[name]
	next := record.Unit{Name: name, DesiredState: cmp.Or(desired, old.DesiredState, record.Inactive)}
	next.Application = cmp.Or(application, old.Application, stored[unit.Name(name).Template()].Application)
	if f == nil || f.Hash() == old.Hash {
		getsPorts := old.DesiredState == record.Inactive && next.DesiredState != record.Inactive && old.Options.Ports != nil
		if !getsPorts {
			return f, nil
		}
		f = old.File
	}
	if next, err = next.WithFile(f); err != nil {
		return nil, &record.InvalidError{Err: err}
	}
	c := proposal.Cluster{Units: stored}
	switch {
	case proposal.NeedsAll(next):
		c, err = r.readCluster(ctx)
	case proposal.NeedsLevel(next):
		c.Level, err = r.Level(ctx)
		c.GuardsData = r.guardData
	}
	if err != nil {
		return nil, err
	}
	admitted, err := admit(c, proposal.Proposal{Kind: proposal.Single, Application: next.Application, Put: []record.Unit{next}})
	if err != nil {
		return nil, err
	}
	return admitted.Put[0].File, nil
}

// readForAdmit returns a unit and its template by name, as far as they exist and are readable.
func (r *Registry) readForAdmit(ctx context.Context, name string) (map[string]record.Unit, error) {
	stored := map[string]record.Unit{}
	for _, name := range distinct.Append([]string{name}, cmp.Or(unit.Name(name).Template(), name)) {
		switch u, err := r.Unit(ctx, name); {
		case err == nil:
			stored[name] = u
		case !errors.Is(err, ErrUnitNotFound) && !errors.Is(err, errCorrupt):
			return nil, err
		}
	}
	return stored, nil
}

// admit is proposal.Admit with an [*InvalidError].
func admit(c proposal.Cluster, p proposal.Proposal) (proposal.Admitted, error) {
	admitted, err := proposal.Admit(c, p)
	if err != nil {
		return admitted, &record.InvalidError{Err: err}
	}
	return admitted, nil
}

// readCluster returns the snapshot for a proposal.
func (r *Registry) readCluster(ctx context.Context) (c proposal.Cluster, _ error) {
	k := r.keys
	part, err := readPart(ctx, r, func(c *Cache) *Cache { return c }, k.machines(), k.key(volumesDir), k.key(applicationsDir))
	if err != nil {
		return c, err
	}
	units, err := r.Units(ctx) // after the releases: one that has ended has left its files in the units
	if err != nil {
		return c, err
	}
	c = proposal.Cluster{Units: release.ByName(units), Machines: part.Machines(), Volumes: part.Volumes()}
	if c.Coming, err = r.comingUnits(ctx, units, part.Histories()); err != nil {
		return c, err
	}
	secrets, err := r.read(ctx, k.key(secretsDir), false)
	if err := ignoreMissing(err); err != nil {
		return c, err
	}
	for _, n := range secrets.Node.Nodes {
		c.Secrets = append(c.Secrets, kv.Base(n.Key))
	}
	c.Level, err = r.Level(ctx)
	c.GuardsData = r.guardData
	return c, err
}

// comingUnits returns the value of proposal.Cluster.Coming.
func (r *Registry) comingUnits(ctx context.Context, units []record.Unit, histories []release.History) ([]record.Unit, error) {
	rolling := slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return transition.NextFile(u) == u.Hash })
	coming, err := r.withFiles(ctx, rolling, transition.NextFile)
	if err != nil {
		return nil, err
	}
	for _, h := range histories {
		if !h.Present().IsUnderWay() {
			continue
		}
		content, err := r.Content(ctx, h.Present())
		if err != nil {
			return nil, err
		}
		next, err := r.UnitsOf(ctx, h.Application, content)
		if _, isDamaged := errors.AsType[*record.InvalidError](err); isDamaged { // it must not block the other applications
			continue
		}
		if err != nil {
			return nil, err
		}
		coming = append(coming, next...)
	}
	return coming, nil
}

// admitWayBack judges the units of an earlier release, or the previous file of one unit.
func (r *Registry) admitWayBack(ctx context.Context, application record.ApplicationName, units []record.Unit, remove []string) error {
	c, err := r.readCluster(ctx)
	if err != nil {
		return err
	}
	_, err = admit(c, proposal.Proposal{Kind: proposal.WayBack, Application: application, Put: units, Remove: remove})
	return err
}

// commitLimit is the longest time for a commit, with its wait for those of other applications.
const commitLimit = 10 * time.Minute

// exclusively runs one commit at a time in the whole cluster. Otherwise two applications could each find a name or a
// volume free, and both take it. The lock of a server that has died ends after some seconds.
func (r *Registry) exclusively(ctx context.Context, commit func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, commitLimit)
	defer cancel()
	key := r.keys.key("lease", "commit")
	if _, err := r.exists(ctx, key); err != nil { // the lock would wait for a store that is down
		return err
	}
	return kv.Lock(ctx, r.store, key, kv.LockOptions{Logger: r.log}, func(ctx context.Context, _ uint64) error { return commit(ctx) })
}
