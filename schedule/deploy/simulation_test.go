package deploy_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var seeds = flag.Int("deploy.seeds", 3, "number of simulated clusters")

// Random applications go through applies, rollouts, moves, reboots, partitions and losses of machines
// and engines. The seed fixes these events; the order of goroutines varies. The invariants:
//
//  1. A unit never starts away from its data or on an old copy, and not beside its old copy unless a machine is cut off.
//  2. A unit whose verdict is OK works. An apply that succeeds has reached its goal.
//  3. When the faults end, all units run, and then nothing moves.
//  4. A rollout or a move that breaks a unit goes back.
//  5. Only a rollout changes the image of a unit, although its tag moves all the time.
//  6. The store has only the present and the previous file of each unit.
//  7. A disk that would fail a unit is reported before it does.
func TestSimulatedClustersKeepTheInvariants(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(w *world) {
				w.noLeases.Store(seed%3 == 2)
				(&simulation{world: w, Rand: rand.New(rand.NewPCG(uint64(seed), 0))}).run()
			})
		})
	}
}

type simulation struct {
	*world
	*rand.Rand
	down    string // machine without power, or ""
	drained string
	counter int
	bad     []string // machines on which all units have failed for a while
}

// application is a folder whose units are all tied, directly or not.
type application struct {
	name  string
	dir   fstest.MapFS
	units []string // containers
}

func (a *application) add(file, format string, args ...any) {
	var text []byte
	if f := a.dir[file]; f != nil {
		text = slices.Clone(f.Data)
	}
	a.dir[file] = &fstest.MapFile{Data: fmt.Appendf(text, format+"\n", args...)}
}

func (s *simulation) pick(list ...string) string { return list[s.IntN(len(list))] }

func (s *simulation) newName(a *application) string {
	s.counter++
	return fmt.Sprint(s.pick("a", "k", "z"), s.counter, "-", a.name) // in any order of the alphabet
}

// addData mounts new data, in one of the ways that Quadlet has.
func (s *simulation) addData(a *application, units ...string) {
	name := s.newName(a)
	source := s.pick(name, name+".volume", "/srv/"+name, "./"+name)
	a.add(name+".volume", "[Volume]")
	a.add(name+"/seed", "text")
	for _, u := range units {
		a.add(s.pick(u, u+".d/data.conf"), s.pick("[Container]\nVolume=%s:/data", "[Container]\nMount=type=bind,src=%s,dst=/data"), source)
		a.add(u, "[X-Model]\nData=%s", name)
	}
}

func (s *simulation) addUnit(a *application) string {
	u := s.newName(a) + ".container"
	a.add(u, "[Container]\nImage=x\n[X-Model]\nStopTime=%s", s.pick("0s", "0s", "3s"))
	if a.units = append(a.units, u); s.IntN(6) == 0 {
		s.addData(a, u)
	}
	if len(a.units) == 1 {
		return u
	}
	pair := []string{u, s.pick(a.units[:len(a.units)-1]...)}
	s.Shuffle(2, func(i, j int) { pair[i], pair[j] = pair[j], pair[i] })
	switch service := strings.TrimSuffix(pair[1], ".container") + ".service"; s.IntN(7) {
	case 0:
		s.addData(a, pair...)
	case 1, 2:
		a.add(a.name+".network", "[Network]")
		a.add(pair[0], "[Container]\nNetwork=%s.network\n[X-Model]\nNear=%s", a.name, pair[1])
		a.add(pair[1], "[Container]\nNetwork=%s.network", a.name)
	default:
		a.add(pair[0], "[Unit]\n%s=%s\nAfter=%[2]s\n[X-Model]\nNeeds=%s", s.pick("Requires", "BindsTo"), service, pair[1])
	}
	return u
}

