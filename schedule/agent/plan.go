package agent

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// operation is a method of unit.Runner. An iteration runs the operations in this
// order.
type operation int

const (
	unload operation = iota
	load
	stop
	start
	prepare // of a unit that needs no other task
)

func (op operation) String() string {
	return [...]string{"unload", "load", "stop", "start", "prepare"}[op]
}

// task is one operation on one unit.
type task struct {
	op     operation
	unit   string
	reason string // for the log
}

// plan returns the tasks that lead from the actual to the desired state, sorted
// by operation and unit.
//
//	desired             actual              tasks
//	none, or paused     loaded              unload
//	loaded or launched  none                load, start if launched
//	loaded or launched  loaded, other hash  unload, load, start if launched
//	launched            not started         start
//	loaded              started             stop
func plan(desired map[string]desiredUnit, actual map[string]unit.State) []task {
	var tasks []task
	add := func(op operation, name, reason string) { tasks = append(tasks, task{op, name, reason}) }
	for name, u := range desired {
		s, loaded := actual[name]
		launch := u.DesiredState == record.Launched
		switch {
		case u.paused && loaded:
			add(unload, name, "unit has a move: "+string(u.Move.Cause))
			continue
		case u.paused, u.Stored.Leaving != "" && !loaded:
			continue
		case !loaded:
			add(load, name, "unit scheduled here but not loaded")
		case s.Hash != u.Hash:
			add(unload, name, "unit loaded but hash differs to expected")
			add(load, name, "unit loaded but hash differs to expected")
		case launch && !s.Started:
			add(start, name, "unit currently loaded but desired state is launched")
			continue
		case !launch && s.Started:
			add(stop, name, "unit currently launched but desired state is loaded")
			continue
		default:
			continue
		}
		if launch {
			add(start, name, "unit scheduled here and desired state is launched")
		}
	}
	for name := range actual {
		if _, ok := desired[name]; !ok {
			add(unload, name, "unit loaded but not scheduled here")
		}
	}
	slices.SortFunc(tasks, func(a, b task) int {
		return cmp.Or(cmp.Compare(a.op, b.op), cmp.Compare(a.unit, b.unit))
	})
	return tasks
}

// desiredUnit is a unit that should be loaded on the machine. Its File and Hash
// are those that the Runner gets.
type desiredUnit struct {
	record.Unit
	stored unit.Hash  // of the file in the registry; the agent publishes it
	source *unit.File // the file in the registry
	paused bool       // a move keeps it off this machine for now

	barrier string // see Config.Host.Barrier

	successor string // see loadedFile
}

func desire(u record.Unit, machine string) desiredUnit {
	d := desiredUnit{Unit: withPorts(u), stored: u.Hash, source: u.File, paused: u.PausedOn(machine)}
	if twin.IsStandIn(u.Name) {
		d.Hash = d.File.Hash()
	}
	return d
}

// original returns the unit as it is in the registry.
func (u desiredUnit) original() record.Unit {
	u.File, u.Hash = u.source, u.stored
	return u.Unit
}

// desiredUnits returns the units that should be loaded on the machine, by name.
func desiredUnits(machine record.Machine, units []record.Unit) map[string]desiredUnit {
	desired := map[string]desiredUnit{}
	for _, u := range layout.Assigned(machine, units) {
		desired[u.Name] = desire(u, machine.ID)
	}
	return desired
}

// withPorts adds the ports that the engine has assigned to the environment of a
// service: PORT0=8000, PORT1=8001 and so on. This changes the hash, so the
// service restarts when its ports change.
func withPorts(u record.Unit) record.Unit {
	if len(u.Ports) == 0 || unit.Name(u.Name).Suffix() != ".service" {
		return u
	}
	var variables []string
	for i, p := range u.Ports {
		variables = append(variables, fmt.Sprintf("PORT%d=%d", i, p))
	}
	return withServiceOption(u, "Environment", variables)
}

// withServiceOption adds a line to the section [Service] for each value.
func withServiceOption(u record.Unit, name string, values []string) record.Unit {
	return withOption(u, "Service", name, values)
}

func withOption(u record.Unit, section, name string, values []string) record.Unit {
	if len(values) == 0 {
		return u
	}
	options := u.File.Options()
	for _, value := range values {
		options = append(options, unit.Option{Section: section, Name: name, Value: value})
	}
	if f, err := unit.NewFile(options); err == nil { // the options come from a valid file
		u.File, u.Hash = f, f.Hash()
	}
	return u
}
