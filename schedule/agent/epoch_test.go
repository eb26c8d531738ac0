package agent_test

import (
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAUnitWaitsForItsOwnData(t *testing.T) {
	faults := map[string]struct {
		next []fakecluster.DataCopy
		want string
	}{
		"removed":   {nil, "is missing"},
		"empty":     {[]fakecluster.DataCopy{{}}, "is missing: its place has other files, or none"},
		"older":     {[]fakecluster.DataCopy{{Mark: "1999-12-31T00:00:00Z/X"}}, "is an old copy, which came here at 1999-12-31T00:00:00Z"},
		"newer":     {[]fakecluster.DataCopy{{Mark: "2001-01-01T00:00:00Z/X"}}, "is newer than its record.*"},
		"other NFS": {[]fakecluster.DataCopy{{Foreign: true}}, "is missing.*"},
	}
	starts := map[string]func(w *fakecluster.World, harm func()){
		"boot": func(w *fakecluster.World, harm func()) { w.PowerOff("m1"); harm(); w.PowerOn("m1") },
		"outage": func(w *fakecluster.World, harm func()) {
			w.PowerOff("m1")
			harm()
			time.Sleep(time.Minute)
			w.PowerOn("m1")
		},
		"start": func(w *fakecluster.World, harm func()) {
			for _, state := range []record.State{record.Loaded, record.Launched} {
				w.OK(errors.Join(w.Registry.SetDesiredState(w.Context(), "app.service", state), w.Registry.SetDesiredState(w.Context(), fakecluster.DB, state)))
				if time.Sleep(2 * time.Second); state == record.Loaded {
					harm()
				}
			}
		},
		"crash": func(w *fakecluster.World, harm func()) {
			harm()
			w.Locked(func() { m := w.Machines["m1"]; m.Set(m.Units[fakecluster.DB], "failed", "failed", "signal") })
		},
		"boot alone": func(w *fakecluster.World, harm func()) {
			harm()
			bootAlone(w, "m1")
			w.Want(w.ActiveOn("m1"), `\[\]`)
			notice := friend.Of(w.Machines["m1"].Agent).WaitingAlone()[0]
			w.Want(notice.Text, `db.container waits for its data: volume rows is .*`)
			w.Want(string(notice.Code)+" "+notice.Subject, "data-(missing|replaced) db.container")
			w.SetCut("m1", false)
		},
	}
	for name, fault := range faults {
		for how, start := range starts {
			t.Run(name+"/"+how, func(t *testing.T) {
				t.Parallel()
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.Written = map[string]int{}
					w.EnableDisks()
					w.Deploy(fakecluster.DbOnM1 + fakecluster.AppOfDB)
					var right fakecluster.DataCopy
					start(w, func() { right = w.Swap("m1", "rows", fault.next...) })
					w.Want(w.Problems(), ".*db.container: waits for its data on m1: volume rows "+fault.want+` \| .*fleetctl volume accept rows`)
					w.Swap("m1", "rows", right)
					time.Sleep(time.Minute)
					w.Want(w.Problems()+w.Where(fakecluster.DB)+w.Where("app.service"), "m1m1")
				})
			})
		}
	}
}

func TestATimerRestsWhileItsJobWaitsForData(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1 + "[Service]\nType=oneshot\n-- db.timer --\n[Timer]\nOnCalendar=daily\n")
		w.Locked(func() {
			w.Copies[fakecluster.Place{Machine: "m1", Volume: "rows"}], w.Copies[fakecluster.Place{Machine: "m1", Volume: "/srv/wal"}] = fakecluster.DataCopy{}, fakecluster.DataCopy{}
		})
		time.Sleep(2 * time.Minute)
		right := w.Swap("m1", "rows")
		time.Sleep(time.Minute)
		w.Want(w.Problems(), "(?s)"+fakecluster.IsMissing+".*")
		w.Want(w.ActiveOn("m1"), `\[\]`)
		w.Swap("m1", "rows", right)
		time.Sleep(time.Minute)
		w.Want(fmt.Sprint(w.Problems(), w.ActiveOn("m1")), `\[db.timer\]`)
	})
}

func TestAUserAcceptsTheLossOfData(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1)
		w.PowerOff("m1")
		old := w.Swap("m1", "rows")
		w.PowerOn("m1")
		w.Want(w.Problems(), fakecluster.IsMissing+".*")
		_, err := w.Apply(fakecluster.Files(fakecluster.DbOnM1), deploy.PlanOptions{})
		w.Want(err, ".*waits for its data.*volume rows is missing")
		w.OK(w.Client.AcceptVolume(w.Context(), "rows", "m1", "m1"))
		w.Want(w.Problems()+w.Where(fakecluster.DB), "m1")

		w.PowerOff("m1")
		w.Swap("m1", "rows", old)
		w.PowerOn("m1")
		w.Want(w.Problems(), ".*volume rows is an old copy.*")
	})
}

