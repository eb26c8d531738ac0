package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// storage has the volumes of all machines. It is guarded by world.mu.
type storage struct {
	copies  map[place]dataCopy
	hidden  map[place]dataCopy // on a disk that the start of its unit mounts
	written map[string]int     // starts by volume; nil if a start on other data is no error
}

type place struct{ machine, volume string }

type dataCopy struct {
	mark    string
	starts  int
	foreign bool // its file system keeps no marks
}

// useVolumes checks that a unit finds all that it has written. Like Podman, it creates a missing volume.
func (m *model) useVolumes(u *modelUnit) {
	for _, v := range unit.ProfileOf(u.Name, u.file).Volumes {
		at := place{m.id, v.Name}
		if c, ok := m.hidden[at]; ok {
			m.copies[at] = c
		}
		c := m.copies[at]
		if m.written != nil && c.starts != m.written[v.Name] {
			m.Errorf("%s starts on %s, where %s has seen %d starts, want %d", u.Name, m.id, v.Name, c.starts, m.written[v.Name])
		}
		if c.starts++; m.written != nil {
			m.written[v.Name] = c.starts
		}
		m.copies[at] = c
	}
}

func (m *model) VolumeMark(_ context.Context, v unit.Volume) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, err := m.find(v)
	return c.mark, err
}

func (m *model) MarkVolume(_ context.Context, v unit.Volume, mark string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, err := m.find(v)
	if c.mark = mark; err == nil {
		m.copies[place{m.id, v.Name}] = c
	}
	return err
}

func (m *model) MayMount(u unit.Unit, _ unit.Volume) bool {
	return u.File.Value("X-Model", "Mounts") != ""
}

func (m *model) find(v unit.Volume) (dataCopy, error) {
	c, ok := m.copies[place{m.id, v.Name}]
	switch {
	case !ok:
		return c, fs.ErrNotExist
	case c.foreign:
		return c, errors.ErrUnsupported
	}
	return c, nil
}

// swap replaces a volume, and returns the old one. Without a next one, it removes the volume.
func (w *world) swap(machine, volume string, next ...dataCopy) (old dataCopy) {
	w.locked(func() {
		at := place{machine: machine, volume: volume}
		old = w.copies[at]
		if delete(w.copies, at); next != nil {
			w.copies[at] = next[0]
		}
	})
	return old
}

// problems returns the text and the advice of each problem, after the cluster has had time to see it.
func (w *world) problems() string {
	time.Sleep(2 * ttl)
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	var lines []string
	for _, m := range o.Machines {
		o.Notices = append(o.Notices, m.Conditions.Findings(m.Name())...)
	}
	for _, n := range o.Findings() {
		if n.Problem {
			lines = append(lines, n.Message()+" | "+n.Advice)
		}
	}
	return strings.ReplaceAll(strings.Join(lines, "\n"), "\n  ", " ")
}

const (
	db        = "db.container"
	dbOnM1    = "-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\nVolume=/srv/wal:/wal\n[X-Fleet]\nPrefer=hostname=m1\n"
	appOfDB   = "-- app.service --\n[Unit]\nRequires=db.service\n[Service]\nExecStart=/app\n[X-Model]\nNeeds=db.container\n"
	isMissing = "db.container: waits for its data on m1: volume rows is missing"
)

