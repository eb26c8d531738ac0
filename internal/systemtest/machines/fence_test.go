//go:build linux

package machines_test

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

// firstGuard is the template of the first release with AtMostOnce=.
//
//go:embed testdata/first-guard.service
var firstGuard string

// The machine has a /proc/uptime of its own, as an LXC guest has. Only the test moves that clock.
func TestAGuardGoesByItsDeadlineAlone(t *testing.T) {
	t.Parallel()
	if !inDebianMachine(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	shell := func(script string) {
		t.Helper()
		if out, err := exec.CommandContext(ctx, "sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	setUptime := func(seconds string) { t.Helper(); shell("echo " + seconds + " 0.00 1<>/run/uptime") }
	setUptime("1000.00")
	// The program sleep of the guards leaves a mark when a unit gets its two seconds.
	leases := filepath.Join(systemd.DefaultDir, ".leases")
	shell(`mount --bind /run/uptime /proc/uptime; mkdir -p /opt/spy /run/systemd/system/strake-lease@.service.d ` + leases + `
		printf '#!/bin/sh\n[ $1 != 2 ] || touch /run/grace-$GUARDED\nexec /bin/sleep $1\n' >/opt/spy/sleep; chmod +x /opt/spy/sleep
		printf '[Service]\nEnvironment=PATH=/opt/spy:/usr/bin GUARDED=%%i\n' >/run/systemd/system/strake-lease@.service.d/spy.conf`)
	r, err := systemd.Open(ctx, systemd.Config{})
	ok(t, err)
	defer r.Close()
	permit := func(name string, d time.Duration) {
		t.Helper()
		ok(t, r.Permit(ctx, name, d, func(context.Context) error { return nil }))
	}
	running := map[string]int{}
	start := func(name, command string) {
		t.Helper()
		text := fmt.Sprintf("[Unit]\nBindsTo=%s\nAfter=%[1]s\n[Service]\nTimeoutStopSec=1h\nExecStart=/bin/sh -c '%s'\n", r.Guard(name), command)
		ok(t, r.Load(ctx, unit.Unit{Name: name, File: parseUnit(t, text)}))
		ok(t, r.Start(ctx, name))
		running[name] = awaitUnit(ctx, t, r, name, "active/running").MainPID
	}
	const stubborn = `trap "" TERM; sleep infinity; true`

	template := filepath.Join(leases, "strake-lease@.service")
	ok(t, os.WriteFile(template, []byte(strings.NewReplacer("@DIR@", leases, "@SYSTEMCTL@", "systemctl").Replace(firstGuard)), 0o644))
	shell("echo 460000 >" + leases + "/old.service; systemctl link --runtime " + template)
	start("old.service", stubborn)
	for name, lease := range map[string]time.Duration{"old.service": time.Hour, "short.service": 10 * time.Minute, "long.service": time.Hour, "login.service": time.Hour} {
		permit(name, lease)
	}
	start("short.service", stubborn)
	start("long.service", stubborn)
	start("login.service", `sleep 2; su - root -c "sleep infinity"; true`)

	shell(`systemctl kill -s STOP strake-lease@short.service.service; sleep 5 & systemctl daemon-reload; systemctl daemon-reexec; wait; sleep 1
		systemctl kill -s CONT strake-lease@short.service.service`)
	var states []unit.State
	ok(t, wait.Until(ctx, func() error {
		states, err = r.States(ctx)
		if err == nil && !strings.HasPrefix(states[0].Warning, "AtMostOnce= cannot stop") {
			return fmt.Errorf("got %+v, want a warning for su", states[0])
		}
		return err
	}))
	for _, s := range states[1:] {
		if pid := running[s.Name]; s.MainPID != pid || s.Active != "active" || s.Warning != "" {
			t.Errorf("after an upgrade and a stall: got %+v, want still the process %d, and no warning", s, pid)
		}
	}

	expectKill := func(name string, wantGrace bool) {
		t.Helper()
		s := awaitUnit(ctx, t, r, name, "failed/failed")
		if _, err := os.Stat("/run/grace-" + name); (err == nil) != wantGrace || s.ExitCode != 137 || !r.WasFenced(name) {
			t.Errorf("got %+v and the mark %v, want it fenced and killed, with time for a stop: %v", s, err, wantGrace)
		}
	}
	setUptime("1599.50")
	expectKill("short.service", true)
	awaitUnit(ctx, t, r, "long.service", "active/running")
	setUptime("9000.00") // a suspend
	expectKill("long.service", false)
	expectKill("old.service", false)
}