func TestAUserBringsDataToAnotherMachine(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Written = map[string]int{}
		w.Deploy(fakecluster.DbOnM1 + fakecluster.AppOfDB)
		w.Want(w.Client.AcceptVolume(w.Context(), "rows", "m1", "m2"), ".*db.container writes the data on m1.*")
		w.PowerOff("m1")
		time.Sleep(2 * fakecluster.TTL)
		w.Swap("m2", "rows", fakecluster.DataCopy{Starts: 1})
		w.OK(w.Client.AcceptVolume(w.Context(), "rows", "m1", "m2"))
		w.Want(w.Problems(), ".*waits for its data on m2: volume /srv/wal is missing.*")
		w.Swap("m2", "/srv/wal", fakecluster.DataCopy{Starts: 1})
		w.PowerOn("m1")
		w.Want(w.Problems()+w.Where(fakecluster.DB)+w.Where("app.service"), "m2m2")
	})
}

func TestARunningUnitOutlivesTheLossOfItsMark(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableHealing()
		w.Deploy(fakecluster.DbOnM1)
		w.Swap("m1", "rows", fakecluster.DataCopy{})
		time.Sleep(time.Minute)
		w.Want(w.Problems(), "db.container on m1: volume rows is missing.*; the unit will not start again.*")
		w.PowerOn("m1")
		w.Want(w.Problems(), "db.container on m1: volume rows is missing.*")
		w.Want(w.StartsOf(fakecluster.DB), "1")
		w.Locked(func() { m := w.Machines["m1"]; m.Set(m.Units[fakecluster.DB], "activating", "auto-restart", "signal") })
		w.Want(w.Problems()+w.Where(fakecluster.DB), fakecluster.IsMissing+".*accept rows")
	})
}

func TestAStartMayMountItsData(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1 + "[X-Model]\nMounts=yes\n")
		w.PowerOff("m1")
		right := w.Swap("m1", "/srv/wal", fakecluster.DataCopy{})
		w.Locked(func() {
			w.Hidden = map[fakecluster.Place]fakecluster.DataCopy{{Machine: "m1", Volume: "/srv/wal"}: right}
		})
		w.PowerOn("m1")
		w.Want(w.Problems()+w.Where(fakecluster.DB), "m1")

		w.PowerOff("m1")
		w.Swap("m1", "/srv/wal", fakecluster.DataCopy{})
		w.Locked(func() { w.Hidden = nil })
		w.PowerOn("m1")
		time.Sleep(5 * time.Minute)
		w.Want(w.Problems()+w.Where(fakecluster.DB), ".*volume /srv/wal is missing.*accept /srv/wal")
		w.Want(w.StartsOf(fakecluster.DB), "3")
	})
}

func TestDataWithoutMarksIsTakenAsItIs(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Swap("m1", "/srv/wal", fakecluster.DataCopy{Foreign: true})
		setMarks(w, "m1", false) // as in an earlier release
		w.Deploy(fakecluster.DbOnM1)
		setMarks(w, "m1", true)
		w.Want(w.Problems()+w.Where(fakecluster.DB)+fmt.Sprint(w.StartsOf(fakecluster.DB)), "m11")
		volumes, err := w.Client.Volumes(w.Context())
		w.OK(err)
		w.Want(volumes[0].Epoch+" "+volumes[1].Epoch, `unmarked 2000-\S+`)

		w.PowerOff("m1")
		w.PowerOn("m1")
		w.Want(w.Problems()+w.Where(fakecluster.DB), "m1")
		w.PowerOff("m1")
		w.Swap("m1", "/srv/wal", fakecluster.DataCopy{}) // the folder below the mount
		w.PowerOn("m1")
		w.Want(w.Problems(), ".*volume /srv/wal is missing.*")
	})
}

// setMarks restarts a daemon with or without unit.Containers.
func setMarks(w *fakecluster.World, id string, on bool) {
	w.Configure = func(cfg *agent.Config) {
		if !on {
			cfg.Runner = struct{ unit.Runner }{cfg.Runner}
		}
	}
	w.PowerOn(id)
	time.Sleep(time.Second)
}

func TestACacheMayBeLost(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1 + "Pin=no\n")
		w.PowerOff("m1")
		w.Locked(func() { maps.DeleteFunc(w.Copies, func(fakecluster.Place, fakecluster.DataCopy) bool { return true }) })
		w.PowerOn("m1")
		w.Want(w.Problems()+w.Where(fakecluster.DB), "m1")
	})
}

func TestTheStatusNamesTheWaysOutWhenDataWithoutCopiesIsLost(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(fakecluster.DbOnM1 + fakecluster.AppOfDB + fakecluster.OnM1("pin", "Pin=first"))
		w.PowerOff("m1")
		time.Sleep(time.Minute)
		const waysOut = `[^\n]*\| Bring m1 back\.[^\n]*volume accept [^\n]*volume import [^\n]*volume forget [^\n]*: /srv/wal, rows\n`
		w.Want(w.Problems(), "app.service: "+waysOut+"db.container: "+waysOut+"pin.service: .*See: fleetctl explain pin.service")

		w.OK(w.Registry.ForgetVolume(w.Context(), "/srv/wal", "m1"))
		w.Want(w.Problems(), ".*volume accept rows MACHINE.*volume import rows FILE.*volume forget rows\n.*")
	})
}
