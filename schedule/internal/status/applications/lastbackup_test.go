package applications_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAVolumeKeepsItsLastBackupWhenItChangesItsPlace(t *testing.T) {
	e, now := newEstate(t, 3), time.Now()
	rows, files := unit.Volume{Name: "rows"}, unit.Volume{Name: "files"}
	want := func(step, text string) {
		t.Helper()
		if got := e.rows()[0].Backup.Describe(now); got != text {
			t.Errorf("%s: got %q, want %q", step, got, text)
		}
	}
	change := func(f func(*record.VolumeGroup)) {
		e.check(e.reg.UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error { f(g); return nil }))
	}
	join := func(v unit.Volume) {
		change(func(g *record.VolumeGroup) {
			transition.VolumeJoined(g, record.VolumeGroup{ID: "g", Epoch: "e"}, record.Machine{ID: "m1"}, v)
		})
	}
	saveInPlace := func(age time.Duration) {
		e.check(e.reg.UpdateInPlaceBackup(t.Context(), "rows", "m1", func(b *record.InPlaceBackup) {
			transition.SavedInPlace(b, record.InPlaceBackup{ID: "id", Backup: record.Backup{Time: now.Add(-age)}})
		}))
	}

	e.run("shop", "db.container", "Volume=rows:/rows", "m1")
	saveInPlace(9 * time.Hour)
	join(rows)
	want("it has entered the pool", "9h old, turned off")
	change(func(g *record.VolumeGroup) { g.Backup.Time = now.Add(-5 * time.Hour) })
	want("its group has a backup", "5h old, turned off")
	change(func(g *record.VolumeGroup) { transition.VolumeLeft(g, rows) })
	want("it has left the pool", "5h old, turned off")
	saveInPlace(4 * time.Hour)
	want("it has a backup in place", "4h old, turned off")

	join(rows)
	change(func(g *record.VolumeGroup) { g.Backup.Time = now.Add(-3 * time.Hour) })
	e.run("shop", "web.container", "Volume=files:/files", "m1")
	join(files)
	want("a new volume has joined its group", "3h old, turned off, lacks 1 of 2 volumes")
}
