package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/testing/containertest"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// model is the systemd of one simulated machine. So that it shares no mistake with the code under test, it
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
type model struct {
	*world
	unit.Runner // the same as memory, without the optional interfaces
	containertest.Base

	memory *memory.Runner
	id     string
	units  map[string]*modelUnit
	booted time.Time // all units depend on this event, as on sysinit.target
	agent  *agent.Agent
	pins   map[string]unit.Images // by unit
	isOld  bool                   // its agent knows no images
}

var _ unit.Containers = (*model)(nil)

func newModel(w *world, id string) *model {
	runner := memory.New()
	return &model{world: w, Runner: runner, memory: runner, id: id, units: map[string]*modelUnit{}, pins: map[string]unit.Images{}, booted: time.Now()}
}

type modelUnit struct {
	unit.State
	file      *unit.File
	unloading bool
	frozen    bool
	machine   *model
	image     string
}

func (u *modelUnit) get(key string) []string { return u.file.Values("X-Model", key) }

func (u *modelUnit) fault() string {
	m := u.machine
	isDamaged := len(m.damaged) > 0 && m.damaged[[2]string{m.id, m.pins[u.Name][u.file.Value("Container", "Image")].ID}]
	lacksRoom := u.get("Writes") != nil && (m.noRoom[m.id] || m.cannotWrite != nil && m.cannotWrite(u))
	if m.broken[m.id] || strings.Contains(u.image, "bad") || isDamaged || lacksRoom {
		return "exit"
	}
	return u.file.Value("X-Model", "Fault")
}

func (m *model) Fetch(_ context.Context, u unit.Unit) error {
	if u.File.Value("Container", "Image") == "missing" {
		return errors.New("no such image")
	}
	return nil
}

func (m *model) HealthCheck(name string) func(context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := m.units[name]
	if u == nil || u.get("Check") == nil {
		return nil
	}
	return func(context.Context) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if u.frozen {
			return errors.New("timeout")
		}
		if warmUp, _ := time.ParseDuration(u.file.Value("X-Model", "WarmUp")); time.Since(u.Since) < warmUp {
			return unit.ErrStarting
		}
		return nil
	}
}

func (m *model) set(u *modelUnit, active, sub, result string) {
	u.Active, u.Sub, u.Result, u.Since = active, sub, result, time.Now()
	m.notify()
}

// notify shows the states to the agent.
func (m *model) notify() {
	states := make([]unit.State, 0, len(m.units))
	for _, u := range m.units {
		states = append(states, u.State)
	}
	if err := m.memory.SetStates(states...); err != nil {
		m.Error(err)
	}
}

func (m *model) each(op string, names []string, do func(*modelUnit) error) (err error) {
	m.awaitResume(m.id)
	m.mu.Lock()
	defer m.mu.Unlock()
	defer m.notify()
	for _, name := range names {
		failure := unit.ErrNotLoaded
		if u := m.units[name]; u != nil {
			failure = do(u)
		}
		if failure != nil {
			err = errors.Join(err, &unit.RunError{Op: op, Unit: name, Err: failure})
		}
	}
	return err
}

func (m *model) Load(ctx context.Context, units ...unit.Unit) (err error) {
	m.awaitResume(m.id)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range units {
		loaded := &modelUnit{State: unit.State{Name: u.Name, Hash: u.File.Hash(), Load: "loaded"}, file: u.File, machine: m}
		if loaded.fault() == "reject" {
			err = errors.Join(err, &unit.RunError{Op: "load", Unit: u.Name, Err: errors.New("bad setting")})
			continue
		}
		err = errors.Join(err, m.memory.Load(ctx, u))
		if running := m.units[u.Name]; running != nil && running.IsActive() {
			running.Hash = loaded.Hash
			running.file = u.File
			m.notify()
			continue
		}
		if loaded.get("Private") != nil {
			loaded.Private = netip.AddrFrom4([4]byte{10, m.id[1], 0, byte(len(u.Name))})
		}
		m.units[u.Name] = loaded
		m.set(loaded, "inactive", "dead", "success")
	}
	return err
}

func (m *model) Unload(_ context.Context, names ...string) error {
	return m.each("unload", names, func(u *modelUnit) error {
		u.Started, u.unloading = false, true
		delete(m.pins, u.Name)
		m.stop(u)
		return nil
	})
}

func (m *model) Stop(_ context.Context, names ...string) error {
	return m.each("stop", names, func(u *modelUnit) error { u.Started = false; m.stop(u); return nil })
}

func (m *model) stop(u *modelUnit) {
	if u.Pending = false; u.IsActive() || u.Active == "activating" {
		m.set(u, "deactivating", "stop", "success")
	}
	for _, other := range m.units {
		if slices.Contains(other.get("Needs"), u.Name) {
			m.stop(other)
		}
	}
}

func (m *model) Start(_ context.Context, names ...string) error {
	return m.each("start", names, func(u *modelUnit) error {
		jobs := []*modelUnit{u}
		for i := 0; i < len(jobs); i++ {
			for j, name := range slices.Concat(jobs[i].get("Needs"), jobs[i].get("Loads")) {
				if m.units[name] == nil || m.units[name].unloading {
					return fmt.Errorf("unit %s not found", name)
				}
				if j < len(jobs[i].get("Needs")) {
					jobs = append(jobs, m.units[name])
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
func (m *model) tick() {
	for _, name := range slices.Sorted(maps.Keys(m.units)) {
		u := m.units[name]
		needs := func(is func(*modelUnit) bool) bool {
			return slices.ContainsFunc(u.get("Needs"), func(name string) bool { return m.units[name] == nil || is(m.units[name]) })
		}
		switch age := time.Since(u.Since); {
		case u.Active == "deactivating":
			if slow, _ := time.ParseDuration(u.file.Value("X-Model", "StopTime")); age < slow {
				break
			}
			if result := u.get("StopResult"); result != nil {
				m.set(u, "failed", "failed", result[0])
			} else {
				m.set(u, "inactive", "dead", "success")
			}
		case u.unloading:
			delete(m.units, name)
			_ = m.memory.Unload(m.Context(), name) // never fails
		case u.Pending && needs(func(d *modelUnit) bool { return d.IsDown() }):
			u.Pending = false
			m.set(u, "inactive", "dead", "dependency")
		case u.get("RunTime") != nil:
			m.tickJob(u)
		case u.Pending && !needs(func(d *modelUnit) bool { return !d.IsActive() }):
			u.Pending, u.Restarts, u.LastStart = false, 0, time.Now()
			m.set(u, "activating", "start-pre", "success")
			m.noteStart(m.id, u)
			m.chooseImage(u)
			m.useVolumes(u)
		case u.Sub == "auto-restart":
			u.Restarts++
			m.set(u, "active", "running", "success")
		case u.Active == "activating" && u.fault() != "hang":
			m.set(u, "active", "running", "success")
		case !u.IsActive() || age < 2*time.Second:
		case u.fault() == "exit" || needs(func(d *modelUnit) bool { return d.fault() == "poison" }):
			m.set(u, "failed", "failed", "exit-code")
		case u.fault() == "quit":
			m.set(u, "inactive", "dead", "success")
		case u.fault() == "loop":
			m.set(u, "activating", "auto-restart", "exit-code")
		}
	}
}

// States waits for the end of a tick.
func (m *model) States(ctx context.Context) ([]unit.State, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.memory.States(ctx)
}

func (m *model) Dependencies(context.Context, string) ([]unit.State, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return []unit.State{{Name: "sysinit.target", Active: "active", Since: m.booted}}, nil
}
