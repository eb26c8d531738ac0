package engine_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

// launchMany starts instances of a template as fleetctl does.
func launchMany(w *fakecluster.World, n int) (names []string) {
	dir := w.TempDir()
	w.OK(os.WriteFile(filepath.Join(dir, "idle@.service"), []byte("[Service]\nExecStart=/bin/sleep infinity\n"), 0o644))
	var paths []string
	for i := range n {
		names = append(names, fmt.Sprintf("idle@%d.service", i))
		paths = append(paths, filepath.Join(dir, names[i]))
	}
	uploaded, err := deploy.UploadAll(w.Context(), w.Client, paths, deploy.UploadOptions{})
	w.OK(err)
	before, err := deploy.Launch(w.Context(), w.Client, names)
	w.OK(err)
	for i, name := range names {
		if uploaded[i].Name != name || before[i].Name != name || before[i].DesiredState != record.Inactive {
			w.Fatalf("result %d: got %s and %+v, want the inactive %s", i, uploaded[i].Name, before[i], name)
		}
	}
	deploy.WaitForMost(w.Context(), w.Client, names, record.Launched)
	w.OK(deploy.Wait(w.Context(), w.Client, names, deploy.WaitOptions{}))
	return names
}

// wantQuiet requires that all units work, that each has started once, and that nothing is written.
func wantQuiet(w *fakecluster.World, when string, names []string) {
	w.Helper()
	index := func() uint64 {
		ev, err := w.Store.Get(w.Context(), "/", kv.GetOptions{})
		w.OK(err)
		return ev.Index
	}
	time.Sleep(2 * time.Minute)
	before := index()
	if time.Sleep(30 * time.Minute); index() != before {
		w.Errorf("%s: got %d writes in half an hour, want none", when, index()-before)
	}
	w.OK(deploy.Wait(w.Context(), w.Client, names, deploy.WaitOptions{Timeout: time.Second}))
	w.Mu.Lock()
	starts := maps.Clone(w.Starts)
	w.Mu.Unlock()
	for _, name := range names {
		if u, err := w.Registry.Unit(w.Context(), name); err != nil || u.ActualState != record.Launched || starts[name] != 1 {
			w.Errorf("%s: %s is %s after %d starts, want launched after one; error %v", when, name, u.ActualState, starts[name], err)
		}
	}
}

func TestAnIdleClusterWritesNothing(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.NoLeases.Store(true)
		names := launchMany(w, 12)
		time.Sleep(time.Minute)
		w.NoLeases.Store(false)
		wantQuiet(w, "after the cluster has got leases", names)

		w.PowerOn("m2")
		wantQuiet(w, "after a restart of a daemon", names)

		for _, key := range []string{"states", "lease", "job/" + names[0] + "/job-state"} {
			_, err := w.Store.Delete(w.Context(), recordstore.DefaultPrefix+key, kv.DeleteOptions{Recursive: true})
			w.OK(err)
		}
		wantQuiet(w, "after a user has deleted keys", names)

		for _, id := range []string{"m1", "m2", "m3"} {
			w.SetCut(id, true)
		}
		time.Sleep(time.Minute)
		for _, id := range []string{"m3", "m2", "m1"} {
			w.SetCut(id, false)
			time.Sleep(2 * time.Second)
		}
		wantQuiet(w, "after all leases have expired", names)
	})
}

func TestTheUnitsOfAnEvictedLeaderMoveAtOnce(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		names := launchMany(w, 70)
		time.Sleep(time.Minute)
		leader, err := w.Registry.Leader(w.Context())
		w.OK(err)
		w.SetCut(leader.Machine, true)
		w.OK(w.Registry.Evict(w.Context(), leader.Machine))
		time.Sleep(3 * time.Second)
		for _, name := range names {
			if states, err := w.Registry.States(w.Context(), name); err != nil || len(states) != 1 || w.Where(name) != states[0].Machine {
				t.Errorf("%s works on %q, and has the states %+v; error %v", name, w.Where(name), states, err)
			}
		}
	})
}

func TestALongListReportsItsFirstFailure(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		names := launchMany(w, 20)
		names[13], names[17] = "missing.service", "gone.service"
		before, err := deploy.SetDesiredState(w.Context(), w.Client, names, record.Loaded)
		if len(before) != 13 || err == nil || !strings.Contains(err.Error(), "missing.service") {
			t.Errorf("got %d units and %v, want 13 and the error of missing.service", len(before), err)
		}
	})
}
