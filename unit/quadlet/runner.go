// Package quadlet runs Podman's Quadlet files, such as web.container, as units:
//
//	r, err := quadlet.Open(ctx, quadlet.Config{Runner: systemdRunner})
//	f, err := bundle.ReadFile(os.DirFS("shop"), "web.container")
//	err = r.Load(ctx, unit.Unit{Name: "web.container", File: f})
//	err = r.Start(ctx, "web.container")
//
// Podman's own generator compiles the files to services, see podman-systemd.unit(5). The files are
// private to the Runner: other Quadlet files of the machine cannot refer to them. Podman must have
// version 4.9 or later.
package quadlet

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// DefaultDir is the default of Config.Dir.
const DefaultDir = "/run/fleet/quadlet"

// DefaultDataDir is the default of Config.DataDir.
const DefaultDataDir = "/var/lib/fleet/data"

// Config configures a Runner.
type Config struct {
	// Runner runs the services, for example a systemd.Runner. Required.
	Runner unit.Runner
	// Dir contains the loaded Quadlet files. Only one Runner may use it. It should be below /run,
	// so that a reboot clears it together with the generated services. Default: DefaultDir.
	Dir string
	// Generator is the path of Podman's generator. Default: DefaultGenerator.
	Generator string
	// DataDir contains the relative folders that containers write, such as Volume=./data:/data. It must
	// be on a disk. The Runner never deletes them. Default: DefaultDataDir if Dir is below /run, and
	// otherwise a directory in Dir.
	DataDir string
	// Patience is how long a method waits for Podman. Load and Prepare then fail for that unit with
	// [unit.ErrInProgress], and go on with the others. Default: they wait, up to 30 seconds for each call.
	Patience time.Duration
	// Overlay is opaque. Package node sets it. Default: Load refuses networks with Driver=overlay.
	Overlay *podmanhost.Overlay
	// Address is the address of the machine in its cluster, see [unit.Options.PrivatePorts]. It may be one that a
	// router translates. Default: only the addresses of the interfaces tell whether the machine is public.
	Address netip.Addr
	// Deploys says which Load is a deploy. Load refuses a deploy if it would replace
	// a file that a container has made or changed in DataDir, unless [unit.File.Overwrites]. Any other Load, such as
	// that of a rollback, leaves the container's file in place. Default: each Load is a deploy.
	Deploys unit.Deploys
}

// Runner runs Quadlet files and other units. It implements [unit.Runner] on top of another Runner,
// which runs the services that Podman's generator writes:
//
//	web.container ─ generator ─┬▶ web.service          started, stopped and reported as web.container
//	  with data.volume         └▶ data-volume.service  started by systemd before web.service
//
// All other units go to the other Runner unchanged.
type Runner struct {
	door

	cfg     Config
	runner  unit.Runner
	version podmanVersion
	podman  podmanQueue
	store   *images.Store
	overdue atomic.Int32 // number of health checks for Err
	listed  sharedList
	trouble podmanTrouble

	salt   string                            // keeps the name of a folder from telling the values in it, see hide
	makers atomic.Pointer[map[string]string] // see serviceOf

	adopting sync.Mutex // held in AdoptVolumes; locked before files

	marks  singleflight.Group // see withFolder
	places sync.Map           // the last known path of each volume of Podman

	volumesDir atomic.Pointer[string] // of Podman; nil until VolumePath has asked

	files   sync.Mutex                   // held while files in Dir change; locked before mu
	secrets map[string]map[string][]byte // from Prepare until Unload, by unit; guarded by files

	lending sync.Mutex // held in lendIdentities; locked after files, and before addresses

	addresses sync.Mutex // held while the addresses on networks change; locked after files, and before mu

	started chan struct{} // capacity 1; wakes Forwards

	mu     sync.Mutex
	units  map[string]*quadlet          // loaded Quadlet files by name; guarded by mu
	images map[string]map[string]string // from UseImages until Unload, by unit; guarded by mu

	// supplied has the results of Supply while podmanhost.Files returns suppliedAt. Both are guarded by mu.
	supplied   map[string]unit.Images
	suppliedAt string
}

type door = friend.Door[plumbing]

// plumbing has the methods that only the parts of a machine call.
type plumbing struct {
	*Runner
	*images.Store
}

var _ interface {
	unit.Runner
	unit.Preparer
	unit.DependencyLister
	unit.FactFinder
} = (*Runner)(nil)

