package recordstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// draft is the history of an application with the releases that one write is about to add.
type draft struct {
	release.History
	// content is that of the present release.
	content release.Content
	// cluster has all units, and running the content that those of the application have.
	cluster []record.Unit
	running release.Content

	// These parts must be in the store before that write.
	contents []release.Content
	secrets  []secretValues
}

func (d *draft) add(e release.Entry, c release.Content, values secretValues) {
	d.History = d.With(e, d.content, c)
	d.content = c
	d.contents = append(d.contents, c)
	d.secrets = append(d.secrets, values)
}

// HasReleases is false beside fleet 1.0.
func (r *Registry) HasReleases(ctx context.Context) (bool, error) {
	clusterLevel, err := r.Level(ctx)
	return clusterLevel >= level.Base, err
}

// newDraft reads an application. If that differs from its present release, which has ended, the draft gets a
// release with what runs.
func (r *Registry) newDraft(ctx context.Context, application record.ApplicationName) (*draft, error) {
	if application == "" {
		return nil, invalid.Errorf("a release needs an application")
	}
	if err := r.checkBaseLevel(ctx); err != nil {
		return nil, err
	}
	d := &draft{}
	var err error
	if d.History, err = r.History(ctx, application); err != nil { // first: after its end, the units have its changes
		return nil, err
	}
	if d.content, err = r.Content(ctx, d.Present()); err != nil {
		return nil, err
	}
	return d, r.observe(ctx, d, record.Release{Cause: record.ByObservation})
}

// observe reads the units into a draft. They count with the files that they have last worked with.
func (r *Registry) observe(ctx context.Context, d *draft, as record.Release) (err error) {
	if d.cluster, err = r.Units(ctx); err != nil {
		return err
	}
	units, err := r.withFiles(ctx, release.MembersOf(d.cluster, d.Application), transition.PreviousFile)
	if err != nil {
		return err
	}
	values, err := r.readSecrets(ctx, release.SecretsOf(units...))
	if err != nil {
		return err
	}
	d.running = release.ContentOf(units)
	if d.running.Secrets, err = r.fingerprints(values); err != nil {
		return err
	}
	if d.Present().IsUnderWay() || d.running.Equal(d.content) {
		return nil
	}
	content, err := r.withImages(ctx, d.running, units)
	as.Time = r.Now().UTC()
	as.State = record.ReleaseSucceeded
	d.add(release.Entry{Release: as}, content, values)
	return err
}

// withFiles gives each unit one of the files of its rollout.
func (r *Registry) withFiles(ctx context.Context, units []record.Unit, choose func(record.Unit) unit.Hash) ([]record.Unit, error) {
	for i, u := range units {
		if hash := choose(u); hash != u.Hash {
			units[i].Hash = hash
			units[i].File = nil
		}
	}
	return units, r.addFiles(ctx, units)
}

// commitDraft writes the parts of a draft, and then commits it.
func (r *Registry) commitDraft(ctx context.Context, d *draft) error {
	if d.contents == nil {
		return nil
	}
	for i, c := range d.contents {
		if err := errors.Join(r.keepSecrets(ctx, d.secrets[i]), r.keepContent(ctx, c)); err != nil {
			return err
		}
	}
	return r.SetHistory(ctx, d.History)
}

// change adds releases to a fresh draft, and commits it. It repeats that if the engine has written in between.
func (r *Registry) change(ctx context.Context, application record.ApplicationName, add func(*draft) error) (record.Release, error) {
	for {
		d, err := r.newDraft(ctx, application)
		if err == nil {
			err = add(d)
		}
		if err != nil {
			return record.Release{}, err
		}
		if err := r.commitDraft(ctx, d); !errors.Is(err, record.ErrStaleRelease) {
			return d.Present().Release, err
		}
	}
}

// Releases returns the releases of an application. The last one may be a change of single units that the engine has
// yet to record.
func (r *Registry) Releases(ctx context.Context, application record.ApplicationName) (record.Releases, error) {
	d, err := r.newDraft(ctx, application)
	if err != nil {
		return nil, err
	}
	return d.Releases(), nil
}

// RecordRunning makes a release of what an application runs, unless that is its present one.
func (r *Registry) RecordRunning(ctx context.Context, application record.ApplicationName) error {
	_, err := r.change(ctx, application, func(*draft) error { return nil })
	return err
}

