package fakecluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// Model is the systemd of one simulated machine. So that it shares no mistake with the code under test, it
// takes the truth about a unit from a section of its own:
//
//	[X-Model]
//	Needs=db.container   must be loaded and active before the start; its stop also stops this unit
//	Loads=job.service    must be loaded
//	Near=db.container    the unit is of use only on the same machine
//	Data=NAME            the unit writes this data
//	Fault=               reject, exit, quit (with 0), loop, hang, or poison (breaks the units that need it)
//	Check=               any value adds a health check, which fails while the process is frozen
//	WarmUp=8s            the check passes only after this time
//	Mounts=              any value lets the start mount the volumes
//	Stateless=           any value lets a second copy run
//	Migrates=rows        the start changes the live data of this volume, see pools.migrate
//	Schema=3             the job brings the data of the simulation to this version
//	Writes=              any value lets it exit on a full disk
//	Private=             any value gives it a private address
//	Busy=10m             it uses the processor for this time after its start
//	Listens=ADDRESS      it listens there, and not on its port
//	StopTime=8s
//	StopResult=signal    a stop leaves the unit failed, with this result
//	RunTime=8s           the unit is a job that takes this time
//
// It adds time and dependencies to a Runner in memory, from which the agent reads the states.
// All fields are guarded by world.mu.
type Model struct {
	*World
	unit.Runner // the same as memory, without the optional interfaces
	containertest.Base

	memory *memory.Runner
	ID     string
	Units  map[string]*ModelUnit
	booted time.Time // all units depend on this event, as on sysinit.target
	Agent  *agent.Agent
	pins   map[string]unit.Images // by unit
	IsOld  bool                   // its agent knows no images
}

var _ unit.Containers = (*Model)(nil)

func NewModel(w *World, id string) *Model {
	runner := memory.New()
	return &Model{World: w, Runner: runner, memory: runner, ID: id, Units: map[string]*ModelUnit{}, pins: map[string]unit.Images{}, booted: time.Now()}
}

type ModelUnit struct {
	unit.State
	File      *unit.File
	unloading bool
	Frozen    bool
	Machine   *Model
	Former    netip.Addr // its private address as a stand-in
	image     string
}

func (u *ModelUnit) Get(key string) []string { return u.File.Values("X-Model", key) }

func (u *ModelUnit) Fault() string {
	m := u.Machine
	isDamaged := len(m.Damaged) > 0 && m.Damaged[[2]string{m.ID, m.pins[u.Name][u.File.Value("Container", "Image")].ID}]
	lacksRoom := u.Get("Writes") != nil && (m.NoRoom[m.ID] || m.cannotWrite != nil && m.cannotWrite(u))
	if m.Broken[m.ID] || strings.Contains(u.image, "bad") || isDamaged || lacksRoom {
		return "exit"
	}
	return u.File.Value("X-Model", "Fault")
}

func (m *Model) Fetch(_ context.Context, u unit.Unit) error {
	if u.File.Value("Container", "Image") == "missing" {
		return errors.New("no such image")
	}
	return nil
}

func (m *Model) HealthCheck(name string) func(context.Context) error {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	u := m.Units[name]
	if u == nil || u.Get("Check") == nil {
		return nil
	}
	return func(context.Context) error {
		m.Mu.Lock()
		defer m.Mu.Unlock()
		if u.Frozen {
			return errors.New("timeout")
		}
		if warmUp, _ := time.ParseDuration(u.File.Value("X-Model", "WarmUp")); time.Since(u.Since) < warmUp {
			return unit.ErrStarting
		}
		return nil
	}
}

func (m *Model) Set(u *ModelUnit, active, sub, result string) {
	u.Active, u.Sub, u.Result, u.Since = active, sub, result, time.Now()
	m.Notify()
}

// Notify shows the states to the agent.
func (m *Model) Notify() {
	states := make([]unit.State, 0, len(m.Units))
	for _, u := range m.Units {
		states = append(states, u.State)
	}
	if err := m.memory.SetStates(states...); err != nil {
		m.Error(err)
	}
}

func (m *Model) each(op string, names []string, do func(*ModelUnit) error) (err error) {
	m.awaitResume(m.ID)
	m.Mu.Lock()
	defer m.Mu.Unlock()
	defer m.Notify()
	for _, name := range names {
		failure := unit.ErrNotLoaded
		if u := m.Units[name]; u != nil {
			failure = do(u)
		}
		if failure != nil {
			err = errors.Join(err, &unit.RunError{Op: op, Unit: name, Err: failure})
		}
	}
	return err
}

func (m *Model) Load(ctx context.Context, units ...unit.Unit) (err error) {
	m.awaitResume(m.ID)
	m.Mu.Lock()
	defer m.Mu.Unlock()
	for _, u := range units {
		loaded := &ModelUnit{State: unit.State{Name: u.Name, Hash: u.File.Hash(), Load: "loaded"}, File: u.File, Machine: m}
		if loaded.Fault() == "reject" {
			err = errors.Join(err, &unit.RunError{Op: "load", Unit: u.Name, Err: errors.New("bad setting")})
			continue
		}
		err = errors.Join(err, m.memory.Load(ctx, u))
		if running := m.Units[u.Name]; running != nil && running.IsActive() {
			running.Hash = loaded.Hash
			running.File = u.File
			m.Notify()
			continue
		}
		if loaded.Get("Private") != nil {
			loaded.Private = m.privateAddress(u.Name)
		}
		m.Units[u.Name] = loaded
		m.Set(loaded, "inactive", "dead", "success")
	}
	return err
}

