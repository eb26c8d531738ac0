package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// UpdateImages gives some units of one application their File, which has newer images, in one release. It skips a
// unit that no longer has its Hash or its desired state. It does not try a file again that a kept release has had: that
// one has failed, or a user has taken it back. Without an application, and beside fleet 1.0, each unit goes alone.
func (r *Registry) UpdateImages(ctx context.Context, application record.ApplicationName, units []record.Unit) error {
	hasReleases, err := r.HasReleases(ctx)
	if err != nil {
		return err
	}
	if application == "" || !hasReleases {
		return r.updateOneByOne(ctx, units)
	}
	d, err := r.newDraft(ctx, application)
	if err != nil || d.Present().IsUnderWay() { // the next day has another try
		return err
	}
	cluster := release.ByName(d.cluster)
	units = slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return hasChanged(u, cluster[u.Name]) })
	for _, e := range d.Entries[:max(0, len(d.Entries)-len(d.contents))] {
		content, err := r.Content(ctx, e)
		if err != nil {
			return err
		}
		units = slices.DeleteFunc(units, func(u record.Unit) bool { return content.Member(u.Name).Hash == u.File.Hash().String() })
	}
	if len(units) == 0 {
		return nil
	}
	_, err = r.Commit(ctx, release.Request{Application: application, Seen: d.Present().Number, Cause: record.ByUpdate, Put: units})
	return err
}

func hasChanged(before, now record.Unit) bool {
	return now.Hash != before.Hash || now.DesiredState != before.DesiredState || now.RollingOut()
}

func (r *Registry) updateOneByOne(ctx context.Context, units []record.Unit) (errs error) {
	for _, u := range units {
		now, err := r.Unit(ctx, u.Name)
		switch {
		case err != nil || hasChanged(u, now):
		case u.DesiredState == record.Launched:
			err = r.RollOut(ctx, u.Name, u.File)
		default:
			err = r.ReplaceUnit(ctx, u.Name, u.File, u.DesiredState)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}
