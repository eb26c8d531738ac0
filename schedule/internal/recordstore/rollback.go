package recordstore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// wayBack has the two ends of a release that goes back.
type wayBack struct {
	*draft
	// like is the earlier release, and earlier its content. The release is the zero value for an old recovery point.
	like    release.Entry
	earlier release.Content

	present, target []release.Version
}

func (r *Registry) newWayBack(ctx context.Context, d *draft, like release.Entry, earlier release.Content) (*wayBack, error) {
	w := &wayBack{draft: d, like: like, earlier: earlier}
	c, err := r.snapshot(ctx)
	if err != nil {
		return nil, err
	}
	l := c.Layout()
	for _, u := range release.MembersOf(d.cluster, d.Application) {
		v := release.Version{Unit: u}
		if verdicts := l.Judge(u.Name, c.States(u.Name)); len(verdicts) > 0 {
			v.Verdict = verdicts[0]
		}
		if v.Images, err = r.Images(ctx, u, ""); err != nil {
			return nil, err
		}
		w.present = append(w.present, v)
	}
	units, err := r.UnitsOf(ctx, d.Application, earlier)
	if err != nil {
		return nil, err
	}
	for _, u := range units {
		v, err := r.withEarlierImages(ctx, u, earlier.ImagesOf(u.Name))
		if err != nil {
			return nil, err
		}
		w.target = append(w.target, v)
	}
	return w, nil
}

// withEarlierImages names the images in the file of a unit, if that file has run with others since.
func (r *Registry) withEarlierImages(ctx context.Context, u record.Unit, earlier unit.Images) (release.Version, error) {
	recorded, err := r.Images(ctx, u, "")
	if err != nil || recorded.Has(earlier) {
		return release.Version{Unit: u, Images: recorded}, err
	}
	u, _ = u.WithFile(u.File.WithImages(earlier)) // see addFiles
	return release.Version{Unit: u, Images: earlier}, nil
}

// goBack adds the release to the draft, and returns its units. Of the secrets, it takes back those that goes accepts.
func (r *Registry) goBack(ctx context.Context, w *wayBack, e release.Entry, was map[string]record.State, goes func(secret string) bool) ([]record.Unit, error) {
	units, err := r.withFiles(ctx, release.Keeping(e.Kept, w.present, w.target, was), transition.NextFile)
	if err != nil {
		return nil, err
	}
	values, err := r.readSecrets(ctx, release.SecretsOf(units...))
	if err != nil {
		return nil, err
	}
	present, err := r.fingerprints(values)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(w.earlier.Secrets)) {
		fingerprint := w.earlier.Secrets[name]
		if present[name] == fingerprint || present[name] != "" && !goes(name) {
			continue
		}
		if values[name], err = r.keptSecret(ctx, name, fingerprint); err != nil {
			return nil, err
		}
		e.Work.Secrets = append(e.Work.Secrets, name)
	}
	content := release.ContentOf(units)
	if content.Secrets, err = r.fingerprints(values); err != nil {
		return nil, err
	}
	e.Time = r.Now().UTC()
	e.State = record.ReleasePending
	e.Like = w.like.Number
	e.Work.Remove = content.Lacks(w.running, w.content)
	w.add(e, content, values)
	return units, nil
}

// storeChangedFiles stores the files that withEarlierImages has made.
func (r *Registry) storeChangedFiles(ctx context.Context, w *wayBack) error {
	for _, v := range w.target {
		if v.Hash.String() == w.earlier.Member(v.Name).Hash {
			continue
		}
		if err := r.storeFile(ctx, v.Name, v.File); err != nil {
			return err
		}
	}
	return nil
}

