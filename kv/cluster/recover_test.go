//go:build linux

package cluster_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
)

// diskImager copies a directory at the log line between the two renames of a recovery.
type diskImager struct{ from, to string }

func (d diskImager) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("store recovered")) {
		must(0, exec.Command("cp", "-a", d.from, d.to).Run())
	}
	return len(line), nil
}

func TestAPlanWaitsForAMachineThatListensBeforeItRuns(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 2)
		b := a.admit("b")
		a.awaitMembers("a b")
		b.stop()
		a.stop()
		a.runDelay = time.Second
		a.start()
		if _, err := a.PlanRecovery(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestARecoverySurvivesACrashAtEachRename(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx, image := create(t, 2), t.Context(), t.TempDir()+"/image"
		b := a.admit("b")
		a.awaitMembers("a b")
		must(a.Store().Set(ctx, "/color", "red", kv.SetOptions{}))
		b.stop()
		a.stop()
		logger, oldList := a.cfg.Logger, must(os.ReadFile(a.cfg.Dir+"/machines.json"))
		a.cfg.Logger = slog.New(slog.NewTextHandler(diskImager{a.cfg.Dir, image}, nil))
		a.start()
		must(0, a.Recover(ctx, must(a.PlanRecovery(ctx))))
		a.stop()

		undoFirst := func(dir string) { must(0, os.Rename(dir+"/store.before-recovery", dir+"/store")) }
		for crash, edit := range map[string]func(dir string){
			"before the list is saved": func(dir string) { undoFirst(dir); must(0, os.WriteFile(dir+"/machines.json", oldList, 0o600)) },
			"before the renames":       undoFirst,
			"between the renames":      func(string) {},
			"after the renames":        func(dir string) { must(0, os.Rename(dir+"/store.recovered", dir+"/store")) },
		} {
			a.cfg.Logger, a.cfg.Dir = logger.With("crash", crash), t.TempDir()+"/disk"
			must(0, exec.Command("cp", "-a", image, a.cfg.Dir).Run())
			edit(a.cfg.Dir)
			a.start()
			a.awaitMembers("a")
			color := must(a.Store().Get(ctx, "/color", kv.GetOptions{})).Node.Value
			if _, err := os.Stat(a.cfg.Dir + "/store.before-recovery"); err != nil || color != "red" || len(a.id.Machines()) != 1 {
				t.Errorf("%s: got %s on %v, want red on a; old store: %v", crash, color, a.id.Machines(), err)
			}
			a.stop()
		}
	})
}

func TestAFailedSecondRecoveryDoesNotReviveTheOldStore(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		source, other := recoverUnnoticed(t)
		other.afterPause.Store(new(other.stopRun))
		if other.Recover(t.Context(), must(other.PlanRecovery(t.Context()))) == nil {
			t.Fatal("the recovery has succeeded without its source")
		}
		other.stop()
		other.start()
		other.await("true", func() string {
			if other.Member() != nil {
				t.Fatal("the old member runs, and can form a quorum with the lost machines")
			}
			return fmt.Sprint(strings.HasSuffix(fmt.Sprint(other.Err()), "waiting for the recovery on "+source.self.Name))
		})
		source.start()
		other.awaitMembers("a b")
	})
}
