//go:build linux

package node_test

import (
	"bytes"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/memory"
)

func restoreDrill(t testing.TB, cfg node.Config, live *node.Node, allow ...netip.Prefix) error {
	var backup bytes.Buffer
	check(live.Backup(limited(t), &backup))
	return node.Restore(limited(t), cfg, &backup, node.RestoreOptions{Key: live.Identity().Secret(), Drill: true, DrillAllow: allow})
}

func wantDrillWarning(t testing.TB, n *node.Node, text string) {
	t.Helper()
	warnings := must(n.Status(t.Context())).Warnings
	if !slices.ContainsFunc(warnings, func(p record.Finding) bool { return p.Code == "drill" && strings.Contains(p.Message(), text) }) {
		t.Errorf("got the warnings %v, want %q", warnings, text)
	}
}

func TestADrillStartsNoUnitThatItCannotConfine(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		live := start(t, config(t, "a"), nil)
		deployWeb(t, live, "Global=yes\n")
		first, second := config(t, "b"), config(t, "c")
		runners := []*memory.Runner{memory.New(), memory.New()}
		first.Runner, second.Runner = runners[0], runners[1]
		check(restoreDrill(t, first, live, netip.MustParsePrefix("192.0.2.7/24")))
		b := start(t, first, nil)
		c := start(t, second, b)
		check(c.Close(limited(t)))
		c = start(t, second, nil)

		time.Sleep(5 * time.Minute)
		awaitStatus(t, c, "b up; c up; .*cannot start.*the drill cannot keep the units of this machine from the outside.*")
		wantDrillWarning(t, c, "its units reach nothing outside but 192.0.2.0/24;")
		for _, u := range must(c.Status(t.Context())).Fleet.Units {
			if u.Verdict.Kind != record.Failing || u.Verdict.Code != "unit-unconfined" {
				t.Errorf("got %+v, want the code unit-unconfined", u.Verdict)
			}
		}
		for _, r := range runners {
			states := must(r.States(t.Context()))
			if len(states) != 1 || states[0].Load != "loaded" || states[0].Started || !states[0].LastStart.IsZero() {
				t.Errorf("got %+v, want a loaded unit that has never started", states)
			}
		}
		awaitStatus(t, live, "a up; web.service [^;]*")
	})
}

func TestADrillThatAllowsAllNetworksRunsItsUnits(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		live := start(t, config(t, "a"), nil)
		deployWeb(t, live, "")
		cfg, runner := config(t, "b"), memory.New()
		cfg.Runner = runner
		check(restoreDrill(t, cfg, live, netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")))
		b := start(t, cfg, nil)
		time.Sleep(time.Minute)
		wantDrillWarning(t, b, "its units can act on the outside")
		if got := runner.Running(); len(got) != 1 {
			t.Errorf("got %v running, want web.service", got)
		}
	})
}

func TestARestoreRefusesBadExceptions(t *testing.T) {
	for want, o := range map[string]node.RestoreOptions{
		"only a drill": {DrillAllow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}},
		"cannot allow": {Drill: true, DrillAllow: []netip.Prefix{{}}},
	} {
		cfg := node.Config{Dir: t.TempDir()}
		wantError(t, node.Restore(t.Context(), cfg, strings.NewReader(""), o), want)
		if files := must(os.ReadDir(cfg.Dir)); len(files) > 0 {
			t.Errorf("%s: got %v, want no files", want, files)
		}
	}
}
