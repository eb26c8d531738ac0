package page

import (
	"fmt"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/record"
)

// safetyOf returns a line for each recovery point of a group, newest first. The copies and the backup that do not
// exist yet come last.
func (s *snapshot) safetyOf(g record.VolumeGroup) (lines []string) {
	now := s.at
	name := s.MachineName
	copyOn := func(h record.Holder) string { return "copy on " + name(h.Machine) + ": " + h.Describe(now) }
	backup := "backup: " + g.Backup.Describe(now)
	for _, p := range s.judged.Layout.RecoveryPoints(g, nil) {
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
type pointRow struct{ Text, Age, Size, Obstacle, Command string }

// pointRows returns the recovery points of each group that has one of the volumes, newest first.
func (s *snapshot) pointRows(volumes []record.Volume, loggedIn bool) (all []pointRow) {
	l := s.judged.Layout
	seen := map[string]bool{}
	for _, v := range volumes {
		g := l.BackupsOf(v)
		if seen[g.ID] {
			continue
		}
		seen[g.ID] = g.ID != ""
		for _, p := range l.RecoveryPoints(g, nil) {
			row := pointRow{
				Text:     p.Volume + ": " + p.Describe(s.MachineName),
				Age:      max(s.at.Sub(p.Time), 0).Round(time.Second).String(),
				Size:     sizeText(s.sizesFor(loggedIn), p.Files()),
				Obstacle: p.Obstacle,
				Command:  p.Command(s.MachineName),
			}
			if p.Kind == record.PointBackup { // its data can be older than the backup
				row.Text = p.Volume + ": the last backup, with the data from " + wording.Time(p.Time)
				row.Age = wording.Age(s.at.Sub(g.Backup.Time))
			}
			all = append(all, row)
		}
	}
	return all
}