func (s *simulation) run() {
	s.locked(func() { s.written = map[string]int{} })
	if s.IntN(4) > 0 {
		s.enableHealing()
	}
	var apps []*application
	for _, name := range []string{"blog", "shop", "wiki"} {
		a := &application{name: name, dir: fstest.MapFS{}}
		for range 1 + s.IntN(3) {
			s.addUnit(a)
		}
		if s.IntN(2) == 0 {
			a.add(name+".timer", "[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=%s.service", name)
			a.add(name+".service", "[Service]\nType=oneshot")
		}
		apps = append(apps, a)
		s.mustApply(a)
	}
	for i := range 14 {
		s.push("x", fmt.Sprint("v", i+2))
		s.step(apps[s.IntN(len(apps))], s.pick("m1", "m2", "m3"))
		s.check(s.down == "" && s.drained == "")
	}
	s.heal()
	before := s.countStarts()
	if time.Sleep(2 * time.Minute); s.countStarts() != before {
		s.Errorf("units start without a fault:\nbefore %s\nafter  %s", before, s.countStarts())
	}
	if units := s.count("job"); max(s.count("unit"), s.count("images")) > 2*units {
		s.Errorf("%d units have %d files and %d records of images", units, s.count("unit"), s.count("images"))
	}
	if strings.Contains(before, ".service") {
		s.Errorf("the job of a timer has run: %s", before)
	}
}

func (s *simulation) step(a *application, machine string) {
	ctx, u := s.Context(), s.pick(a.units...)
	event := s.pick("upgrade", "data", "grow", "bad version", "bad unit", "destroy", "drain", "loss", "loss in a rollout", "restart", "soft reboot", "heal",
		"partition", "reboot", "bad update", "bad machine", "fault in a move", "fault in a move", "restart of units", "pull", "bad pull",
		"lost volume", "stale volume", "read-only disk")
	s.Log(event, u, machine)
	switch event {
	case "upgrade", "data":
		if a.add(u, "[Container]\nLabel=v"); event == "data" {
			s.addData(a, u)
		}
		if err := s.tryApply(a); s.down+s.drained == "" {
			s.ok(err)
		}
	case "grow":
		s.heal()
		s.addUnit(a)
		s.mustApply(a)
	case "pull", "bad pull":
		if s.heal(); event == "bad pull" {
			s.push("x", "bad")
		}
		if _, err := s.apply(a.dir, deploy.PlanOptions{Pull: true}); (err == nil) != (event == "pull") {
			s.Fatalf("%s: got %v", event, err)
		}
		s.locked(func() { maps.DeleteFunc(s.localTag, func(_ [2]string, image string) bool { return image == "x-bad" }) })
	case "bad version", "bad unit":
		s.heal()
		s.mustApply(a)
		bad, fault := &application{name: a.name, dir: maps.Clone(a.dir)}, s.pick("reject", "exit", "quit", "loop", "hang", "poison")
		if event == "bad unit" {
			u = "bad.container"
			s.locked(func() { delete(s.last, u) })
			bad.add(u, "[Container]\nImage=x\n[X-Model]\n%s", s.pick("", "Needs=missing.service"))
		}
		isNeeded := slices.ContainsFunc(a.units, func(v string) bool { return strings.Contains(string(a.dir[v].Data), "Needs="+u) })
		if fault == "poison" && !isNeeded {
			fault = "exit"
		}
		if bad.add(u, "[X-Model]\nFault=%s", fault); s.tryApply(bad) == nil {
			s.Fatalf("apply succeeds although %s has the fault %s", u, fault)
		}
		if s.check(false); event == "bad unit" {
			s.ok(s.client.DestroyUnit(ctx, u))
		}
	case "destroy":
		s.heal()
		for _, u := range a.units {
			s.ok(s.client.DestroyUnit(ctx, u))
		}
		time.Sleep(time.Duration(s.IntN(3000)) * time.Millisecond)
		s.locked(func() {
			maps.DeleteFunc(s.last, func(name string, _ start) bool { return slices.Contains(a.units, name) })
		})
		s.mustApply(a)
	case "drain":
		if s.drained == "" && machine != s.down {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			s.drained = machine
			s.ok(s.client.Drain(ctx, machine))
		}
	case "loss", "loss in a rollout":
		if s.down != "" {
			return
		}
		var applying sync.WaitGroup
		if event != "loss" {
			a.add(u, "[Container]\nLabel=v")
			applying.Go(func() { _, _ = s.apply(a.dir, deploy.PlanOptions{}) }) // either result is right
			time.Sleep(time.Duration(s.IntN(3000)) * time.Millisecond)
		}
		s.down = machine
		s.powerOff(machine)
		applying.Wait()
	case "restart", "soft reboot":
		if machine == s.down {
			return
		}
		if s.daemons[machine](); event == "soft reboot" {
			s.softReboot(machine)
		}
		s.powerOn(machine)
	case "partition":
		if s.down == "" {
			s.down = machine
			s.setCut(machine, true)
		}
	default:
		s.heal()
		s.operate(event, a, machine)
	}
}

