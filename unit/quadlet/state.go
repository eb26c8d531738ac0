package quadlet

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/netip"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// quadlet is a loaded Quadlet file. Its exported fields are also stored as JSON in Config.Dir, for
// the next Runner. They are immutable.
type quadlet struct {
	Format int       `json:",omitempty"`
	Hash   unit.Hash // of the unit file
	// Main is the service that is started and stopped.
	Main string
	// Containers are the services of containers and pods. Only Borrowed ones are shared.
	// They include Main, unless the file is a volume, network, image or build.
	Containers []string
	// Shared are all other services. Several units can have the same volume, for example.
	Shared []string
	// Borrowed are the Containers that come from Network=other.container. If the other container is
	// loaded as a unit of its own, that unit defines the service.
	Borrowed []string `json:",omitempty"`
	// Members are the containers that must run while their pod does.
	Members []string `json:",omitempty"`
	// Checked is true if the files say that Podman knows more about the health of the unit than systemd.
	// An image can have a check, too.
	Checked bool `json:",omitempty"`
	// Lasting is true for a .kube file whose containers must all run.
	Lasting     bool         `json:",omitempty"`
	Secrets     []secretCopy `json:",omitempty"`
	SecretNames []string     `json:",omitempty"` // from Prepare
	// HasNames is true if containers on other machines look up the address of the unit.
	HasNames bool `json:",omitempty"`
	// Images has REPOSITORY@DIGEST for the names of images.
	Images map[string]string `json:",omitempty"`
	// Input and Definition identify the container that a Compose service keeps, see definitionWith.
	Input      string `json:",omitempty"`
	Definition string `json:",omitempty"`
	// Addresses has the addresses of a service of Compose by network. LacksNft is true if these have no rules.
	Addresses map[string][]netip.Addr `json:",omitzero"`
	LacksNft  bool                    `json:",omitempty"`
	// Outdated are the networks of the service that were in use with another definition at the Load.
	Outdated []string `json:",omitempty"`
	// PublishedAt has the addresses of the unit's PrivatePorts. It is nil if they are published as written.
	PublishedAt []netip.Addr `json:",omitempty"`
	// IsStoreClosed is true if the containers may not use the store. WithoutCgroup has the services whose
	// containers have no control group of their own.
	IsStoreClosed bool     `json:",omitempty"`
	WithoutCgroup []string `json:",omitempty"`
	// Private is nil for a unit without a private address. Prepare adds it to an earlier record, under Runner.mu.
	Private *privatePorts `json:",omitempty"`
	Slot    slot          `json:",omitzero"`
	// Identity is set for a unit in a slot. Redirect adds it to a stand-in, under Runner.mu.
	Identity *identity `json:",omitempty"`

	pinned    map[string]string // YAML files with these images, by name
	source    unit.Unit         // zero until Load or Prepare; guarded by Runner.files
	unloading bool              // guarded by Runner.mu
	stopped   bool              // the unit has not run since Stop; guarded by Runner.mu

	since    time.Time // of the last state; guarded by Runner.mu
	restarts int       // of the last state; guarded by Runner.mu

	run          atomic.Uint64            // grows with each start, also with one by systemd
	uncheckedRun atomic.Pointer[uint64]   // see HealthCheck
	fleeting     atomic.Pointer[[]string] // see findFleetingVolumes

	address   netip.Addr // on the overlay; guarded by Runner.mu
	addressOf int        // the main process that address belongs to; guarded by Runner.mu

	private    privateRun // the last one; guarded by Runner.mu
	privateErr error      // why the present run has no private address; guarded by Runner.mu

	former      formerForward // guarded by Runner.mu
	identityErr error         // of the last lendIdentities; guarded by Runner.mu
}

// recordFormat is the Format of new records. Open refuses Format 0.
// The services of Format 1 do not create their networks and volumes again, see addRecreation.
const recordFormat = 2

// describe sets the fields that come from the Quadlet files.
func (q *quadlet) describe(b podman.Bundle) {
	q.Borrowed, q.Members = nil, nil
	for i, p := range b.Parts {
		if !slices.Contains(q.Containers, p.Service()) {
			continue
		}
		if p.Unit != b.Parts[0].Name {
			q.Borrowed = append(q.Borrowed, p.Service())
			continue
		}
		q.Checked = q.Checked || podman.Section(p.Name) == "Kube" || p.Get("HealthCmd") != "" && p.Get("HealthCmd") != "none"
		if kube, err := b.Kube(p); err == nil && b.Files[path.Clean(p.Get("Yaml"))] != "" {
			q.Lasting = !kube.MayExit
		}
		if i > 0 && podman.IsTrue(cmp.Or(p.Get("StartWithPod"), "yes")) && p.Value("Service", "Type") != "oneshot" {
			q.Members = append(q.Members, p.Service())
		}
	}
}

// version returns the hash that names the folder with the files of the unit.
func (q *quadlet) version() unit.Hash { return cmp.Or(q.Slot.Version, q.Hash) }

func (q *quadlet) services() []string { return slices.Concat(q.Containers, q.Shared) }

func (q *quadlet) owns(service string) bool {
	return slices.Contains(q.Containers, service) && !slices.Contains(q.Borrowed, service)
}

