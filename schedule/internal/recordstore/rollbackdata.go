package recordstore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// findWayBack finds the release and the recovery points of a rollback. It adds the restores to the work and the plan.
func (r *Registry) findWayBack(ctx context.Context, d *draft, q record.Rollback, work *release.Work, plan *record.RollbackPlan) (*wayBack, error) {
	groups, err := r.VolumeGroups(ctx)
	if err != nil {
		return nil, err
	}
	var like release.Entry
	points := q.Points
	if points == nil {
		like, err = d.Target(q)
	} else {
		like, err = d.releaseOfPoint(groups, points[0])
	}
	if err != nil {
		return nil, err
	}
	earlier, err := r.Content(ctx, like)
	if err != nil {
		return nil, err
	}
	if q.Data && points == nil {
		if points, err = d.pointsAfter(groups, like, earlier); err != nil {
			return nil, err
		}
	}
	for _, name := range points {
		restore, err := restoreOf(groups, name)
		if err != nil {
			return nil, err
		}
		work.Restores = append(work.Restores, restore)
		restore.DryRun = true
		m, err := r.RequestRecovery(ctx, restore)
		if err != nil {
			return nil, err
		}
		plan.Restores = append(plan.Restores, m)
	}
	if like.Number == 0 {
		earlier = release.Undone(d.running, plan.Restores)
		if err := r.undoTemplates(ctx, earlier, d.cluster); err != nil {
			return nil, err
		}
	}
	w, err := r.newWayBack(ctx, d, like, earlier)
	if err != nil {
		return nil, err
	}
	if q.Data && q.Points == nil {
		if err := w.checkAllDataGoesBack(q.KeepData, plan); err != nil {
			return nil, err
		}
	}
	return w, r.takeLoginsOfPoints(ctx, w, groups, points)
}

// checkAllDataGoesBack refuses a volume that would stay newer than the others, unless the user has named it. The earlier
// release cannot notice a volume that it does not write, and a cache with Pin=no may be of any age.
func (w *wayBack) checkAllDataGoesBack(accepted []string, plan *record.RollbackPlan) error {
	var present, staying []string
	for _, v := range w.present {
		present = append(present, release.WrittenData(v.Unit)...)
	}
	for _, v := range w.target {
		for _, volume := range release.WrittenData(v.Unit) {
			if !v.Profile.Unpinned && slices.Contains(present, volume) && !isRestored(volume, plan.Restores) {
				staying = distinct.Append(staying, volume)
			}
		}
	}
	for _, volume := range accepted {
		if !slices.Contains(staying, volume) {
			return invalid.Errorf("%s is no volume of %s without a recovery point: only such a volume can keep its data", volume, w.Application)
		}
		plan.Warnings = append(plan.Warnings, fmt.Sprintf("volume %s keeps its data", volume))
	}
	staying = slices.DeleteFunc(staying, func(volume string) bool { return slices.Contains(accepted, volume) })
	if len(staying) == 0 {
		return nil
	}
	const text = "these volumes have no recovery point from the end of release %d, so only a part of the data would go back: %s. " +
		"If they may keep their present data, name each one with {KeepData|--keep}"
	return invalid.WithFlagf(text, w.like.Number, strings.Join(staying, ", "))
}

// loginOf returns the server that keeps a secret in its data, as a database keeps its password, or nil. Such a server writes data, and
// another user of the secret does not write that data.
func (w *wayBack) loginOf(secret string) *release.Version {
	uses := func(v release.Version) bool { return slices.Contains(release.SecretsOf(v.Unit), secret) }
	for i, server := range w.present {
		data := release.WrittenData(server.Unit)
		isClient := func(v release.Version) bool {
			return uses(v) && !slices.ContainsFunc(release.WrittenData(v.Unit), func(volume string) bool { return slices.Contains(data, volume) })
		}
		if uses(server) && !server.Profile.Job && len(data) > 0 && slices.ContainsFunc(w.present, isClient) {
			return &w.present[i]
		}
	}
	return nil
}

// takeLoginsOfPoints gives each login the value that its restored data has. A user changes the password in the database, and
// then applies it. So the data from the end of a release has the password of the next one, if that has succeeded.
func (r *Registry) takeLoginsOfPoints(ctx context.Context, w *wayBack, groups record.VolumeGroups, points []string) error {
	w.earlier.Secrets = maps.Clone(w.earlier.Secrets)
	for _, name := range points {
		point, _, _ := groups.Kept(name) // restoreOf has found it
		if point.Update == nil || point.Update.IsBack || point.Update.Application != w.Application {
			continue
		}
		next := w.Numbered(point.Update.By)
		if next.State != record.ReleaseSucceeded {
			continue
		}
		content, err := r.Content(ctx, next)
		if err != nil {
			return err
		}
		isInPoint := func(volume string) bool { return slices.Contains(point.Volumes, volume) }
		for secret := range w.earlier.Secrets {
			server := w.loginOf(secret)
			if server != nil && content.Secrets[secret] != "" && slices.ContainsFunc(release.WrittenData(server.Unit), isInPoint) {
				w.earlier.Secrets[secret] = content.Secrets[secret]
			}
		}
	}
	return nil
}

// releaseOfPoint returns the zero value for a point that is older than the releases.
func (d *draft) releaseOfPoint(groups record.VolumeGroups, name string) (release.Entry, error) {
	point, _, err := groups.Kept(name)
	switch {
	case err != nil:
		return release.Entry{}, err
	case point.Update == nil:
		return release.Entry{}, invalid.Errorf("%s is no recovery point from before an update", name)
	case point.Update.Application != d.Application:
		return release.Entry{}, nil
	}
	return d.Numbered(point.Update.Release), nil
}

// pointsAfter returns the names of the points with the data from the end of a release.
func (d *draft) pointsAfter(groups record.VolumeGroups, e release.Entry, content release.Content) (names []string, _ error) {
	for _, g := range groups {
		if point, ok := release.PointAfter(g, e, content); ok && len(g.Volumes) > 0 {
			names = append(names, point.Name)
		}
	}
	if names == nil {
		return nil, invalid.Errorf("no recovery point has the data from the end of %s: go back without the data, and restore a backup", e)
	}
	return names, nil
}

func restoreOf(groups record.VolumeGroups, point string) (record.Recovery, error) {
	_, id, err := groups.Kept(point)
	if err != nil {
		return record.Recovery{}, err
	}
	g := groups.WithID(id)
	if len(g.Volumes) == 0 {
		return record.Recovery{}, invalid.Errorf("the volumes of %s have left the pool", point)
	}
	q := record.Recovery{Cause: record.MoveRestore, Volume: g.Volumes[0].Name, From: g.Machine, Undo: true}
	q.Kept = point
	return q, nil
}

// goesBackWithData reports whether the restores cover all that a unit writes.
func goesBackWithData(u record.Unit, restores []record.Move) bool {
	return !slices.ContainsFunc(release.WrittenData(u), func(volume string) bool { return !isRestored(volume, restores) })
}

func isRestored(volume string, restores []record.Move) bool {
	return slices.ContainsFunc(restores, func(m record.Move) bool { return m.Takes(volume) && !slices.Contains(m.Skipped, volume) })
}