func (m *Model) privateAddress(name string) netip.Addr {
	return netip.AddrFrom4([4]byte{10, m.ID[1], 0, byte(len(name))})
}

func (m *Model) Redirect(context.Context, unit.Unit) error { return nil }

func (m *Model) Adopt(ctx context.Context, u unit.Unit) error {
	m.awaitResume(m.ID)
	m.Mu.Lock()
	defer m.Mu.Unlock()
	name := twin.StandIn(u.Name)
	run := m.Units[name]
	if run == nil {
		return errors.ErrUnsupported
	}
	if old := m.Units[u.Name]; old != nil {
		m.Errorf("%s takes over from its stand-in, but is still %s", u.Name, old.Active)
	}
	run.Former = run.Private
	run.Name, run.Hash, run.File, run.Private = u.Name, u.File.Hash(), u.File, m.privateAddress(u.Name)
	m.Units[u.Name] = run
	delete(m.Units, name)
	delete(m.pins, name)
	defer m.Notify()
	return errors.Join(m.memory.Unload(ctx, name), m.memory.Load(ctx, u))
}

func (m *Model) Unload(_ context.Context, names ...string) error {
	return m.each("unload", names, func(u *ModelUnit) error {
		u.Started, u.unloading = false, true
		delete(m.pins, u.Name)
		m.stop(u)
		return nil
	})
}

func (m *Model) Stop(_ context.Context, names ...string) error {
	return m.each("stop", names, func(u *ModelUnit) error { u.Started = false; m.stop(u); return nil })
}

func (m *Model) stop(u *ModelUnit) {
	if u.Pending = false; u.IsActive() || u.Active == "activating" {
		m.Set(u, "deactivating", "stop", "success")
	}
	for _, other := range m.Units {
		if slices.Contains(other.Get("Needs"), u.Name) {
			m.stop(other)
		}
	}
}

func (m *Model) Start(_ context.Context, names ...string) error {
	return m.each("start", names, func(u *ModelUnit) error {
		jobs := []*ModelUnit{u}
		for i := 0; i < len(jobs); i++ {
			for j, name := range slices.Concat(jobs[i].Get("Needs"), jobs[i].Get("Loads")) {
				if m.Units[name] == nil || m.Units[name].unloading {
					return fmt.Errorf("unit %s not found", name)
				}
				if j < len(jobs[i].Get("Needs")) {
					jobs = append(jobs, m.Units[name])
				}
			}
		}
		for _, job := range jobs {
			job.Pending = !job.IsActive() && job.Active != "activating"
		}
		u.Started, u.LastStart = true, time.Now()
		return nil
	})
}

// tick advances each unit by one step.
func (m *Model) tick() {
	for _, name := range slices.Sorted(maps.Keys(m.Units)) {
		u := m.Units[name]
		needs := func(is func(*ModelUnit) bool) bool {
			return slices.ContainsFunc(u.Get("Needs"), func(name string) bool { return m.Units[name] == nil || is(m.Units[name]) })
		}
		switch age := time.Since(u.Since); {
		case u.Active == "deactivating":
			if slow, _ := time.ParseDuration(u.File.Value("X-Model", "StopTime")); age < slow {
				break
			}
			if result := u.Get("StopResult"); result != nil {
				m.Set(u, "failed", "failed", result[0])
			} else {
				m.Set(u, "inactive", "dead", "success")
			}
		case u.unloading:
			delete(m.Units, name)
			_ = m.memory.Unload(m.Context(), name) // never fails
		case u.Pending && needs(func(d *ModelUnit) bool { return d.IsDown() }):
			u.Pending = false
			m.Set(u, "inactive", "dead", "dependency")
		case u.Get("RunTime") != nil:
			m.tickJob(u)
		case u.Pending && !needs(func(d *ModelUnit) bool { return !d.IsActive() }):
			u.Pending, u.Restarts, u.LastStart = false, 0, time.Now()
			m.Set(u, "activating", "start-pre", "success")
			m.noteStart(m.ID, u)
			m.chooseImage(u)
			m.useVolumes(u)
		case u.Sub == "auto-restart":
			u.Restarts++
			m.Set(u, "active", "running", "success")
		case u.Active == "activating" && u.Fault() != "hang":
			m.Set(u, "active", "running", "success")
		case !u.IsActive() || age < 2*time.Second:
		case u.Fault() == "exit" || needs(func(d *ModelUnit) bool { return d.Fault() == "poison" }):
			m.Set(u, "failed", "failed", "exit-code")
		case u.Fault() == "quit":
			m.Set(u, "inactive", "dead", "success")
		case u.Fault() == "loop":
			m.Set(u, "activating", "auto-restart", "exit-code")
		}
	}
}

// States waits for the end of a tick.
func (m *Model) States(ctx context.Context) ([]unit.State, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	return m.memory.States(ctx)
}

func (m *Model) Dependencies(context.Context, string) ([]unit.State, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	return []unit.State{{Name: "sysinit.target", Active: "active", Since: m.booted}}, nil
}
