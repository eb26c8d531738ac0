package page

import (
	"fmt"
	"time"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// safetyOf returns a line for each recovery point of a group, newest first. The copies and the backup that do not
// exist yet come last.
func safetyOf(l *layout.Layout, g record.VolumeGroup, name func(id string) string) (lines []string) {
	now := time.Now()
	copyOn := func(h record.Holder) string { return "copy on " + name(h.Machine) + ": " + h.Describe(now) }
	backup := "backup: " + g.Backup.Describe(now)
	for _, p := range l.RecoveryPoints(g, nil) {
		age := max(now.Sub(p.Time), 0).Round(time.Second)
		switch p.Kind {
		case record.PointCopy:
			lines = append(lines, copyOn(*g.Holder(p.Machine)))
		case record.PointBackup:
			lines = append(lines, backup)
		case record.PointUpdate:
			lines = append(lines, fmt.Sprintf("before an update, on %s as %s: %v old", name(p.Machine), p.Name, age))
		default:
			lines = append(lines, fmt.Sprintf("kept on %s as %s: %v old", name(p.Machine), p.Name, age))
		}
		if p.SetAside {
			lines[len(lines)-1] += ", set aside"
		}
	}
	for _, h := range g.Holders {
		if h.Snapshot == "" {
			lines = append(lines, copyOn(h))
		}
	}
	if g.ID != "" && g.Backup.Time.IsZero() {
		lines = append(lines, backup)
	}
	return lines
}

// pointRow is a recovery point, with the command that takes it.
type pointRow struct{ Text, Age, Obstacle, Command string }

// pointRows returns the recovery points of each group that has one of the volumes, newest first.
func (s *snapshot) pointRows(volumes []record.Volume) (all []pointRow) {
	l := s.judged.Layout
	seen := map[string]bool{}
	for _, v := range volumes {
		g := l.BackupsOf(v)
		if seen[g.ID] {
			continue
		}
		seen[g.ID] = g.ID != ""
		for _, p := range l.RecoveryPoints(g, nil) {
			all = append(all, pointRow{
				Text:     p.Volume + ": " + p.Describe(s.MachineName),
				Age:      max(time.Since(p.Time), 0).Round(time.Second).String(),
				Obstacle: p.Obstacle,
				Command:  p.Command(s.MachineName),
			})
		}
	}
	return all
}
