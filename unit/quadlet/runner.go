// Package quadlet runs Podman's Quadlet files, such as web.container, as units:
//
//	r, err := quadlet.Open(ctx, quadlet.Config{Runner: systemdRunner})
//	f, err := quadlet.Bundle(os.DirFS("/home/me/app"), "web.container")
//	err = r.Load(ctx, unit.Unit{Name: "web.container", File: f})
//	err = r.Start(ctx, "web.container")
//
// Podman's own generator compiles the files to services, see podman-systemd.unit(5). The files are
// private to the Runner: other Quadlet files of the machine cannot refer to them. Podman must have
// version 4.9 or later.
package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/unit"
)

// DefaultDir is the default of Config.Dir.
const DefaultDir = "/run/fleet/quadlet"

// Config configures a Runner.
type Config struct {
	// Runner runs the services, for example a systemd.Runner. Required.
	Runner unit.Runner
	// Dir contains the loaded Quadlet files. Only one Runner may use it. It should be below /run,
	// so that a reboot clears it together with the generated services. Default: DefaultDir.
	Dir string
	// Generator is the path of Podman's generator. Default: DefaultGenerator.
	Generator string
}

// Runner runs Quadlet files and other units. It implements [unit.Runner] on top of another Runner,
// which runs the services that Podman's generator writes:
//
//	web.container ─ generator ─┬▶ web.service          started, stopped and reported as web.container
//	  with data.volume         └▶ data-volume.service  started by systemd before web.service
//
// All other units go to the other Runner unchanged.
type Runner struct {
	cfg    Config
	runner unit.Runner

	files sync.Mutex // held while files in Dir change; locked before mu

	mu    sync.Mutex
	units map[string]*quadlet // loaded Quadlet files by name; guarded by mu
}

var _ unit.Runner = (*Runner)(nil)

// Open returns a Runner. It finds the units of an earlier Runner with the same Dir.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	if cfg.Runner == nil {
		return nil, errors.New("quadlet config: Runner is missing")
	}
	if cfg.Dir == "" {
		cfg.Dir = DefaultDir
	}
	if cfg.Generator == "" {
		cfg.Generator = DefaultGenerator
	}
	r := &Runner{cfg: cfg, runner: cfg.Runner, units: map[string]*quadlet{}}
	if err := r.findUnits(); err != nil {
		return nil, fmt.Errorf("quadlet runner: %w", err)
	}
	if _, err := r.States(ctx); err != nil {
		return nil, fmt.Errorf("quadlet runner: %w", err)
	}
	return r, nil
}

func (r *Runner) findUnits() error {
	if err := os.MkdirAll(r.cfg.Dir, 0o700); err != nil { // the files can contain passwords
		return err
	}
	records, err := filepath.Glob(r.recordFile("*"))
	if err != nil {
		return err
	}
	for _, path := range records {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		q := &quadlet{}
		if json.Unmarshal(text, q) == nil { // else Load was interrupted
			r.units[strings.TrimSuffix(filepath.Base(path), recordSuffix)] = q
		}
	}
	return nil
}

// Load implements [unit.Runner]. It refuses a Quadlet file that Podman rejects. It also refuses it if
// the machine has another service or container with the same name.
func (r *Runner) Load(ctx context.Context, units ...unit.Unit) error {
	r.files.Lock()
	defer r.files.Unlock()
	states, err := r.runner.States(ctx)
	if err != nil {
		return err
	}
	var errs []error
	var services []unit.Unit
	for _, u := range units {
		compiled, err := []unit.Unit{u}, error(nil)
		if unit.Name(u.Name).IsQuadlet() {
			compiled, err = r.add(ctx, u, states)
		} else if users := r.users()[u.Name]; len(users) > 0 {
			err = fmt.Errorf("this machine runs %s, which has the same service", users[0])
		}
		if err != nil {
			errs = append(errs, &unit.RunError{Op: "load", Unit: u.Name, Err: err})
			if r.quadlet(u.Name) == nil {
				_ = os.RemoveAll(r.sourceDir(u.Name)) // files that remain have no effect
			}
			continue
		}
		services = append(services, compiled...)
	}
	errs = append(errs, r.renameErrors(r.runner.Load(ctx, services...)))
	if states, err = r.runner.States(ctx); err == nil {
		r.removeUnloaded(states)
	}
	return errors.Join(append(errs, err)...)
}

// add compiles a Quadlet file and adds it to r.units. It returns the services.
func (r *Runner) add(ctx context.Context, u unit.Unit, states []unit.State) ([]unit.Unit, error) {
	q, services, err := r.compile(ctx, u)
	if err != nil {
		return nil, err
	}
	users, old := r.users(), r.quadlet(u.Name)
	for _, name := range q.services() {
		for _, user := range users[name] {
			if user != u.Name && (q.owns(name) || r.quadlet(user).owns(name)) {
				return nil, fmt.Errorf("this machine runs %s, which has the same service %s", user, name)
			}
		}
		isLoaded := slices.ContainsFunc(states, func(s unit.State) bool { return s.Name == name })
		if isLoaded && len(users[name]) == 0 && (old == nil || !slices.Contains(old.services(), name)) {
			return nil, fmt.Errorf("this machine runs another unit with the name %s", name)
		}
	}
	if err := checkContainers(ctx, services); err != nil {
		return nil, err
	}
	record, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(r.recordFile(u.Name), record, 0o600); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.units[u.Name] = q
	return services, nil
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
		errs = append(errs, &unit.RunError{Op: failed.Op, Unit: user, Err: fmt.Errorf("%s: %w", failed.Unit, failed.Err)})
	}
	if errs == nil {
		return err
	}
	return errors.Join(errs...)
}

// Start implements [unit.Runner].
func (r *Runner) Start(ctx context.Context, names ...string) error {
	return r.renameErrors(r.runner.Start(ctx, r.mainServices(names)...))
}

// Stop implements [unit.Runner].
func (r *Runner) Stop(ctx context.Context, names ...string) error {
	return r.renameErrors(r.runner.Stop(ctx, r.mainServices(names)...))
}

// mainServices replaces the names of Quadlet files with their main services.
func (r *Runner) mainServices(names []string) []string {
	names = slices.Clone(names)
	for i, name := range names {
		if q := r.quadlet(name); q != nil {
			names[i] = q.Main
		}
	}
	return names
}

// Unload implements [unit.Runner]. A shared service, such as a volume, stays loaded while another
// Quadlet file uses it.
func (r *Runner) Unload(ctx context.Context, names ...string) error {
	r.mu.Lock()
	for _, name := range names {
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
			services = append(services, slices.DeleteFunc(q.services(), func(s string) bool { return len(users[s]) > 0 })...)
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
		r.removeUnloaded(services)
		r.files.Unlock()
	}
	return r.merge(services), nil
}