// FailRelease ends the release that is under way, and in the same write adds the one that goes back. That keeps the
// services of release.Upgraded. After a release that must not return, the next one keeps the services that have failed. The first
// release of an application has no way back. FailRelease returns the present release.
func (r *Registry) FailRelease(ctx context.Context, failed release.Entry, failures []record.ReleaseFailure) (record.Release, error) {
	return r.change(ctx, failed.Application, func(d *draft) error {
		if d.Present().Number != failed.Number || !d.Present().IsUnderWay() {
			return record.ErrStaleRelease
		}
		ended := d.Present()
		work := ended.Work
		ended.State = record.ReleaseFailed
		ended.Failures = failures
		d.History = d.WithPresent(ended)

		back := release.Entry{Release: record.Release{Cause: record.ByFailure}, Work: release.Work{Hosts: work.Hosts}}
		like, from := d.Numbered(failed.Base), d.Numbered(failed.Base)
		was := map[string]record.State{}
		if failed.MustNotReturn() {
			like, from = d.Numbered(failed.Like), failed
			for _, f := range failures {
				back.Kept = append(back.Kept, f.Unit)
			}
		} else {
			for _, s := range work.Steps {
				was[s.Unit] = s.Was
			}
		}
		if from.Number == 0 || slices.Contains(back.Kept, "") {
			d.contents = append(d.contents, d.content) // only the outcome is new
			d.secrets = append(d.secrets, nil)
			return nil
		}
		earlier, err := r.Content(ctx, from)
		if err != nil {
			return err
		}
		w, err := r.newWayBack(ctx, d, like, earlier)
		if err != nil {
			return err
		}
		back.Kept = slices.Compact(slices.Sorted(slices.Values(slices.Concat(back.Kept, keptBy(failed), release.Upgraded(w.present, w.target)))))
		if _, err := r.goBack(ctx, w, back, was, func(secret string) bool { return slices.Contains(work.Secrets, secret) }); err != nil {
			return err
		}
		return r.storeChangedFiles(ctx, w)
	})
}

// keptBy returns what a further try to go back keeps, too.
func keptBy(failed release.Entry) []string {
	if !failed.MustNotReturn() {
		return nil
	}
	return failed.Kept
}

// RollBack commits the release that a user asks for, or only plans it. It fails with record.ErrStaleRelease,
// record.ErrDowngrade, or an [*InvalidError]. The check may be nil.
func (r *Registry) RollBack(ctx context.Context, q record.Rollback, author string, check ImageCheck) (plan record.RollbackPlan, err error) {
	preview := q
	preview.DryRun = true
	if plan, err = r.rollBack(ctx, preview, author, check); err != nil || q.DryRun { // the check may pull, which must hold up no other application
		return plan, err
	}
	err = r.exclusively(ctx, func(ctx context.Context) error {
		plan, err = r.rollBack(ctx, q, author, nil)
		return err
	})
	return plan, err
}

func (r *Registry) rollBack(ctx context.Context, q record.Rollback, author string, check ImageCheck) (plan record.RollbackPlan, err error) {
	_, err = r.change(ctx, q.Application, func(d *draft) (err error) {
		var w *wayBack
		if plan, w, err = r.planRollback(ctx, d, q, author); err != nil {
			return err
		}
		if err := w.checkImages(ctx, plan.Steps, check); err != nil {
			return err
		}
		switch {
		case q.DryRun || plan.Release.Number == 0:
			d.contents = nil
			return nil
		case plan.NeedsDowngrade() && !q.Downgrade:
			return fmt.Errorf("%w: %s", record.ErrDowngrade, strings.Join(slices.Concat(plan.Downgrades, plan.Abandoned), ", "))
		}
		return r.storeChangedFiles(ctx, w)
	})
	return plan, err
}

