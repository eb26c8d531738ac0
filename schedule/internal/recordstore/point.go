package recordstore

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// CauseOf returns what stands behind the file that a unit is about to load, for the point of a group.
func (r *Registry) CauseOf(ctx context.Context, g record.VolumeGroup, u record.Unit) (cause transition.Cause, _ error) {
	h, err := r.History(ctx, u.Application)
	if err != nil {
		return cause, err
	}
	contents, err := r.contents(ctx, h.Entries)
	if err != nil {
		return cause, err
	}
	if len(h.Entries) > 0 {
		cause = h.CauseOf(g, u, contents)
	}
	cause.IsBack = cause.IsBack || u.RollingOut() && release.IsUndone(u)
	return cause, nil
}

// contents reads the contents of some releases, by number.
func (r *Registry) contents(ctx context.Context, entries []release.Entry) (_ map[int]release.Content, err error) {
	all := map[int]release.Content{}
	for _, e := range entries {
		if all[e.Number], err = r.Content(ctx, e); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// endOf describes the data that a restore replaces, if a release has asked for that restore. Otherwise it returns nil.
func (r *Registry) endOf(ctx context.Context, histories []release.History, g record.VolumeGroup, q record.Recovery) (*record.Update, error) {
	for _, h := range histories {
		isAsked := func(restore record.Recovery) bool { return restore.Kept == q.Kept }
		if present := h.Present(); present.State == record.ReleaseRestoring && slices.ContainsFunc(present.Work.Restores, isAsked) {
			contents, err := r.contents(ctx, h.Entries)
			return h.PresentCause(g, contents).End(g), err
		}
	}
	return nil, nil
}