// Open returns a Runner. It finds the units of an earlier Runner with the same Dir.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	if cfg.Runner == nil {
		return nil, errors.New("quadlet config: Runner is missing")
	}
	if err := checkOverlay(cfg.Overlay); err != nil {
		return nil, err
	}
	cfg.Dir = cmp.Or(cfg.Dir, DefaultDir)
	cfg.Generator = cmp.Or(cfg.Generator, DefaultGenerator)
	if podman.Within(cfg.Dir, "/run") || podman.Within(cfg.Dir, "/var/run") {
		cfg.DataDir = cmp.Or(cfg.DataDir, DefaultDataDir)
	}
	var err error
	if cfg.DataDir, err = filepath.Abs(cmp.Or(cfg.DataDir, filepath.Join(cfg.Dir, ".data"))); err != nil {
		return nil, fmt.Errorf("quadlet config: %w", err)
	}
	r := &Runner{cfg: cfg, runner: cfg.Runner, units: map[string]*quadlet{}, secrets: map[string]map[string][]byte{}}
	r.images = map[string]map[string]string{}
	r.listed.turn = make(chan struct{}, 1)
	r.started = make(chan struct{}, 1)
	r.salt = rand.Text()
	r.podman.patience, r.podman.jobs = cfg.Patience, map[string]*podmanJob{}
	r.store = images.New(cfg.Dir)
	r.door = friend.NewDoor(plumbing{r, r.store})
	if err := r.findUnits(ctx); err != nil {
		return nil, fmt.Errorf("quadlet runner: %w", err)
	}
	if _, err := r.States(ctx); err != nil {
		return nil, fmt.Errorf("quadlet runner: %w", err)
	}
	r.sweepNetworks(ctx)
	r.closeFiles()
	_ = r.hideLoaded(ctx) // the units work as before, and the next Runner tries again
	return r, nil
}

func (r *Runner) findUnits(ctx context.Context) error {
	if err := os.MkdirAll(r.cfg.Dir, 0o700); err != nil { // the files can contain passwords
		return err
	}
	found, err := readRecords(r.cfg.Dir)
	maps.Copy(r.units, found)
	for name, q := range found {
		r.takeOver(name, q) // Adopt was interrupted
	}
	return err
}

// readRecords returns the loaded Quadlet files by name. It refuses a record of format 0: its unit writes its relative
// folders below dir, and the next Load would delete them.
func readRecords(dir string) (map[string]*quadlet, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*"+recordSuffix))
	if err != nil {
		return nil, err
	}
	units := map[string]*quadlet{}
	var tooOld []string
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // another process has unloaded the unit
			continue
		}
		if err != nil {
			return nil, err
		}
		name, q := strings.TrimSuffix(filepath.Base(path), recordSuffix), &quadlet{}
		if json.Unmarshal(text, q) != nil { // Load was interrupted
			continue
		}
		units[name] = q
		if q.Format == 0 {
			tooOld = append(tooOld, name)
		}
	}
	if tooOld != nil {
		const format = "version 0.1.0 has loaded %s, whose data may be in memory: with version 0.4.0 on this machine, run: fleetctl restart %s"
		return nil, fmt.Errorf(format, strings.Join(tooOld, ", "), strings.Join(tooOld, " "))
	}
	return units, nil
}

// Load implements [unit.Runner]. It refuses a Quadlet file that Podman rejects. It also refuses it if
// the machine has another service or container with the same name.
func (r *Runner) Load(ctx context.Context, units ...unit.Unit) error {
	r.files.Lock()
	defer r.files.Unlock()
	return r.load(ctx, units...)
}

// Prepare implements [unit.Preparer]. A container gets a secret through Secret=NAME or Volume=%d/NAME:PATH.
func (r *Runner) Prepare(ctx context.Context, u unit.Unit, secrets map[string][]byte) error {
	if !unit.Name(u.Name).IsQuadlet() {
		return nil
	}
	r.files.Lock()
	defer r.files.Unlock()
	r.secrets[u.Name] = secrets
	q := r.quadlet(u.Name)
	if q == nil || q.Hash != u.File.Hash() {
		return nil
	}
	q.source = u
	r.upgradePrivatePorts(u, q)
	states, err := r.runner.States(ctx)
	if err == nil {
		err = writeSecrets(q.Secrets, secrets)
	}
	if err != nil {
		return &unit.RunError{Op: "prepare", Unit: u.Name, Err: err}
	}
	isCurrent := slices.Equal(q.SecretNames, slices.Sorted(maps.Keys(secrets))) && maps.Equal(q.Images, r.imagesFor(u))
	isCurrent = isCurrent && q.Definition == q.definitionWith(secrets)
	isCurrent = isCurrent && (q.Slot.Name == "" || q.isLoaded(states)) // Adopt may have been interrupted
	switch {
	case isCurrent && q.isRunning(states): // an upgrade does not touch a running unit
		return nil
	case isCurrent && q.Format >= recordFormat && r.hasItsAddresses(u, q) && r.publishesAsBefore(u, q):
		return nil
	}
	return r.load(ctx, u)
}

