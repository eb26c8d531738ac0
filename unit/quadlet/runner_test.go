//go:build linux

package quadlet_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/process"
	"github.com/strakeproject/strake/unit/quadlet"
)

const generator = "podman-system-generator"

// TestMain makes the test program a generator if it runs under the name of Podman's generator. Then a
// .container file becomes a service that runs the command of Exec=, without a container.
// internal/systemtest/machines tests the real generator.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != generator {
		os.Exit(m.Run())
	}
	if os.Args[1] == "-version" {
		fmt.Println("5.4.2")
		return
	}
	if err := generate(os.Getenv("QUADLET_UNIT_DIRS"), os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "quadlet-generator[%d]: Warning: not real\nquadlet-generator[%d]: %v\n", os.Getpid(), os.Getpid(), err)
		os.Exit(1)
	}
}

func generate(dir, out string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name, path := unit.Name(e.Name()), filepath.Join(dir, e.Name())
		section := name.QuadletSection()
		if section == "" {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		f, err := unit.Parse(text)
		if err != nil {
			return err
		}
		if f.Value(section, "Imgae") != "" {
			return fmt.Errorf("converting %q: unsupported key 'Imgae' in group '%s' in %s", name, section, path)
		}
		service := name.Stem() + ".service"
		command := f.Value(section, "Exec")
		if section != "Container" {
			service, command = name.Stem()+"-"+strings.ToLower(section)+".service", "/bin/echo made"
		}
		if s := f.Value(section, "ServiceName"); s != "" {
			service = s + ".service"
		}
		text = fmt.Appendf(nil, "[Unit]\nSourcePath=%s\n[X-%s]\nA=b\n[Service]\nExecStart=%s\n", path, section, command)
		for _, key := range []string{"Type", "StandardOutput"} {
			if value := f.Value("Service", key); value != "" {
				text = fmt.Appendf(text, "%s=%s\n", key, value)
			}
		}
		if err := os.WriteFile(filepath.Join(out, service), text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// bench has a Runner for Quadlet files on top of a Runner for processes.
type bench struct {
	*quadlet.Runner
	t        *testing.T
	services *process.Runner
	cfg      quadlet.Config
}

func newBench(t *testing.T) *bench {
	t.Helper()
	services, err := process.Open(t.Context(), process.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { services.Kill() })
	dir := t.TempDir()
	path := filepath.Join(dir, generator)
	program, err := os.Executable()
	if err == nil {
		err = os.Symlink(program, path)
	}
	if err != nil {
		t.Fatal(err)
	}
	b := &bench{t: t, services: services, cfg: quadlet.Config{Runner: services, Dir: filepath.Join(dir, "units"), Generator: path}}
	b.open()
	return b
}

func (b *bench) open() {
	b.t.Helper()
	r, err := quadlet.Open(b.t.Context(), b.cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	b.Runner = r
}

func (b *bench) load(name, text string) error {
	b.t.Helper()
	f, err := bundle.ReadFile(files("-- "+name+" --\n"+text), name)
	if err != nil {
		b.t.Fatal(err)
	}
	return b.Load(b.t.Context(), unit.Unit{Name: name, File: f})
}

// units returns the states of all units, as "web.container active, x.service inactive".
func (b *bench) units(r unit.Runner) string {
	b.t.Helper()
	states, err := r.States(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	var all []string
	for _, s := range states {
		all = append(all, s.Name+" "+s.Active)
	}
	return strings.Join(all, ", ")
}

func (b *bench) await(r unit.Runner, want string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	if want == "" { // Watch does not report the units that were unloaded before it began
		for b.units(r) != "" && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
	} else {
		for range r.Watch(ctx) {
			if b.units(r) == want {
				return
			}
		}
	}
	if got := b.units(r); ctx.Err() != nil || got != want {
		b.t.Fatalf("units are %q, want %q", got, want)
	}
}

func (b *bench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

const web = "[Container]\nExec=/bin/sh -c 'echo hello; exec sleep 1000'\nVolume=data.volume:/data\n-- data.volume --\n[Volume]"

func TestAQuadletRunsUnderItsOwnName(t *testing.T) {
	b := newBench(t)
	ctx := t.Context()
	b.must(b.load("web.container", web))
	b.await(b, "web.container inactive")
	if got, want := b.units(b.services), "data-volume.service inactive, web.service inactive"; got != want {
		t.Errorf("services are %q, want %q", got, want)
	}
	b.must(b.Start(ctx, "web.container"))
	b.await(b, "web.container active")
	for line, err := range b.Journal(ctx, "web.container", unit.JournalOptions{Follow: true}) {
		b.must(err)
		if line.Unit != "web.container" {
			t.Fatalf("a log line is from %s", line.Unit)
		}
		if line.Message == "hello" {
			break
		}
	}

	before, err := b.States(ctx)
	b.must(err)
	b.open() // as after a restart of the program
	if after, err := b.States(ctx); err != nil || len(after) != 1 || after[0] != before[0] || !after[0].Started {
		t.Errorf("after a restart: %+v, %v, want %+v", after, err, before)
	}

	b.must(b.Stop(ctx, "web.container"))
	b.await(b, "web.container inactive")
	b.must(b.Unload(ctx, "web.container"))
	b.await(b.services, "")
	if got := b.units(b); got != "" {
		t.Errorf("after Unload: %s", got)
	}
	if rest, err := os.ReadDir(b.cfg.Dir); err != nil || len(rest) > 0 {
		t.Errorf("files remain: %v, %v", rest, err)
	}
}

func TestOnlyAJobThatPrintsToTheJournalGetsAnotherLogDriver(t *testing.T) {
	const job = "\n[Service]\nType=oneshot\n"
	for text, want := range map[string]string{
		"image --log-level=1" + job:          "run --log-driver=json-file --log-opt=max-size=10mb image --log-level=1",
		"--log-driver none image" + job:      "run --log-driver none image",
		"image" + job + "StandardOutput=tty": "run image",
		"image":                              "run image",
	} {
		b := newBench(t)
		b.must(b.load("job.container", "[Container]\nExec=/bin/echo run "+text))
		b.must(b.Start(t.Context(), "job.container"))
		for line, err := range b.Journal(t.Context(), "job.container", unit.JournalOptions{Follow: true}) {
			b.must(err)
			if !strings.HasPrefix(line.Message, "run ") {
				continue
			}
			if line.Message != want {
				t.Errorf("%q: got the arguments %q, want %q", text, line.Message, want)
			}
			break
		}
	}
}

func TestUnitsShareVolumes(t *testing.T) {
	b := newBench(t)
	b.must(b.load("web.container", web))
	b.must(b.load("db.container", web))
	b.must(b.Unload(t.Context(), "web.container"))
	b.await(b.services, "data-volume.service inactive, db.service inactive")
	b.must(b.Unload(t.Context(), "db.container"))
	b.await(b.services, "")
}

func TestNamesThatAreInUseAreRefused(t *testing.T) {
	b := newBench(t)
	plain, err := unit.Parse([]byte("[Service]\nExecStart=/bin/sleep 1000\n"))
	b.must(err)
	b.must(b.Load(t.Context(), unit.Unit{Name: "db.service", File: plain}))
	b.must(b.load("web.container", web))
	for _, c := range []struct {
		err  error
		want string
	}{
		{b.load("db.container", web), "load db.container: this machine runs another unit with the name db.service"},
		{b.load("x.container", "[Container]\nServiceName=web"), "load x.container: this machine runs web.container, which has the same service web.service"},
		{b.Load(t.Context(), unit.Unit{Name: "web.service", File: plain}), "load web.service: this machine runs web.container, which has the same service"},
		{b.load("y.container", "[Container]\nImgae=a"), "load y.container: y.container: unsupported key 'Imgae' in group 'Container'"},
	} {
		if c.err == nil || c.err.Error() != c.want {
			t.Errorf("got  %v\nwant %s", c.err, c.want)
		}
	}
	if got, want := b.units(b), "db.service inactive, web.container inactive"; got != want {
		t.Errorf("units are %q, want %q", got, want)
	}
	if dirs, err := filepath.Glob(filepath.Join(b.cfg.Dir, "*.container")); err != nil || len(dirs) != 1 {
		t.Errorf("files of refused units remain: %v, %v", dirs, err)
	}
}

func TestAMachineWithoutPodman(t *testing.T) {
	b := newBench(t)
	b.cfg.Generator = "/nonexistent"
	b.open()
	if err, want := b.load("web.container", web), "load web.container: this machine has no podman with Quadlet support"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestUsageHasTheNameOfTheQuadletAndCountsChildProcesses(t *testing.T) {
	b := newBench(t)
	b.must(b.load("web.container", "[Container]\nExec=/bin/sh -c 'yes >/dev/null & exec sleep 1000'"))
	b.must(b.load("idle.container", "[Container]\nExec=/bin/sleep 1000"))
	b.must(b.Start(t.Context(), "web.container"))
	b.await(b, "idle.container inactive, web.container active")
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		got, err := b.Usage(t.Context())
		b.must(err)
		if u := got["web.container"]; len(got) == 1 && u.CPU >= 50*time.Millisecond && u.Memory > 0 {
			return
		}
		if time.Since(start) > time.Minute {
			t.Fatalf("got %v, want only web.container, with the CPU time of its child", got)
		}
	}
}

// files returns a directory from a text with a line "-- NAME --" before each file.
func files(text string) fstest.MapFS {
	dir := fstest.MapFS{}
	for part := range strings.SplitSeq("\n"+text, "\n-- ") {
		if name, content, ok := strings.Cut(part, " --\n"); ok {
			dir[name] = &fstest.MapFile{Data: []byte(content + "\n")}
		}
	}
	return dir
}