// checkSeen refuses a change whose sender has not seen the present release, or that would disturb a restore.
func (d *draft) checkSeen(seen int) error {
	present := d.Present()
	switch {
	case present.Number != seen && present.Author != "":
		return fmt.Errorf("%w: %s has made %s", record.ErrStaleRelease, present.Author, present)
	case present.Number != seen:
		return fmt.Errorf("%w: it is at %s", record.ErrStaleRelease, present)
	case present.WithData && !present.HasReached(record.ReleaseClearing):
		return invalid.Errorf("%s is bringing back data: wait until that has ended", present)
	}
	return nil
}

// Commit stores a release, and returns it. The engine then carries it out. If the release that is under way has
// that content already, Commit returns this one. It fails with record.ErrStaleRelease, or with an [*InvalidError].
func (r *Registry) Commit(ctx context.Context, q release.Request) (committed record.Release, err error) {
	hasClaimed := false
	add := func(ctx context.Context, d *draft) error {
		if err := d.checkSeen(q.Seen); err != nil {
			return err
		}
		admitted, err := r.admitRequest(ctx, d, q)
		if err != nil {
			return err
		}
		units, err := r.nextUnits(ctx, d, admitted.Put, q.Remove)
		if err != nil {
			return err
		}
		values, err := r.readSecrets(ctx, release.SecretsOf(units...))
		if err != nil {
			return err
		}
		maps.Copy(values, q.Secrets)
		if !hasClaimed {
			if hasClaimed, err = r.claim(ctx, d, q); err != nil {
				return err
			}
			if hasClaimed { // a further round finds the claimed units in the release that it observes
				q.Seen = d.Present().Number
			}
		}
		content := release.ContentOf(units)
		if content.Secrets, err = r.fingerprints(values); err != nil {
			return err
		}
		if present := d.Present(); present.IsUnderWay() && !present.Cause.GoesBack() && content.Equal(d.content) {
			return nil
		}
		e := release.Entry{Release: record.Release{Time: r.Now().UTC(), Cause: q.Cause, Author: q.Author, Commit: q.Commit, State: record.ReleasePending}}
		e.Work = release.Work{
			Remove:     content.Lacks(d.running, d.content),
			StartAgain: q.StartAgain,
			Secrets:    slices.Sorted(maps.Keys(q.Secrets)),
			Hosts:      admitted.Hosts,
			Grace:      q.Grace,
		}
		d.add(e, content, values)
		return nil
	}
	err = r.exclusively(ctx, func(ctx context.Context) error {
		committed, err = r.change(ctx, q.Application, func(d *draft) error { return add(ctx, d) })
		return err
	})
	return committed, err
}

// admitRequest judges a request. It writes nothing.
func (r *Registry) admitRequest(ctx context.Context, d *draft, q release.Request) (none proposal.Admitted, _ error) {
	c, err := r.readCluster(ctx)
	if err != nil {
		return none, err
	}
	p := proposal.Proposal{Application: q.Application, Continues: q.Continues, TakeOver: q.TakeOver, Put: slices.Clone(q.Put)}
	if err := r.addFiles(ctx, p.Put); err != nil {
		return none, err
	}
	for i, u := range p.Put {
		u.Application = q.Application
		if p.Put[i], err = checkPut(u, c.Units[u.Name]); err != nil {
			return none, err
		}
	}
	p.Remove = slices.DeleteFunc(slices.Clone(q.Remove), func(name string) bool { // the engine destroys no others
		return c.Units[name].Application != q.Application && d.content.Member(name).Name == ""
	})
	for _, name := range slices.Sorted(maps.Keys(q.Secrets)) {
		if err := r.checkSecret(name, q.Secrets[name]); err != nil {
			return none, err
		}
		compared, err := r.CompareSecret(ctx, name, q.Secrets[name])
		if err != nil {
			return none, err
		}
		if !compared.IsStored {
			p.Secrets = append(p.Secrets, name)
		}
	}
	return admit(c, p)
}