func (q *quadlet) isRunning(services []unit.State) bool {
	return slices.ContainsFunc(services, func(s unit.State) bool { return q.owns(s.Name) && !s.IsDown() })
}

func (q *quadlet) isLoaded(services []unit.State) bool {
	return !slices.ContainsFunc(q.services(), func(name string) bool {
		return !slices.ContainsFunc(services, func(s unit.State) bool { return s.Name == name })
	})
}

func (r *Runner) load(ctx context.Context, units ...unit.Unit) error {
	return r.loadIn(ctx, r.slotFor, units...)
}

func (r *Runner) loadIn(ctx context.Context, slotFor func(unit.Unit) slot, units ...unit.Unit) error {
	states, err := r.runner.States(ctx)
	if err != nil {
		return err
	}
	var errs []error
	var services []unit.Unit
	var added []string
	var containers listing
	for _, u := range units {
		compiled, err := []unit.Unit{u}, error(nil)
		var place slot
		if unit.Name(u.Name).IsQuadlet() {
			place = slotFor(u)
			compiled, err = r.add(ctx, u, place, states, &containers)
			for i := 0; i < len(compiled) && err == nil; i++ {
				compiled[i], err = r.hide(compiled[i])
			}
		} else if users := r.users()[u.Name]; len(users) > 0 {
			err = fmt.Errorf("this machine runs %s, which has the same service", users[0])
		}
		if err != nil {
			errs = append(errs, &unit.RunError{Op: "load", Unit: u.Name, Err: err})
			if r.quadlet(u.Name) == nil && r.inPlace(place.place(u.Name)) == nil {
				r.removeFiles(ctx, u.Name, &quadlet{Slot: place})
			}
			continue
		}
		added = append(added, u.Name)
		for _, next := range compiled { // the owner of a borrowed service comes last
			services = append(slices.DeleteFunc(services, func(s unit.Unit) bool { return s.Name == next.Name }), next)
		}
	}
	var removal sync.WaitGroup // it takes as long as systemd's reload
	removal.Go(func() { r.removeOutdated(ctx, added, &containers) })
	errs = append(errs, r.renameErrors(r.loadServices(ctx, services)))
	removal.Wait()
	r.closeFiles()
	if states, err = r.runner.States(ctx); err == nil {
		r.removeUnloaded(ctx, states)
	}
	return errors.Join(append(errs, err)...)
}

// add compiles a Quadlet file and adds it to r.units. It returns the services.
func (r *Runner) add(ctx context.Context, u unit.Unit, s slot, states []unit.State, containers *listing) ([]unit.Unit, error) {
	filled, err := s.fill(u)
	if err != nil {
		return nil, err
	}
	b := unpack(filled)
	if b.account, err = accountOf(b.Bundle); err != nil {
		return nil, err
	}
	if err := r.mountAdopted(&b.Parts[0]); err != nil {
		return nil, err
	}
	dir := r.versionDir(filled.Name, cmp.Or(s.Version, u.File.Hash())) + inputSuffix
	q, services, err := r.compile(ctx, filled, b, compileOptions{dir: dir, secrets: r.secrets[u.Name], images: r.imagesFor(u), slot: s})
	if err != nil {
		return nil, err
	}
	q.Hash = u.File.Hash()
	q.source = u
	q.describeStoreAccess(u, b.Bundle)
	q.Private = privatePortsOf(u, unpack(u).Bundle)
	if s.Name != "" && !twin.IsStandIn(u.Name) {
		front, err := r.addIdentity(u, q)
		if err != nil {
			return nil, err
		}
		services = append(services, front)
	}
	if b.user, err = userOfService(ctx, b, q.Images); err != nil {
		return nil, err
	}
	if err := r.keepContainer(ctx, b.Bundle, q, services, r.secrets[u.Name]); err != nil {
		return nil, err
	}
	users, old := r.users(), r.quadlet(u.Name)
	for _, name := range q.services() {
		for _, user := range users[name] {
			switch other := r.quadlet(user); {
			case user == u.Name || s.Name != "" && s.Name == other.Slot.Name || slices.Contains(other.Borrowed, name):
			case slices.Contains(q.Borrowed, name):
				services = slices.DeleteFunc(services, func(s unit.Unit) bool { return s.Name == name })
			case q.owns(name) || other.owns(name):
				return nil, fmt.Errorf("this machine runs %s, which has the same service %s", user, name)
			}
		}
		isLoaded := slices.ContainsFunc(states, func(s unit.State) bool { return s.Name == name })
		if isLoaded && len(users[name]) == 0 && (old == nil || !slices.Contains(old.services(), name)) {
			return nil, fmt.Errorf("this machine runs another unit with the name %s", name)
		}
	}
	if err := r.preparePodman(ctx, u.Name, q, services, containers); err != nil {
		return nil, err
	}
	if err := r.install(u.Name, q, b, r.arrivalOf(ctx, u)); err != nil {
		return nil, err
	}
	if err := errors.Join(r.noteSlot(u.Name, q), r.saveRecord(u.Name, q)); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if old != nil && q.Private != nil {
		q.private = old.private // its container may still run
	}
	r.units[u.Name] = q
	r.takeOver(u.Name, q)
	return services, nil
}

