package quadlet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// container has the fields of "podman ps" that the Runner needs.
type container struct {
	ID             string
	Names          []string
	Labels         map[string]string
	State, Status  string
	Image, ImageID string
	ExitCode       int
	Restarts       int
	StartedAt      int64
	IsInfra        bool
}

func (c container) service() string { return c.Labels["PODMAN_SYSTEMD_UNIT"] }

func listContainers(ctx context.Context) (all []container, err error) {
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "ps", "--all", "--format=json")
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	return slices.DeleteFunc(all, func(c container) bool { return len(c.Names) == 0 }), nil
}

// HealthCheck implements [unit.Containers]. systemd sees neither the result of a container's check, nor
// the end of a container of a .kube file. The first check finds out whether the image has one. If not, the
// unit has no check until its next run: the container may have ended before that look.
func (r *Runner) HealthCheck(name string) func(context.Context) error {
	q := r.quadlet(name)
	if q == nil || len(q.Containers) == 0 || q.hasNoCheck() {
		return nil
	}
	watches, hasCheck := map[string]*checkWatch{}, q.Checked // by container
	return func(ctx context.Context) error {
		if q.hasNoCheck() {
			return nil
		}
		run := q.run.Load()
		all, err := r.awaitContainers(ctx)
		var starting error
		for _, c := range all {
			expectsLastingVolumes := c.Labels[podman.KeepsVolumesLabel] != "" && c.Labels["com.docker.compose.oneoff"] != "True"
			if q.owns(c.service()) && expectsLastingVolumes && q.fleeting.Load() == nil {
				r.findFleetingVolumes(ctx, q, c.Names[0])
			}
			if c.isResting() { // systemd has the result of its run
				continue
			}
			if !q.owns(c.service()) || !q.Checked && !strings.Contains(c.Status, "healthy") && !c.isStarting() && !c.isAboutToRun() {
				continue
			}
			if hasCheck = true; watches[c.Names[0]] == nil || watches[c.Names[0]].started != c.StartedAt {
				watches[c.Names[0]] = &checkWatch{name: c.Names[0], started: c.StartedAt}
			}
			switch w := watches[c.Names[0]]; {
			case strings.Contains(c.Status, "unhealthy"):
				return w.unhealthy(ctx)
			case c.State != "running" && (c.ExitCode != 0 || q.Lasting):
				return fmt.Errorf("container %s has exited with %d", c.Names[0], c.ExitCode)
			case c.Restarts > 1 && time.Since(time.Unix(c.StartedAt, 0)) < 10*time.Second:
				return fmt.Errorf("podman restarts container %s again and again", c.Names[0])
			case c.isAboutToRun():
				starting = cmp.Or(starting, fmt.Errorf("container %s %w", c.Names[0], unit.ErrStarting))
			case c.isStarting():
				starting = cmp.Or(starting, w.awaitFirstPass(ctx))
			case strings.Contains(c.Status, "healthy") && w.hangs(ctx):
				return fmt.Errorf("the health check of container %s does not return", c.Names[0])
			}
		}
		switch {
		case hasCheck:
			return cmp.Or(err, starting)
		case err != nil: // a failure would restart a container that may have no check
			return unit.ErrStarting
		}
		q.uncheckedRun.Store(&run)
		return nil
	}
}

// hasNoCheck reports whether HealthCheck has found nothing to check in the present run.
func (q *quadlet) hasNoCheck() bool {
	run := q.uncheckedRun.Load()
	return run != nil && *run == q.run.Load()
}

// anonymousVolume matches the name that Podman or Docker gives to a volume without one.
var anonymousVolume = lazy.Regexp(`^[0-9a-f]{64}$`)

func (c container) isStarting() bool {
	return c.State == "running" && strings.Contains(c.Status, "starting")
}

// isAboutToRun reports whether a container with a check has not run yet. Podman tells systemd that the service
// is ready before it records the start, and "podman ps" does not wait for that.
func (c container) isAboutToRun() bool {
	return (c.State == "created" || c.State == "initialized") && strings.Contains(c.Status, "starting")
}

// sharedList lets the health checks that wait at the same time share one run of Podman.
type sharedList struct {
	turn  chan struct{} // capacity 1; has an element while a caller uses all and read
	begun atomic.Uint64 // counts the runs
	read  uint64        // the run that has found all
	all   []container
}

// get returns the result of a run that has begun after the call. The caller must not change it.
func (l *sharedList) get(ctx context.Context) ([]container, error) {
	asked := l.begun.Load()
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if l.read > asked {
		return l.all, nil
	}
	run := l.begun.Add(1)
	all, err := listContainers(ctx)
	if err == nil {
		l.all, l.read = all, run
	}
	return all, err
}

// awaitContainers lists the containers, however long Podman hangs. A timeout must not fail a health
// check: the restart would stop a container that works, and Podman could not start it again.
func (r *Runner) awaitContainers(ctx context.Context) ([]container, error) {
	all, err := r.listed.get(ctx)
	r.trouble.note(err)
	hangs := func() bool { return errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil }
	if hangs() {
		r.overdue.Add(1)
		defer r.overdue.Add(-1)
	}
	for hangs() {
		all, err = r.listed.get(ctx)
	}
	return all, err
}

// Err returns an error while a health check has waited for Podman for more than 30 seconds.
func (r *Runner) Err() error {
	if r.overdue.Load() > 0 {
		return errors.New("podman does not answer, so the health of containers is out of date")
	}
	return nil
}

// listing has the containers that the first unit of one Load has found. Only the jobs of podmanQueue use it.
type listing struct {
	containers []container
	isRead     bool
}

func (l *listing) read(ctx context.Context) (err error) {
	if !l.isRead {
		l.containers, err = listContainers(ctx)
		l.isRead = err == nil
	}
	return err
}

// preparePodman does all that a unit needs from Podman before it is loaded.
func (r *Runner) preparePodman(ctx context.Context, name string, q *quadlet, services []unit.Unit, l *listing) error {
	if len(q.Containers) == 0 && len(q.Secrets) == 0 {
		return nil
	}
	return r.podman.do(ctx, fmt.Sprint(name, q.Hash, q.Secrets, q.Definition), func(ctx context.Context) error {
		if err := l.check(ctx, services); err != nil {
			r.trouble.note(err)
			return err
		}
		return errors.Join(q.claimName(ctx, l), registerSecrets(ctx, q.Secrets))
	})
}

// check returns an error if a service needs a container name that an unrelated container
// already has. Starting the service would replace that container.
func (l *listing) check(ctx context.Context, services []unit.Unit) (err error) {
	owners := map[string]string{} // service by container name
	for _, s := range services {
		for _, line := range s.File.Values("Service", "ExecStart") {
			words := strings.Fields(strings.ReplaceAll(line, "--name=", "--name "))
			if i := slices.Index(words, "--name"); i >= 0 && i+1 < len(words) {
				owners[unit.Name(s.Name).Expand(words[i+1])] = s.Name
			}
		}
	}
	if len(owners) == 0 {
		return nil
	}
	err = l.read(ctx)
	for _, c := range l.containers {
		if service := owners[c.Names[0]]; service != "" && twin.Original(service) != twin.Original(c.service()) {
			return fmt.Errorf("this machine has another container with the name %s", c.Names[0])
		}
	}
	return err
}