// state returns the state of the unit from the states of its services. It returns false if the
// main service is not loaded.
func (q *quadlet) state(name string, services map[string]unit.State) (unit.State, bool) {
	state, ok := services[q.Main]
	if !ok {
		return unit.State{}, false
	}
	state = q.withMembers(state, services)
	for _, service := range q.Shared {
		// If a dependency such as a volume fails, systemd leaves the main service "inactive".
		// Report the failure instead.
		if s := services[service]; state.Started && !state.Pending && state.Active == "inactive" && s.Active == "failed" {
			state.Active, state.Sub, state.Result, state.ExitCode, state.Since = s.Active, s.Sub, "dependency", s.ExitCode, s.Since
		}
	}
	q.stopped = q.stopped && !state.Started && state.Active != "activating"
	if !state.Started && state.Active == "failed" && (q.stopped || q.unloading) {
		// podman kills a container that ignores SIGTERM, and then exits with 137. This is not a failure
		// of a unit that had to stop.
		state.Active, state.Sub, state.Result = "inactive", "dead", "success"
	}
	state.Name, state.Hash = name, q.Hash
	state.KeepsPortsPrivate = q.PublishedAt != nil
	if !state.Since.Equal(q.since) || state.Restarts != q.restarts {
		q.since, q.restarts = state.Since, state.Restarts
		q.run.Add(1)
	}
	if paths := q.fleeting.Load(); paths != nil && *paths != nil {
		state.WarningCode = code.DataFleeting
		state.Warning = "each stop deletes the data in " + strings.Join(*paths, ", ") + ", for which only its image has a volume"
		if q.Definition != "" {
			state.Warning = "the data in " + strings.Join(*paths, ", ") + " has no record and no copies, because only its image has a volume there"
		}
	}
	return state, true
}

// withMembers returns the state of a pod. Its service is "active" even if a container is still starting
// or has failed, so the worst container counts.
func (q *quadlet) withMembers(pod unit.State, services map[string]unit.State) unit.State {
	state, worst := pod, 0
	for _, name := range q.Containers {
		s, isMember := services[name], slices.Contains(q.Members, name)
		if name == q.Main || !q.owns(name) {
			continue
		}
		state.Restarts += s.Restarts
		state.Pending = state.Pending || s.Pending && isMember
		rank := 0
		switch {
		case !pod.IsActive() && pod.Active != "inactive":
		case s.Active == "failed" && !s.Pending && pod.Started:
			rank = 4
		case isMember && s.Active == "deactivating":
			rank = 1
		case !isMember || !pod.IsActive() || s.IsActive():
		case s.Active == "activating":
			rank = 3
		default:
			rank = 2
		}
		if rank > worst {
			worst, state.Error = rank, strings.TrimSuffix(name+": "+s.Error, ": ")
			state.Active, state.Sub, state.Result, state.ExitCode, state.Since = s.Active, s.Sub, s.Result, s.ExitCode, s.Since
			state.LastStart = cmp.Or(s.LastStart, pod.LastStart)
		}
	}
	return state
}

// merge replaces the states of generated services with one state per Quadlet file. The states of
// other units stay unchanged.
func (r *Runner) merge(services []unit.State) []unit.State {
	users := r.users()
	rest := map[string]unit.State{}
	for _, s := range services {
		rest[s.Name] = s
	}
	r.findPrivateRuns(rest)
	r.mu.Lock()
	defer r.mu.Unlock()
	all := maps.Clone(rest)
	var states []unit.State
	for name, q := range r.units {
		s, ok := q.state(name, all)
		r.addAddress(&s, q, all[q.Main])
		q.addPrivate(&s, all[q.Main])
		q.warnAboutNetworks(&s)
		q.warnAboutIdentity(&s)
		ok = ok && (!q.unloading || q.owns(q.Main) || len(users[q.Main]) == 0)
		for _, service := range q.services() {
			delete(rest, service)
			if remaining, loaded := all[service]; !ok && loaded && q.unloading && q.takesAlong(service, users) {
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

// takesAlong reports whether a service goes away when the unit is unloaded.
func (q *quadlet) takesAlong(service string, users map[string][]string) bool {
	return q.owns(service) || len(users[service]) == 0
}

// removeUnloaded deletes a Quadlet file once all its services are unloaded. After Unload it does
// not wait for services that other Quadlet files still use. The caller must hold r.files.
func (r *Runner) removeUnloaded(ctx context.Context, services []unit.State) {
	users := r.users()
	r.mu.Lock()
	unloaded := maps.Clone(r.units)
	maps.DeleteFunc(unloaded, func(_ string, q *quadlet) bool {
		return slices.ContainsFunc(services, func(s unit.State) bool {
			return slices.Contains(q.services(), s.Name) && (!q.unloading || q.takesAlong(s.Name, users))
		})
	})
	r.mu.Unlock()
	for name, q := range unloaded {
		r.mu.Lock()
		delete(r.units, name)
		r.mu.Unlock()
		r.removeFiles(ctx, name, q)
	}
}

func (r *Runner) removeFiles(ctx context.Context, name string, q *quadlet) {
	_ = os.Remove(r.recordFile(name)) // a file that remains has no effect
	place := q.Slot.place(name)
	_ = os.RemoveAll(r.sourceDir(place))
	_ = os.Remove(r.notesOf(place) + absentNote)
	r.removeSecrets(ctx, place, q)
	if q.Identity != nil {
		_ = r.lendIdentities(ctx) // its ports must go before another container has them; Forwards repeats this
	}
	r.removeHidden()
	r.leaveNetworks(ctx, q)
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