// nextUnits returns the units of a requested release, and stores their new files.
func (r *Registry) nextUnits(ctx context.Context, d *draft, put []record.Unit, remove []string) ([]record.Unit, error) {
	base, err := r.withFiles(ctx, release.MembersOf(d.cluster, d.Application), transition.NextFile)
	if err == nil && d.Present().IsUnderWay() {
		base, err = r.UnitsOf(ctx, d.Application, d.content)
	}
	if err != nil {
		return nil, err
	}
	units, cluster := release.ByName(base), release.ByName(d.cluster)
	for _, name := range remove {
		delete(units, name)
	}
	written := map[unit.Hash]bool{}
	for _, u := range put {
		u.OwnApplication = cmp.Or(u.OwnApplication, cluster[u.Name].OwnApplication)
		units[u.Name] = u
		if u.Hash == cluster[u.Name].Hash || written[u.Hash] {
			continue
		}
		written[u.Hash] = true
		if err := r.storeFile(ctx, u.Name, u.File); err != nil {
			return nil, err
		}
	}
	return slices.Collect(maps.Values(units)), nil
}

// checkPut returns a unit of a request with its options. The cluster has the unit old, or none.
func checkPut(u, old record.Unit) (record.Unit, error) {
	if err := checkDesiredState(u.Name, u.DesiredState); err != nil {
		return u, err
	}
	u, err := u.WithFile(u.File)
	switch {
	case u.Hash == old.Hash:
		return u, nil
	case err == nil && old.Name == "":
		err = unit.CheckNewName(u.Name)
	}
	if err != nil {
		return u, invalid.Errorf("unit %s: %w", u.Name, err)
	}
	return u, nil
}

// claim puts the units of a request that exist into its application, and observes them. That changes nothing that
// runs, and the way back then has their present files.
func (r *Registry) claim(ctx context.Context, d *draft, q release.Request) (hasClaimed bool, _ error) {
	cluster := release.ByName(d.cluster)
	for _, u := range q.Put {
		if old, exists := cluster[u.Name]; exists && u.OwnApplication != "" && old.OwnApplication != d.Application {
			if err := r.SetApplication(ctx, u.Name, string(d.Application)); err != nil {
				return false, err
			}
			hasClaimed = true
		}
	}
	if !hasClaimed {
		return false, nil
	}
	return true, r.observe(ctx, d, record.Release{Cause: record.ByObservation, Author: q.Author})
}

// ReleaseSecret is SetSecret for a user. Each application that uses the secret gets a release, which restarts nothing.
// The units that are only loaded get the value, because their timers start them without the agent.
func (r *Registry) ReleaseSecret(ctx context.Context, name string, value []byte, author string) error {
	if err := r.checkSecret(name, value); err != nil {
		return err
	}
	units, errUnits := r.Units(ctx)
	hasReleases, errLevel := r.HasReleases(ctx)
	if err := errors.Join(errUnits, errLevel); err != nil {
		return err
	}
	var applications []record.ApplicationName
	for _, u := range units {
		if hasReleases && slices.Contains(release.SecretsOf(u), name) {
			applications = distinct.Append(applications, u.Application)
		}
	}
	replace := func() error { return r.replaceSecret(ctx, name, value, units) }
	return r.recordChange(ctx, applications, record.Release{Cause: record.BySecret, Author: author}, replace)
}

// recordChange makes a change that needs no engine, and gives each of some applications a release with its result.
func (r *Registry) recordChange(ctx context.Context, applications []record.ApplicationName, as record.Release, change func() error) error {
	var drafts []*draft
	for _, application := range applications {
		if application == "" {
			continue
		}
		d, err := r.newDraft(ctx, application) // it has the state from before, if no release has that yet
		if err != nil {
			return err
		}
		drafts = append(drafts, d)
	}
	if err := change(); err != nil {
		return err
	}
	for _, d := range drafts {
		err := r.observe(ctx, d, as)
		if err == nil {
			err = r.commitDraft(ctx, d)
		}
		if err != nil && !errors.Is(err, record.ErrStaleRelease) { // then another release has the change, or the engine records it
			return err
		}
	}
	return nil
}

// replaceSecret sets a secret, and passes it to the units that are only loaded.
func (r *Registry) replaceSecret(ctx context.Context, name string, value []byte, units []record.Unit) error {
	err := r.SetSecret(ctx, name, value)
	for _, u := range units {
		if err == nil && u.DesiredState == record.Loaded && slices.Contains(release.SecretsOf(u), name) {
			err = r.RequestStart(ctx, u.Name)
		}
	}
	return err
}