func (r *Runner) saveRecord(name string, q *quadlet) error {
	record, err := json.Marshal(q)
	if err != nil {
		return err
	}
	return replaceFile(r.recordFile(name), record, bundlefile.Mode{Bits: 0o600})
}

// quadlet returns a loaded Quadlet file, or nil.
func (r *Runner) quadlet(name string) *quadlet {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.units[name]
}

// users maps each generated service to the loaded Quadlet files that use it. It omits files that
// are being unloaded.
func (r *Runner) users() map[string][]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	users := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(r.units)) {
		if q := r.units[name]; !q.unloading {
			for _, service := range q.services() {
				users[service] = append(users[service], name)
			}
		}
	}
	return users
}

// renameErrors attributes the errors of generated services to their Quadlet files, which the caller
// knows: an error of web.service becomes an error of web.container.
func (r *Runner) renameErrors(err error) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var errs []error
		for _, e := range joined.Unwrap() {
			errs = append(errs, r.renameErrors(e))
		}
		return errors.Join(errs...)
	}
	failed, ok := err.(*unit.RunError)
	if !ok {
		return err
	}
	var errs []error
	for _, user := range r.users()[failed.Unit] {
		if failed.Op != "load" && slices.Contains(r.quadlet(user).Borrowed, failed.Unit) {
			continue
		}
		errs = append(errs, &unit.RunError{Op: failed.Op, Unit: user, Err: fmt.Errorf("%s: %w", failed.Unit, failed.Err)})
	}
	if errs == nil {
		return err
	}
	return errors.Join(errs...)
}

// Start implements [unit.Runner].
func (r *Runner) Start(ctx context.Context, names ...string) error {
	r.closeFiles()
	for _, name := range names {
		if q := r.quadlet(name); q != nil {
			q.run.Add(1) // a local image may be a new one
			q.fleeting.Store(nil)
		}
	}
	return r.renameErrors(r.runner.Start(ctx, r.mainServices(names)...))
}

// Stop implements [unit.Runner].
func (r *Runner) Stop(ctx context.Context, names ...string) error {
	r.mu.Lock()
	for _, name := range names {
		if q := r.units[name]; q != nil {
			q.stopped = true
		}
	}
	r.mu.Unlock()
	return r.renameErrors(r.runner.Stop(ctx, r.mainServices(names)...))
}

// mainServices replaces the names of Quadlet files with their main services. It adds the containers of a
// pod, because the pod would start without a container whose start systemd refuses.
func (r *Runner) mainServices(names []string) (services []string) {
	for _, name := range names {
		if q := r.quadlet(name); q != nil {
			services = append(append(services, q.Main), q.Members...)
		} else {
			services = append(services, name)
		}
	}
	return services
}

// Dependencies implements [unit.DependencyLister]. It returns none unless Config.Runner implements it, too.
func (r *Runner) Dependencies(ctx context.Context, name string) (all []unit.State, err error) {
	lister, ok := r.runner.(unit.DependencyLister)
	if !ok {
		return nil, nil
	}
	for _, service := range r.mainServices([]string{name}) {
		some, err := lister.Dependencies(ctx, service)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// Unload implements [unit.Runner]. A shared service, such as a volume, stays loaded while another
// Quadlet file uses it.
func (r *Runner) Unload(ctx context.Context, names ...string) error {
	r.files.Lock()
	defer r.files.Unlock()
	r.mu.Lock()
	for _, name := range names {
		delete(r.secrets, name)
		delete(r.images, name)
		if q := r.units[name]; q != nil {
			q.unloading = true
		}
	}
	r.mu.Unlock()
	users := r.users()
	var services []string
	for _, name := range names {
		if q := r.quadlet(name); q == nil {
			services = append(services, name)
		} else {
			services = append(services, slices.DeleteFunc(q.services(), func(s string) bool { return !q.takesAlong(s, users) })...)
		}
	}
	return r.runner.Unload(ctx, services...)
}

// States implements [unit.Runner].
func (r *Runner) States(ctx context.Context) ([]unit.State, error) {
	services, err := r.runner.States(ctx)
	if err != nil {
		return nil, err
	}
	if r.files.TryLock() { // else Load is running and removes the files
		r.removeUnloaded(ctx, services)
		r.files.Unlock()
	}
	return r.merge(services), nil
}
