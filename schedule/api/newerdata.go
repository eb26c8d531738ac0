package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// addNewerData adds a record.RiskNewerData to a planned recovery, for each application that is older than the data.
func (s *Server) addNewerData(ctx context.Context, m *record.Move) error {
	if m.Group.Undo != nil || m.Group.Dir != "" { // the units go back with the data, or never see it
		return nil
	}
	l, errLayout := s.reg.Layout(ctx)
	histories, errHistories := s.reg.Histories(ctx)
	if err := cmp.Or(errLayout, errHistories); err != nil {
		return err
	}
	g := l.Groups.WithID(m.Group.ID)
	var written map[record.ApplicationName]int
	switch {
	case m.Cause == record.MoveFailover:
		if h := g.Holder(m.To); h != nil {
			written = h.Releases
		}
	case m.Group.Kept != "":
		kept, _, _ := l.Groups.Kept(m.Group.Kept) // the plan has found it
		written = kept.Releases
	case l.Repository.History.Parent != nil || slices.ContainsFunc(histories, hasGoneBack): // else the repository need not answer
		written = s.releasesInBackups(ctx, l, *m)
	}
	for _, h := range histories {
		if running := h.Origin(h.Present().Number); written[h.Application] > running {
			m.Risks = append(m.Risks, record.Risk{
				Kind:         record.RiskNewerData,
				Applications: []string{string(h.Application)},
				Written:      written[h.Application],
				Running:      running,
			})
		}
	}
	return nil
}

func hasGoneBack(h release.History) bool {
	return slices.ContainsFunc(h.Entries, func(e release.Entry) bool { return e.Cause.GoesBack() })
}

// releasesInBackups returns the newest releases in the backups that a restore takes.
func (s *Server) releasesInBackups(ctx context.Context, l *layout.Layout, m record.Move) map[record.ApplicationName]int {
	newest := map[record.ApplicationName]int{}
	isRead := map[string]bool{} // by the ID of a group
	for _, v := range l.Volumes() {
		g := l.BackupsOf(v)
		isMoved := v.Machine == m.From && !v.Forgotten && m.Takes(v.Name)
		if !isMoved || slices.Contains(m.Skipped, v.Name) || isRead[g.ID] {
			continue
		}
		isRead[g.ID] = g.ID != ""
		backups, err := s.readBackups(ctx, g)
		if err != nil { // the target may still reach the repository, and otherwise the restore says why not
			s.log.Warn("the plan of a restore lacks the releases in the backups", "volume", v.Name, "err", err)
			break
		}
		for application, number := range backupAt(backups, m.Group.RestoreOptions).Releases {
			newest[application] = max(newest[application], number)
		}
	}
	return newest
}

// backupAt returns the first of some backups, or with a time the one that is closest before it.
func backupAt(backups []record.RecoveryPoint, o record.RestoreOptions) (found record.RecoveryPoint) {
	for _, p := range backups {
		if o.At.IsZero() {
			return p
		}
		if !p.Time.After(o.At) && p.Time.After(found.Time) {
			found = p
		}
	}
	return found
}