// operate has the events that begin in a healthy cluster.
func (s *simulation) operate(event string, a *application, other string) {
	ctx, cancel := context.WithTimeout(s.Context(), 10*time.Minute)
	defer cancel()
	machine, isFree := s.where(a.units[0]), !a.hasData()
	switch event {
	case "reboot", "bad update":
		s.ok(s.client.Drain(ctx, machine))
		s.powerOff(machine)
		s.setBroken(machine, event == "bad update")
		time.Sleep(time.Duration(s.IntN(20)) * time.Second)
		s.powerOn(machine)
		time.Sleep(time.Second)
		err := s.client.Undrain(ctx, machine)
		on := s.where(a.units[0])
		if isGood := event == "reboot"; isGood && err != nil || isFree && (on == "" || (on == machine) != isGood || errors.Is(err, api.ErrMoveFailed) == isGood) {
			s.Fatalf("after the %s of %s: %v, and %s works on %q", event, machine, err, a.units[0], on)
		}
		s.repair(machine)
	case "bad machine":
		s.setBroken(machine, true)
		time.Sleep(75 * time.Second)
		s.bad = slices.Compact(slices.Sorted(slices.Values(append(s.bad, machine))))
		if len(s.bad) == 3 && strings.Contains(fmt.Sprint(s.notices()), a.name+".container keeps failing, and is retried less and less often") {
			time.Sleep(2 * time.Minute) // a unit that has failed everywhere pauses before its second round
		}
		if on := s.where(a.units[0]); s.heals && isFree && on == "" {
			s.Fatalf("%s has not left %s", a.units[0], machine)
		}
		s.repair(machine)
	case "fault in a move":
		s.ok(s.client.SetMachineState(ctx, machine, schedule.Draining))
		time.Sleep(time.Duration(s.IntN(6000)) * time.Millisecond)
		leader, err := s.reg.Leader(ctx)
		s.ok(err)
		switch s.down = s.pick(leader.Machine, other); s.pick("daemon", "power", "link") {
		case "daemon":
			s.powerOn(s.down)
		case "power":
			s.powerOff(s.down)
		default:
			s.setCut(s.down, true)
		}
		time.Sleep(time.Minute)
		if on := s.where(a.units[0]); isFree && len(on) != len("m1") {
			s.Fatalf("%s works on %q after a fault of %s in the drain of %s", a.units[0], on, s.down, machine)
		}
		s.ok(s.client.SetMachineState(ctx, machine, schedule.Open))
	case "lost volume", "stale volume":
		s.harmVolume(event, machine)
	case "read-only disk":
		s.setReadOnly(true, other)
		s.want(s.problems(), other+" cannot run containers: .*")
		const name = "new.container"
		s.locked(func() { delete(s.last, name) })
		s.launch(name, "[Container]\nImage=x")
		if time.Sleep(ttl); s.where(name) == "" || s.where(name) == other && s.countFit() > 0 {
			s.Fatalf("a new unit works on %q, although the disk of %s is read-only", s.where(name), other)
		}
		s.ok(s.client.DestroyUnit(ctx, name))
		s.setReadOnly(false, other)
	case "restart of units":
		s.ok(s.client.Restart(ctx, a.units, nil))
	}
}

