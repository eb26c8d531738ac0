//go:build linux

package machines_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/systemtest/contract"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

// machineTests is the path of the test binary in machines. Under this name it runs the tests of
// one function in the machine.
const machineTests = "/usr/bin/lab-tests"

// inMachine reports whether the calling test runs in a machine. If not, it boots a machine and
// runs the test there.
func inMachine(t *testing.T) bool {
	t.Helper()
	return inMachineWithRoot(t, "")
}

// inDebianMachine is like inMachine, but the machine has Podman, nft and systemd-resolved.
func inDebianMachine(t *testing.T) bool {
	t.Helper()
	return os.Args[0] == machineTests || inMachineWithRoot(t, debianRoot(t))
}

func inMachineWithRoot(t *testing.T, root string) bool {
	t.Helper()
	if os.Args[0] == machineTests {
		return true
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	m := boot(t, machinelab.Config{Name: "runner", Root: root, Programs: map[string]string{machineTests: program}})
	out, err := m.Run(t.Context(), "", machineTests, "-test.v", "-test.run=^"+t.Name()+"$")
	t.Log(out)
	if err != nil {
		t.Error(err)
	}
	return false
}

func TestTheSystemdRunner(t *testing.T) {
	t.Parallel()
	if !inMachine(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*enough)
	defer cancel()
	r := openRunner(ctx, t)

	t.Run("starts and stops units", func(t *testing.T) {
		f := parseUnit(t, "[Service]\nExecStart=/bin/sh -c 'echo hello from %i; exec sleep 1000'\n[X-Fleet]\nConflicts=web@*\n")
		names := []string{"web@1.service", "web@2.service"}
		ok(t, r.Load(ctx, unit.Unit{Name: names[0], File: f}, unit.Unit{Name: names[1], File: f}))
		if st := awaitUnit(ctx, t, r, names[0], "inactive/dead"); st.Hash != f.Hash() || st.Started || st.Load != "loaded" {
			t.Errorf("after Load: %+v", st)
		}
		start := time.Now()
		ok(t, r.Start(ctx, names...))
		st := awaitUnit(ctx, t, r, names[1], "active/running")
		if st.MainPID == 0 || !st.Started || st.Result != "success" || st.Since.Before(start) {
			t.Errorf("after Start: %+v", st)
		}
		for e, err := range r.Journal(ctx, names[1], unit.JournalOptions{Lines: -1, Follow: true}) {
			ok(t, err)
			if e.Identifier == "sh" {
				if e.Message != "hello from 2" || e.PID != st.MainPID {
					t.Errorf("journal: %+v", e)
				}
				break
			}
		}
		ok(t, r.Stop(ctx, names[1]))
		if st := awaitUnit(ctx, t, r, names[1], "inactive/dead"); st.Started || st.MainPID != 0 {
			t.Errorf("after Stop: %+v", st)
		}
		unload(ctx, t, r, names...)
		if out, _ := exec.Command("systemctl", "cat", names[0]).CombinedOutput(); !strings.Contains(string(out), "No files found") {
			t.Errorf("systemctl cat after Unload: %s", out)
		}
		if err := r.Start(ctx, names[0]); !errors.Is(err, unit.ErrNotLoaded) {
			t.Errorf("Start after Unload: %v", err)
		}
	})

	t.Run("searches the journal", func(t *testing.T) { searchJournal(ctx, t, r) })

	t.Run("is as in the simulation", func(t *testing.T) { contract.Runner(t, r) })

	t.Run("reports failures", func(t *testing.T) {
		ok(t, r.Load(ctx, unit.Unit{Name: "bad.service", File: parseUnit(t, "[Service]\nExecStart=/bin/sh -c 'exit 3'\n")}))
		ok(t, r.Start(ctx, "bad.service"))
		if st := awaitUnit(ctx, t, r, "bad.service", "failed/failed"); st.Result != "exit-code" || st.ExitCode != 3 || !st.Started {
			t.Errorf("got %+v", st)
		}
		unload(ctx, t, r, "bad.service")
		if out, _ := exec.Command("systemctl", "--failed", "--plain", "--no-legend").CombinedOutput(); strings.Contains(string(out), "bad.service") {
			t.Errorf("systemd still lists %s", out)
		}
	})

	t.Run("refuses files that systemd rejects", func(t *testing.T) {
		err := r.Load(ctx, unit.Unit{Name: "empty.service", File: parseUnit(t, "[Service]\nType=simple\n")})
		if err == nil || !strings.Contains(err.Error(), "load empty.service: systemd rejects the unit file: ") {
			t.Errorf("got error %v", err)
		}
		if st := awaitUnit(ctx, t, r, "empty.service", "inactive/dead"); st.Load != "error" || !strings.HasPrefix(st.Error, "systemd rejects the unit file: ") {
			t.Errorf("got %+v", st)
		}
		unload(ctx, t, r, "empty.service")
	})

	t.Run("leaves the units of the machine alone", func(t *testing.T) {
		err := r.Load(ctx, unit.Unit{Name: "dbus.service", File: parseUnit(t, "[Service]\nExecStart=/bin/true\n")})
		if err == nil || !strings.Contains(err.Error(), "this machine has another unit with this name: /lib/systemd/system/dbus.service") &&
			!strings.Contains(err.Error(), "/usr/lib/systemd/system/dbus.service") {
			t.Errorf("got error %v", err)
		}
		ok(t, r.Unload(ctx, "dbus.service"))
		if out, err := exec.Command("systemctl", "is-active", "dbus.service").CombinedOutput(); err != nil {
			t.Errorf("dbus.service is %s", out)
		}
	})

	t.Run("enables units with an Install section", func(t *testing.T) {
		enabled := func() string {
			out, _ := exec.Command("systemctl", "is-enabled", "wanted.service").Output()
			return strings.TrimSpace(string(out))
		}
		text := "[Service]\nExecStart=/bin/sleep 1000\n"
		ok(t, r.Load(ctx, unit.Unit{Name: "wanted.service", File: parseUnit(t, text+"[Install]\nWantedBy=multi-user.target\n")}))
		if got := enabled(); got != "enabled-runtime" {
			t.Errorf("is-enabled: %s", got)
		}
		ok(t, r.Load(ctx, unit.Unit{Name: "wanted.service", File: parseUnit(t, text)}))
		if got := enabled(); got != "linked-runtime" {
			t.Errorf("is-enabled without the section: %s", got)
		}
		unload(ctx, t, r, "wanted.service")
	})

	t.Run("finds its units after a restart", func(t *testing.T) {
		ok(t, r.Load(ctx,
			unit.Unit{Name: "long.service", File: parseUnit(t, "[Service]\nExecStart=/bin/sleep 1000\n")},
			unit.Unit{Name: "once.service", File: parseUnit(t, "[Service]\nType=oneshot\nExecStart=/bin/touch /run/once\n")},
			unit.Unit{Name: "never.service", File: parseUnit(t, "[Service]\nExecStart=/bin/sleep 1000\n")}))
		ok(t, r.Start(ctx, "long.service", "once.service"))
		awaitUnit(ctx, t, r, "long.service", "active/running")
		// once.service is inactive before it runs as well.
		finished := "until [ -e /run/once ] && [ $(systemctl is-active once.service) = inactive ]; do sleep 0.01; done"
		ok(t, exec.CommandContext(ctx, "sh", "-c", finished).Run())
		var before []unit.State
		ok(t, wait.Until(ctx, func() (err error) { // the Runner learns of the run later than systemctl
			before, err = r.States(ctx)
			if slices.ContainsFunc(before, func(s unit.State) bool { return s.Name == "once.service" && (!s.IsDown() || s.MainPID != 0) }) {
				return fmt.Errorf("once.service still runs: %+v", before)
			}
			return err
		}))
		ok(t, r.Close())
		r = openRunner(ctx, t)
		after, err := r.States(ctx)
		ok(t, err)
		same := func(a, b unit.State) bool { // systemd forgets when a finished unit ended
			return a.Name == b.Name && a.Hash == b.Hash && a.Started == b.Started && a.Active == b.Active && a.MainPID == b.MainPID
		}
		if len(after) != 3 || !slices.EqualFunc(before, after, same) {
			t.Errorf("before: %+v\nafter: %+v", before, after)
		}
	})

	t.Run("forgets a unit without its link", func(t *testing.T) {
		ok(t, r.Close())
		if out, err := exec.Command("sh", "-c", "rm /run/systemd/system/never.service && systemctl daemon-reload").CombinedOutput(); err != nil {
			t.Fatalf("%s%v", out, err)
		}
		r = openRunner(ctx, t)
		states, err := r.States(ctx)
		ok(t, err)
		if len(states) != 2 {
			t.Errorf("got %+v, want long.service and once.service", states)
		}
		ok(t, r.Load(ctx, unit.Unit{Name: "never.service", File: parseUnit(t, "[Service]\nExecStart=/bin/sleep 1000\n")}))
		awaitUnit(ctx, t, r, "never.service", "inactive/dead")
	})

	t.Run("reconnects", func(t *testing.T) {
		if out, err := exec.Command("systemctl", "kill", "--signal=KILL", "dbus.service").CombinedOutput(); err != nil {
			t.Fatalf("%s%v", out, err)
		}
		for r.Stop(ctx, "long.service") != nil && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		awaitUnit(ctx, t, r, "long.service", "inactive/dead")
		unload(ctx, t, r, "long.service", "once.service", "never.service")
	})

	t.Run("loads many units at once", func(t *testing.T) {
		var units []unit.Unit
		var names []string
		for i := range 200 {
			names = append(names, fmt.Sprintf("many%d.service", i))
			units = append(units, unit.Unit{Name: names[i], File: parseUnit(t, "[Service]\nExecStart=/bin/sleep 1000\n")})
		}
		start := time.Now()
		ok(t, r.Load(ctx, units...))
		loaded := time.Since(start)
		ok(t, r.Start(ctx, names...))
		for _, name := range names {
			awaitUnit(ctx, t, r, name, "active/running")
		}
		t.Logf("200 units: loaded in %v, active after %v", loaded, time.Since(start))
		unload(ctx, t, r, names...)
	})
}

func TestTheRunnerLeavesNoReloadToTheUser(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) { // an older systemd does not ask for one
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	r := openRunner(ctx, t)
	defer r.Close()
	isReloaded := func() error {
		out, err := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property=NeedDaemonReload", "dbus.service").Output()
		if err == nil && string(out) != "no\n" {
			return fmt.Errorf("got NeedDaemonReload=%s, want no", out)
		}
		return err
	}
	ok(t, r.Load(ctx, unit.Unit{Name: "web.service", File: parseUnit(t, "[Service]\nExecStart=/bin/sleep 1000\n")}))
	ok(t, r.Start(ctx, "web.service"))
	ok(t, wait.Until(ctx, isReloaded))
	awaitUnit(ctx, t, r, "web.service", "active/running")
	unload(ctx, t, r, "web.service")
	ok(t, wait.Until(ctx, isReloaded))
}

func openRunner(ctx context.Context, t *testing.T) *systemd.Runner {
	t.Helper()
	r, err := systemd.Open(ctx, systemd.Config{})
	ok(t, err)
	return r
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parseUnit(t *testing.T, text string) *unit.File {
	t.Helper()
	f, err := unit.Parse([]byte(text))
	ok(t, err)
	return f
}

// awaitUnit waits until a unit is in a state, written as Active/Sub.
func awaitUnit(ctx context.Context, t *testing.T, r unit.Runner, name, want string) unit.State {
	t.Helper()
	var last unit.State
	for st := range r.Watch(ctx) {
		if st.Name != name {
			continue
		}
		if last = st; st.Active+"/"+st.Sub == want {
			return st
		}
	}
	t.Fatalf("%s is not %s: %+v", name, want, last)
	return last
}

// unload unloads units and waits until the Runner has removed them.
func unload(ctx context.Context, t *testing.T, r unit.Runner, names ...string) {
	t.Helper()
	ok(t, r.Unload(ctx, names...))
	for ctx.Err() == nil {
		states, err := r.States(ctx)
		ok(t, err)
		if !slices.ContainsFunc(states, func(st unit.State) bool { return slices.Contains(names, st.Name) }) {
			return
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatalf("not removed: %v", names)
}

// searchJournal holds the filters of journalctl against those of unit.JournalOptions.
func searchJournal(ctx context.Context, t *testing.T, r *systemd.Runner) {
	const name = "talk.service"
	ok(t, os.WriteFile("/tmp/talk", []byte("Ärger 1\n\xff\x01 ärger 2\n"+strings.Repeat("x", 40_000)+" ärger 3\nquiet\nend\n"), 0o644))
	ok(t, r.Load(ctx, unit.Unit{Name: name, File: parseUnit(t, "[Service]\nExecStart=/bin/sh -c 'seq 300; cat /tmp/talk; exec sleep 1000'\n")}))
	ok(t, r.Start(ctx, name))
	defer unload(ctx, t, r, name)
	var all []unit.JournalEntry
	for e, err := range r.Journal(ctx, name, unit.JournalOptions{Lines: -1, Follow: true}) {
		ok(t, err)
		all = append(all, e)
		if e.Message == "end" {
			break
		}
	}
	collect := func(entries iter.Seq2[unit.JournalEntry, error]) (lines []unit.JournalEntry) {
		for e, err := range entries {
			ok(t, err)
			lines = append(lines, e)
		}
		return lines
	}
	unfiltered := r.Journal(ctx, name, unit.JournalOptions{Lines: -1})
	for _, c := range []struct {
		unit.JournalOptions
		atLeast int
	}{
		{unit.JournalOptions{Grep: "ärger"}, 3},
		{unit.JournalOptions{Grep: "Ärger|^29.$"}, 11},
		{unit.JournalOptions{Grep: "absent"}, 0},
		{unit.JournalOptions{Grep: "absent", Last: 2}, 0},
		{unit.JournalOptions{Grep: "1$", Last: 2}, 2},
		{unit.JournalOptions{Since: all[100].Time, Until: all[200].Time}, 101},
		{unit.JournalOptions{Since: all[100].Time, Until: all[200].Time, Last: 5}, 5},
		{unit.JournalOptions{Since: all[100].Time, Until: all[200].Time, Last: 500}, 101},
	} {
		c.Lines = -1
		want := collect(c.Filter(unfiltered))
		if c.Last > 0 {
			want = want[max(0, len(want)-c.Last):]
		}
		if got := collect(c.Filter(r.Journal(ctx, name, c.JournalOptions))); !slices.Equal(got, want) || len(got) < c.atLeast {
			t.Errorf("%+v: got %d lines %.200v, want %d lines %.200v", c, len(got), got, len(want), want)
		}
	}
}