func TestAUnitWaitsForItsOwnData(t *testing.T) {
	faults := map[string]struct {
		next []dataCopy
		want string
	}{
		"removed":   {nil, "is missing"},
		"empty":     {[]dataCopy{{}}, "is missing: its place has other files, or none"},
		"older":     {[]dataCopy{{mark: "1999-12-31T00:00:00Z/X"}}, "is an old copy, which came here at 1999-12-31T00:00:00Z"},
		"newer":     {[]dataCopy{{mark: "2001-01-01T00:00:00Z/X"}}, "is newer than its record.*"},
		"other NFS": {[]dataCopy{{foreign: true}}, "is missing.*"},
	}
	starts := map[string]func(w *world, harm func()){
		"boot":   func(w *world, harm func()) { w.powerOff("m1"); harm(); w.powerOn("m1") },
		"outage": func(w *world, harm func()) { w.powerOff("m1"); harm(); time.Sleep(time.Minute); w.powerOn("m1") },
		"start": func(w *world, harm func()) {
			for _, state := range []record.State{record.Loaded, record.Launched} {
				w.ok(errors.Join(w.reg.SetDesiredState(w.Context(), "app.service", state), w.reg.SetDesiredState(w.Context(), db, state)))
				if time.Sleep(2 * time.Second); state == record.Loaded {
					harm()
				}
			}
		},
		"crash": func(w *world, harm func()) {
			harm()
			w.locked(func() { m := w.machines["m1"]; m.set(m.units[db], "failed", "failed", "signal") })
		},
		"boot alone": func(w *world, harm func()) {
			harm()
			w.bootAlone("m1")
			w.want(w.activeOn("m1"), `\[\]`)
			notice := friend.Of(w.machines["m1"].agent).WaitingAlone()[0]
			w.want(notice.Text, `db.container waits for its data: volume rows is .*`)
			w.want(string(notice.Code)+" "+notice.Subject, "data-(missing|replaced) db.container")
			w.setCut("m1", false)
		},
	}
	for name, fault := range faults {
		for how, start := range starts {
			t.Run(name+"/"+how, func(t *testing.T) {
				t.Parallel()
				simulate(t, func(w *world) {
					w.written = map[string]int{}
					w.enableDisks()
					w.deploy(dbOnM1 + appOfDB)
					var right dataCopy
					start(w, func() { right = w.swap("m1", "rows", fault.next...) })
					w.want(w.problems(), ".*db.container: waits for its data on m1: volume rows "+fault.want+` \| .*fleetctl volume accept rows`)
					w.swap("m1", "rows", right)
					time.Sleep(time.Minute)
					w.want(w.problems()+w.where(db)+w.where("app.service"), "m1m1")
				})
			})
		}
	}
}

func TestATimerRestsWhileItsJobWaitsForData(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(dbOnM1 + "[Service]\nType=oneshot\n-- db.timer --\n[Timer]\nOnCalendar=daily\n")
		w.locked(func() {
			w.copies[place{machine: "m1", volume: "rows"}], w.copies[place{machine: "m1", volume: "/srv/wal"}] = dataCopy{}, dataCopy{}
		})
		time.Sleep(2 * time.Minute)
		right := w.swap("m1", "rows")
		time.Sleep(time.Minute)
		w.want(w.problems(), "(?s)"+isMissing+".*")
		w.want(w.activeOn("m1"), `\[\]`)
		w.swap("m1", "rows", right)
		time.Sleep(time.Minute)
		w.want(fmt.Sprint(w.problems(), w.activeOn("m1")), `\[db.timer\]`)
	})
}

func TestAUserAcceptsTheLossOfData(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(dbOnM1)
		w.powerOff("m1")
		old := w.swap("m1", "rows")
		w.powerOn("m1")
		w.want(w.problems(), isMissing+".*")
		_, err := w.apply(files(dbOnM1), deploy.PlanOptions{})
		w.want(err, ".*waits for its data.*volume rows is missing")
		w.ok(w.client.AcceptVolume(w.Context(), "rows", "m1", "m1"))
		w.want(w.problems()+w.where(db), "m1")

		w.powerOff("m1")
		w.swap("m1", "rows", old)
		w.powerOn("m1")
		w.want(w.problems(), ".*volume rows is an old copy.*")
	})
}

func TestAUserBringsDataToAnotherMachine(t *testing.T) {
	simulate(t, func(w *world) {
		w.written = map[string]int{}
		w.deploy(dbOnM1 + appOfDB)
		w.want(w.client.AcceptVolume(w.Context(), "rows", "m1", "m2"), ".*db.container writes the data on m1.*")
		w.powerOff("m1")
		time.Sleep(2 * ttl)
		w.swap("m2", "rows", dataCopy{starts: 1})
		w.ok(w.client.AcceptVolume(w.Context(), "rows", "m1", "m2"))
		w.want(w.problems(), ".*waits for its data on m2: volume /srv/wal is missing.*")
		w.swap("m2", "/srv/wal", dataCopy{starts: 1})
		w.powerOn("m1")
		w.want(w.problems()+w.where(db)+w.where("app.service"), "m2m2")
	})
}

