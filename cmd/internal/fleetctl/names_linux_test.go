package fleetctl

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

// project is the Compose project prod on one machine whose units are simulated.
type project struct {
	*testing.T
	dir, socket string
	runner      *unitmemory.Runner
}

func deployProject(t *testing.T) project {
	t.Parallel()
	root := t.TempDir()
	p := project{t, filepath.Join(root, "checkout"), filepath.Join(root, "s"), unitmemory.New()}
	p.ok(os.CopyFS(p.dir, fstest.MapFS{
		"compose.yaml": {Data: []byte(`
name: prod
services:
  db: {image: db, restart: always, ports: ["5432:5432", "9187:9187"], x-fleet: {HealthGrace: 10ms}}
  web: {image: web, restart: always, expose: [80], depends_on: [db], deploy: {replicas: 2}, x-fleet: {HealthGrace: 10ms}}
  nightly: {image: job, x-fleet: {HealthGrace: 10ms}}`)},
		"prod-nightly.timer": {Data: []byte("[Timer]\nOnCalendar=daily\n[X-Fleet]\nHealthGrace=10ms\n")},
	}))
	store := memory.New()
	reg := registry.New(store, registry.Config{SecretKey: rand.Text()})
	f, err := fleet.Open(t.Context(), fleet.Config{Registry: reg, Runner: p.runner, Machine: record.Machine{ID: "m1"}})
	p.ok(err)
	listener, err := net.Listen("unix", p.socket)
	p.ok(err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := f.Run(t.Context(), listener); err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("run the machine: %v", err)
		}
	}()
	t.Cleanup(func() {
		<-ended
		f.Close()
		store.Close()
	})
	<-f.Joined()
	p.want("apply --compose .", 0, ".*")
	return p
}