func (s *simulation) countFit() int {
	machines, err := s.reg.Machines(s.Context())
	s.ok(err)
	return len(slices.DeleteFunc(machines, func(m record.Machine) bool { return len(m.Conditions) > 0 }))
}

// harmVolume takes a volume from a machine, or replaces it by an older copy, until the status has told so.
func (s *simulation) harmVolume(event, machine string) {
	volumes, err := s.reg.Volumes(s.Context())
	s.ok(err)
	o, err := s.reg.Overview(s.Context())
	s.ok(err)
	volumes = slices.DeleteFunc(volumes, func(v record.Volume) bool {
		return v.Machine != machine || !slices.ContainsFunc(o.Units, func(u record.UnitSummary) bool {
			return slices.ContainsFunc(u.Profile.Volumes, func(used unit.Volume) bool { return used.Name == v.Name })
		})
	})
	if len(volumes) == 0 {
		return
	}
	name, want := volumes[s.IntN(len(volumes))].Name, "is missing"
	right := s.swap(machine, name)
	if event == "stale volume" {
		s.swap(machine, name, dataCopy{mark: "1999/X", starts: right.starts - 1})
		want = "is an old copy"
	}
	if s.IntN(2) == 0 { // else the unit runs on
		s.powerOff(machine)
		s.powerOn(machine)
	}
	time.Sleep(time.Minute)
	s.want(s.problems(), ".*volume "+name+" "+want+".*")
	s.check(false)
	s.swap(machine, name, right)
}

func (a *application) hasData() bool {
	return slices.ContainsFunc(a.units, func(u string) bool { return strings.Contains(string(a.dir[u].Data), "Data=") })
}

// repair ends the fault of a machine. Without healing, its failed units need a reboot.
func (s *simulation) repair(machine string) {
	if s.setBroken(machine, false); s.heals {
		time.Sleep(3 * time.Minute)
	} else {
		s.powerOff(machine)
		s.powerOn(machine)
	}
}

// softReboot stops all units, but keeps them loaded.
func (w *world) softReboot(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.machines[id]
	for _, u := range m.units {
		m.stop(u)
	}
	m.booted = time.Now()
	m.notify()
}

func (s *simulation) heal() {
	if s.down != "" {
		if s.isCut(s.down) {
			s.setCut(s.down, false)
		} else {
			s.powerOn(s.down)
		}
		time.Sleep(2 * time.Second)
	}
	if s.drained != "" {
		s.ok(s.client.Undrain(s.Context(), s.drained))
	}
	s.down, s.drained = "", ""
	s.check(true)
}

func (s *simulation) tryApply(a *application) error {
	s.Helper()
	_, err := s.apply(a.dir, deploy.PlanOptions{})
	if errors.Is(err, context.DeadlineExceeded) {
		s.Fatal("apply does not end")
	}
	for _, u := range a.units {
		if on := s.where(u); err == nil && len(on) != len("m1") {
			s.Fatalf("apply has succeeded, but %s works on %q", u, on)
		}
	}
	return err
}

func (s *simulation) mustApply(a *application) {
	s.Helper()
	s.ok(s.tryApply(a))
}

// check waits until the cluster has noticed the last event, and compares its status with the truth.
func (s *simulation) check(mustWork bool) {
	s.Helper()
	time.Sleep(3 * ttl)
	status, err := s.client.Status(s.Context())
	s.ok(err)
	for name, u := range status.Units {
		if on := s.where(name); u.DesiredState == record.Launched && u.Verdict.OK && on != u.Verdict.Machine {
			s.Fatalf("the status says that %s %s, but it works on %q", name, u.Verdict.On(u.Verdict.Machine), on)
		}
		if mustWork && !u.Verdict.OK {
			s.Fatalf("without a fault, %s %s", name, u.Verdict.On(u.Verdict.Machine))
		}
	}
}