func TestARunningUnitOutlivesTheLossOfItsMark(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableHealing()
		w.deploy(dbOnM1)
		w.swap("m1", "rows", dataCopy{})
		time.Sleep(time.Minute)
		w.want(w.problems(), "db.container on m1: volume rows is missing.*; the unit will not start again.*")
		w.powerOn("m1")
		w.want(w.problems(), "db.container on m1: volume rows is missing.*")
		w.want(w.startsOf(db), "1")
		w.locked(func() { m := w.machines["m1"]; m.set(m.units[db], "activating", "auto-restart", "signal") })
		w.want(w.problems()+w.where(db), isMissing+".*accept rows")
	})
}

func TestAStartMayMountItsData(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(dbOnM1 + "[X-Model]\nMounts=yes\n")
		w.powerOff("m1")
		right := w.swap("m1", "/srv/wal", dataCopy{})
		w.locked(func() { w.hidden = map[place]dataCopy{{"m1", "/srv/wal"}: right} })
		w.powerOn("m1")
		w.want(w.problems()+w.where(db), "m1")

		w.powerOff("m1")
		w.swap("m1", "/srv/wal", dataCopy{})
		w.locked(func() { w.hidden = nil })
		w.powerOn("m1")
		time.Sleep(5 * time.Minute)
		w.want(w.problems()+w.where(db), ".*volume /srv/wal is missing.*accept /srv/wal")
		w.want(w.startsOf(db), "3")
	})
}

func TestDataWithoutMarksIsTakenAsItIs(t *testing.T) {
	simulate(t, func(w *world) {
		w.swap("m1", "/srv/wal", dataCopy{foreign: true})
		w.setMarks("m1", false) // as in an earlier release
		w.deploy(dbOnM1)
		w.setMarks("m1", true)
		w.want(w.problems()+w.where(db)+fmt.Sprint(w.startsOf(db)), "m11")
		volumes, err := w.client.Volumes(w.Context())
		w.ok(err)
		w.want(volumes[0].Epoch+" "+volumes[1].Epoch, `unmarked 2000-\S+`)

		w.powerOff("m1")
		w.powerOn("m1")
		w.want(w.problems()+w.where(db), "m1")
		w.powerOff("m1")
		w.swap("m1", "/srv/wal", dataCopy{}) // the folder below the mount
		w.powerOn("m1")
		w.want(w.problems(), ".*volume /srv/wal is missing.*")
	})
}

// setMarks restarts a daemon with or without unit.Containers.
func (w *world) setMarks(id string, on bool) {
	w.configure = func(cfg *agent.Config) {
		if !on {
			cfg.Runner = struct{ unit.Runner }{cfg.Runner}
		}
	}
	w.powerOn(id)
	time.Sleep(time.Second)
}

func TestACacheMayBeLost(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(dbOnM1 + "Pin=no\n")
		w.powerOff("m1")
		w.locked(func() { maps.DeleteFunc(w.copies, func(place, dataCopy) bool { return true }) })
		w.powerOn("m1")
		w.want(w.problems()+w.where(db), "m1")
	})
}

func TestTheStatusNamesTheWaysOutWhenDataWithoutCopiesIsLost(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(dbOnM1 + appOfDB + onM1("pin", "Pin=first"))
		w.powerOff("m1")
		time.Sleep(time.Minute)
		const waysOut = `[^\n]*\| Bring m1 back\.[^\n]*volume accept [^\n]*volume import [^\n]*volume forget [^\n]*: /srv/wal, rows\n`
		w.want(w.problems(), "app.service: "+waysOut+"db.container: "+waysOut+"pin.service: .*See: fleetctl explain pin.service")

		w.ok(w.reg.ForgetVolume(w.Context(), "/srv/wal", "m1"))
		w.want(w.problems(), ".*volume accept rows MACHINE.*volume import rows FILE.*volume forget rows\n.*")
	})
}