// planRollback adds the release of a rollback to a draft.
func (r *Registry) planRollback(ctx context.Context, d *draft, q record.Rollback, author string) (plan record.RollbackPlan, w *wayBack, err error) {
	if d.Present().Number == 0 {
		return plan, nil, invalid.NotFoundf("application %q does not exist", d.Application)
	}
	if err := d.checkSeen(q.Seen); err != nil {
		return plan, nil, err
	}
	e := release.Entry{Release: record.Release{Cause: record.ByRollback, Author: author, Kept: q.Keep}}
	if w, err = r.findWayBack(ctx, d, q, &e.Work, &plan); err != nil {
		return plan, nil, err
	}
	if err := w.check(q); err != nil {
		return plan, nil, err
	}
	e.Commit = w.like.Commit
	e.WithData = plan.Restores != nil
	wasUnderWay := d.Present().IsUnderWay()
	goesBack := func(secret string) bool {
		if server := w.loginOf(secret); server != nil && !goesBackWithData(server.Unit, plan.Restores) {
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("the secret %s keeps its value, because the data of %s stays, and may need it", secret, server.Name))
			return false
		}
		i := slices.IndexFunc(d.cluster, func(u record.Unit) bool {
			return u.Application != d.Application && slices.Contains(release.SecretsOf(u), secret)
		})
		if i >= 0 {
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("the secret %s keeps its value, because %s of another application uses it", secret, d.cluster[i].Name))
		}
		return i < 0
	}
	units, err := r.goBack(ctx, w, e, nil, goesBack)
	if err != nil {
		return plan, nil, err
	}
	e = d.Present()
	if err := r.admitWayBack(ctx, d.Application, units, e.Work.Remove); err != nil {
		return plan, nil, err
	}
	before, after := release.ByName(d.cluster), release.ByName(units)
	for _, s := range release.Steps(d.cluster, units, e) {
		step := record.Step{Verb: s.Verb, Unit: s.Unit}
		if s.IsNewFile {
			step.Diff = unittext.Diff(s.Unit, before[s.Unit].File, after[s.Unit].File)
		}
		plan.Steps = append(plan.Steps, step)
	}
	plan.Secrets = e.Work.Secrets
	plan.Downgrades = slices.DeleteFunc(release.Upgraded(w.present, w.target), func(name string) bool {
		return after[name].Hash == before[name].Hash || goesBackWithData(before[name], plan.Restores)
	})
	if len(plan.Downgrades) == 0 {
		plan.Downgrades = nil
	}
	for _, s := range release.Switches(release.MembersOf(d.cluster, d.Application), units) {
		plan.Abandoned = distinct.Append(plan.Abandoned, s.From)
		const text = "%s goes back from the volume %s to %s, which LACKS ALL WRITES since it was left; to avoid that, keep this unit"
		plan.Warnings = append(plan.Warnings, fmt.Sprintf(text, s.Unit, s.From, s.To))
	}
	plan.Warnings = append(plan.Warnings, warnAboutLaterJobs(w.present, after, plan.Restores)...)
	if plan.Steps != nil || plan.Secrets != nil || e.WithData || wasUnderWay {
		plan.Release = e.Release
	}
	return plan, w, nil
}

// check refuses a rollback that would keep an unknown unit, or a file without its data.
func (w *wayBack) check(q record.Rollback) error {
	if q.KeepData != nil && !q.Data {
		return invalid.Errorf("all volumes keep their data, unless the data goes back")
	}
	cluster := release.ByName(w.cluster)
	for _, name := range q.Keep {
		if !release.IsMember(cluster[name], w.Application) {
			return invalid.WithFlagf("%s has no unit %s; a volume needs {Data and KeepData|--data}", w.Application, name)
		}
		if q.Data || q.Points != nil {
			return invalid.Errorf("%s cannot keep its file while the data goes back", name)
		}
	}
	return nil
}

// warnAboutLaterJobs says that the data stays newer than the program.
func warnAboutLaterJobs(present []release.Version, after map[string]record.Unit, restores []record.Move) (warnings []string) {
	for _, now := range present {
		isMigration := now.DesiredState == record.Launched && now.RunOf(now.Hash).Result == record.JobSucceeded
		if isMigration && after[now.Name].Hash != now.Hash && restores == nil {
			warnings = append(warnings, fmt.Sprintf("the data stays newer than the program: what %s has done to it does not go back", now.Name))
		}
	}
	return warnings
}
