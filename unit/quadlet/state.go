package quadlet

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"os"
	"slices"

	"github.com/strakeproject/strake/unit"
)

// quadlet is a loaded Quadlet file. Its exported fields are also stored as JSON in Config.Dir, for
// the next Runner. They are immutable.
type quadlet struct {
	Hash unit.Hash // of the unit file
	// Main is the service that is started and stopped.
	Main string
	// Containers are the services of containers and pods. They are never shared with another unit.
	// They include Main, unless the file is a volume, network, image or build.
	Containers []string
	// Shared are all other services. Several units can have the same volume, for example.
	Shared []string

	unloading bool // guarded by Runner.mu
}

func (q *quadlet) services() []string { return slices.Concat(q.Containers, q.Shared) }

func (q *quadlet) owns(service string) bool { return slices.Contains(q.Containers, service) }

// state returns the state of the unit from the states of its services. It returns false if the
// main service is not loaded.
func (q *quadlet) state(name string, services map[string]unit.State) (unit.State, bool) {
	state, ok := services[q.Main]
	if !ok {
		return unit.State{}, false
	}
	for _, service := range q.Containers {
		// A pod's service is "active" even if a container is still starting or has failed. Report
		// the state of that container instead.
		s := services[service]
		if state.Active == "active" && (s.Active == "activating" || s.Active == "failed") {
			state.Active, state.Sub, state.Result, state.ExitCode, state.Since = s.Active, s.Sub, s.Result, s.ExitCode, s.Since
		}
	}
	for _, service := range q.Shared {
		// If a dependency such as a volume fails, systemd leaves the main service "inactive".
		// Report the failure instead.
		if s := services[service]; state.Started && state.Active == "inactive" && s.Active == "failed" {
			state.Active, state.Sub, state.Result, state.ExitCode, state.Since = s.Active, s.Sub, "dependency", s.ExitCode, s.Since
		}
	}
	if !state.Started && state.Active == "failed" {
		// podman kills a container that ignores SIGTERM, and then exits with 137. This is not a failure
		// of a unit that had to stop.
		state.Active, state.Sub, state.Result = "inactive", "dead", "success"
	}
	state.Name, state.Hash = name, q.Hash
	return state, true
}

// merge replaces the states of generated services with one state per Quadlet file. The states of
// other units stay unchanged.
func (r *Runner) merge(services []unit.State) []unit.State {
	users := r.users()
	r.mu.Lock()
	defer r.mu.Unlock()
	rest := map[string]unit.State{}
	for _, s := range services {
		rest[s.Name] = s
	}
	all := maps.Clone(rest)
	var states []unit.State
	for name, q := range r.units {
		s, ok := q.state(name, all)
		for _, service := range q.services() {
			delete(rest, service)
			if remaining, loaded := all[service]; !ok && loaded && q.unloading && len(users[service]) == 0 {
				// The container is unloaded, but its volume is not yet.
				s, ok = remaining, true
				s.Name, s.Hash = name, q.Hash
			}
		}
		if ok {
			states = append(states, s)
		}
	}
	states = slices.AppendSeq(states, maps.Values(rest))
	slices.SortFunc(states, func(a, b unit.State) int { return cmp.Compare(a.Name, b.Name) })
	return states
}

// removeUnloaded deletes a Quadlet file once all its services are unloaded. After Unload it does
// not wait for services that other Quadlet files still use. The caller must hold r.files.
func (r *Runner) removeUnloaded(services []unit.State) {
	users := r.users()
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, q := range r.units {
		isLoaded := slices.ContainsFunc(services, func(s unit.State) bool {
			return slices.Contains(q.services(), s.Name) && (!q.unloading || len(users[s.Name]) == 0)
		})
		if !isLoaded {
			delete(r.units, name)
			_ = os.Remove(r.recordFile(name)) // a file that remains has no effect
			_ = os.RemoveAll(r.sourceDir(name))
		}
	}
}

// Watch implements [unit.Runner].
func (r *Runner) Watch(ctx context.Context) iter.Seq[unit.State] {
	return func(yield func(unit.State) bool) {
		services, last := map[string]unit.State{}, map[string]unit.State{}
		for changed := range r.runner.Watch(ctx) {
			services[changed.Name] = changed
			if changed.Load == "not-found" {
				delete(services, changed.Name)
			}
			current := map[string]unit.State{}
			for _, s := range r.merge(slices.Collect(maps.Values(services))) {
				current[s.Name] = s
				if last[s.Name] != s && !yield(s) {
					return
				}
			}
			for name, s := range last {
				if _, ok := current[name]; !ok {
					s.Load = "not-found"
					if !yield(s) {
						return
					}
				}
			}
			last = current
		}
	}
}
