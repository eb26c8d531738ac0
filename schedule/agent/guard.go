package agent

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// guard passes the result of a look at a loaded unit to the Runner, for the starts that systemd makes by itself.
func (m *marks) guard(ctx context.Context, u record.Unit, l *dataLook) error {
	if m.marker == nil || l.fault.Unreadable {
		return nil
	}
	takesAnyFiles := func(v unit.Volume) bool { return epoch.IsOpen(l.epochs[v.Name]) && l.fault.Volume != v.Name }
	volumes := slices.DeleteFunc(slices.Clone(u.Profile.Volumes), takesAnyFiles)
	isRight := func(v unit.Volume) bool { return m.compare(ctx, v, l.epochs[v.Name]).Volume == "" }
	return m.marker.GuardVolumes(ctx, unit.Unit{Name: u.Name, File: u.File}, volumes, isRight)
}