func (p project) ok(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

// run runs fleetctl in the directory of the project, and returns both of its outputs.
func (p project) run(line string) (output string, code int) {
	p.Helper()
	cmd := exec.CommandContext(p.Context(), "fleetctl", strings.Fields(line)...)
	cmd.Dir = p.dir
	cmd.Env = append(cmd.Environ(), "FLEETCTL_ENDPOINT=unix://"+p.socket)
	out, err := cmd.CombinedOutput()
	if _, hasRun := errors.AsType[*exec.ExitError](err); !hasRun {
		p.ok(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func (p project) want(line string, code int, pattern string) {
	p.Helper()
	if out, got := p.run(line); got != code || !regexp.MustCompile(`(?s)^(`+pattern+`)$`).MatchString(out) {
		p.Errorf("fleetctl %s: got the exit code %d and\n%s\nwant %d and a match of %q", line, got, out, code, pattern)
	}
}

var unitOfProject = regexp.MustCompile(`prod-([a-z]+(?:@\d)?)\.(container|timer)`)

// unitsIn returns the sorted units in the lines that match a pattern, such as "db timer web@2".
func unitsIn(output, pattern string) string {
	var names []string
	for _, line := range regexp.MustCompile("(?m)^"+pattern+".*").FindAllString(output, -1) {
		if m := unitOfProject.FindStringSubmatch(line); m != nil && m[2] == "timer" {
			names = append(names, "timer")
		} else if m != nil {
			names = append(names, m[1])
		}
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

func TestEachCommandTakesEachKindOfName(t *testing.T) {
	const (
		all, shown, running = "db nightly timer web web@2", "db nightly web web@2", "db timer web web@2"
		web                 = "web web@2"
	)
	names := []string{"prod", "-p prod", "prod-web", "web", "-p prod web", "prod-w*", "prod-web.container", "prod-nightly"}
	for _, c := range []struct {
		before, command string
		lines           string // begins the lines that name the units
		want            []string
	}{
		{"", "status", "(● |prod-)", []string{shown, shown, web, web, web, web, "web", "nightly"}},
		{"", "ps", "prod-", []string{shown, shown, web, web, web, web, "web", "nightly"}},
		{"", "explain", `prod-\S+ is placed`, []string{all, all, web, web, web, web, "web", "nightly"}},
		{"", "cat", "# prod-", []string{all, all, "", "", "", web, "", ""}},
		{"start prod", "stop", "(stop|Unit) ", []string{running, running, web, web, web, web, "web", "timer"}},
		{"start prod", "unload", "(unload|Unit) ", []string{all, all, web, web, web, web, "web", "nightly timer"}},
		{"stop prod", "start", "(start|Unit) ", []string{running, running, "db " + web, "db " + web, "db " + web, web, "web", "timer"}},
		{"", "restart", `(restart \S+$|start |Unit )`, []string{"db " + web, "db " + web, web, web, web, web, "web", "nightly"}},
	} {
		t.Run(c.command, func(t *testing.T) {
			p := deployProject(t)
			for i, name := range names {
				if c.before != "" {
					p.want(c.before, 0, ".*")
				}
				out, code := p.run(c.command + " " + name)
				if got := unitsIn(out, c.lines); got != c.want[i] || code != 0 {
					t.Errorf("%s: got %q and the exit code %d, want %q and 0:\n%s", name, got, code, c.want[i], out)
				}
			}
			p.want(c.command+" prdo", 1, `.*[dD]id you mean "?prod\b.*`)
			p.want(c.command+" none-*", 1, `.*no unit matches none-\*\n`)
		})
	}
}

func TestAJournalTakesEachKindOfName(t *testing.T) {
	p := deployProject(t)
	p.want("start nightly", 0, ".*")
	for name, want := range map[string]string{
		"prod":               "db nightly timer web web@2",
		"--application prod": "db nightly timer web web@2",
		"prod-web":           "web web@2",
		"web":                "web web@2",
		"prod-w*":            "web web@2",
		"prod-web.container": "web",
		"prod-nightly":       "nightly",
	} {
		if out, code := p.run("journal " + name); unitsIn(out, "") != want || code != 0 {
			t.Errorf("%s: got the exit code %d and\n%s\nwant the lines of %s", name, code, out, want)
		}
	}
}

func TestDestroyAsksUnlessEachNameIsAUnit(t *testing.T) {
	p := deployProject(t)
	for name, want := range map[string]string{
		"prod":         "db nightly timer web web@2",
		"web":          "web web@2",
		"prod-w*":      "web web@2",
		"prod-nightly": "nightly timer",
	} {
		if out, code := p.run("destroy " + name); unitsIn(out, "  ") != want || code != 1 {
			t.Errorf("%s: got the exit code %d and\n%s\nwant a refusal that lists %s", name, code, out, want)
		}
	}
	p.want("destroy --yes *.container", 1, "Nothing has changed: the pattern .* matches units of any name.*")
	p.want("destroy prod-db.service", 0, `.*Did you mean prod-db.container\?\nUnits not found in registry\n`)
	p.want("ps -q", 0, "prod-db.container\nprod-nightly.container\nprod-web.container\nprod-web@2.container\n")

	p.want("destroy prod-web@2.container", 0, "Destroyed prod-web@2.container\n")
	p.want("destroy --yes nightly", 0, "Destroyed prod-nightly.container\nDestroyed prod-nightly.timer\n")
	p.want("destroy --yes prod", 0, ".*destroy prod-web.container.*")
	p.want("list-unit-files --no-legend", 0, "")
	p.want("ps", 1, "The project prod of this directory is not deployed.*")
}

// A machine may have got its public address after the start of the unit.
func TestAPortIsMarkedOnlyWhileItsMachineKeepsItPrivate(t *testing.T) {
	p := deployProject(t)
	const ports = "ps --no-legend --fields=ports db"
	p.want(ports, 0, `0.0.0.0:5432->5432/tcp, 0.0.0.0:9187->9187/tcp\n`)

	states, err := p.runner.States(t.Context())
	p.ok(err)
	db := states[slices.IndexFunc(states, func(s unit.State) bool { return s.Name == "prod-db.container" })]
	db.KeepsPortsPrivate = true
	p.ok(p.runner.SetStates(db))
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); {
		if out, _ := p.run(ports); strings.Contains(out, "private") {
			break
		}
	}
	p.want(ports, 0, `private:5432->5432/tcp, 0.0.0.0:9187->9187/tcp\n`)
}

func TestAFailedJobShowsUntilItsNextRun(t *testing.T) {
	p := deployProject(t)
	const state = "ps --no-legend --fields=state,reason nightly"
	p.runner.FailIf(func(u unit.Unit) bool { return u.Name == "prod-nightly.container" })
	p.want("start nightly", 1, ".*has failed.*")
	p.want("unload nightly", 0, ".*") // systemd forgets the failure, as in a move or a reboot
	p.want("start prod", 0, ".*")
	p.want(state, 0, `failing\s+has failed \(exit-code\)\n`)
	p.want("status", 1, `.*\nprod-nightly.container\s+nightly\s+failing.*Code: job-failed\n.*`)

	elsewhere := p
	elsewhere.dir = t.TempDir()
	elsewhere.want("status", 0, `.*Code: job-failed\n.*`) // as in fleet 1.0

	p.runner.FailIf(nil)
	p.want("start nightly", 0, ".*")
	p.want("status", 0, ".*")
	if out, _ := p.run(state); strings.Contains(out, "failing") {
		t.Errorf("got %q after a good run", out)
	}
}

func TestAProjectAsAUserOfComposeSeesIt(t *testing.T) {
	p := deployProject(t)
	const row = `APPLICATION +WORKS +URL +SURVIVES ITS MACHINE +BACKUP\nprod +%s .*`
	p.want("ps --services", 0, "db\nnightly\nweb\n")
	p.want("ps --no-legend --fields=service,state,image,ports web", 0, `(web\s+working\s+docker.io/library/web\S*\s+80/tcp\n){2}`)
	p.want("apply -n --compose", 0, ".*Nothing to change\n")
	p.want("-p prod ps --format json db", 0, `\[.*"service": "db",.*"kind": "working",.*\]\n`)
	p.want("status", 0, fmt.Sprintf(row, "yes")+`\nprod-nightly.container\s+nightly\s+waiting.*`)
	p.want("status --cluster", 0, fmt.Sprintf(row, "yes")+"Everything runs as desired.\n")
	p.want("status prod", 0, fmt.Sprintf(row, "yes")+`\nprod-nightly.container\s+nightly\s+waiting.*`)
	p.want("cat web", 0, ".*\nContainerName=prod-web-1\n.*")
	p.want("exec prod -- true", 255, ".*prod can mean prod-db or prod-nightly or prod-web.*")
	p.want("scale prod-web=3", 1, ".*set deploy.replicas of the service web, and run fleetctl apply\n")
	p.want("rollout status prod", 1, `No rollout of prod.\n`)

	p.want("stop prod", 0, "stop prod-nightly.timer\nstop prod-web.container\nstop prod-web@2.container\nstop prod-db.container\n")
	p.want("ps -q", 0, "")
	p.want("ps -a --no-legend --fields=state", 0, "(stopped\n){4}")
	p.want("status prod", 3, fmt.Sprintf(row, "stopped"))
	p.want("start prod", 0, ".*")
	p.want("apply -n --compose .", 0, ".*Nothing to change\n.*")
}
