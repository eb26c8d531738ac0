package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

func TestAPlanComparesVersionsOfPodmanByNumber(t *testing.T) {
	for versions, want := range map[[3]string]string{
		{"5.10.1", "4.9.3", "4.9.3"}: "..",
		{"10.0", "5.0", "5.1"}:       "..",
		{"5.2", "5.0", "5.1"}:        "..",
		{"4.9.3", "4.10.0", "4.9"}:   ".*web.container: line 3: StopSignal= needs Podman 5.2, and the newest in the cluster is 4.10.0.",
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(versions)
			w.Configure = func(cfg *agent.Config) { cfg.Machine.Facts["podman"] = versions[cfg.Machine.ID[1]-'1'] }
			for _, id := range []string{"m1", "m2", "m3"} {
				w.PowerOn(id)
			}
			time.Sleep(time.Second)
			folder, err := deploy.Read(fakecluster.Files("-- web.container --\n[Container]\nImage=web\nStopSignal=SIGINT"))
			w.OK(err)
			plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
			w.OK(err)
			w.Want(plan.Warnings, want)
		})
	}
}

// warningsFor returns the warnings of a plan for a cluster whose machines have the given facts.
func warningsFor(w *fakecluster.World, facts map[string]string, text string) []deploy.Warning {
	w.Configure = func(cfg *agent.Config) { cfg.Machine.Facts = facts }
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(time.Second)
	folder, err := deploy.Read(fakecluster.Files(text))
	w.OK(err)
	plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
	w.OK(err)
	return plan.Warnings
}

func TestAPlanSaysWhatPodmanLacks(t *testing.T) {
	const container = "-- web.container --\n[Container]\nImage=web\n"
	for _, c := range []struct{ version, text, want string }{
		{"4.9.3", container, ".."},
		{"4.9.3", container + "Notify=healthy", ".web.container: line 3: Notify=healthy needs Podman 5.0, .*"},
		{"5.0", container + "Entrypoint=sh\nGroupAdd=5", ".web.container: line 4: GroupAdd= needs Podman 5.1, .*"},
		{"", container, ".web.container: no machine has Podman 4.9 or later: install it, see docs/host.md."},
		{"4.6.2", container, ".web.container: no machine has Podman 4.9 or later: install it, see docs/host.md."},
		{"", "-- web.service --\n[Service]\nExecStart=/bin/true", ".."},
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(c.version, c.text)
			w.Want(warningsFor(w, map[string]string{"podman": c.version}, c.text), c.want)
		})
	}
}

func TestAPlanWarnsIfAppArmorBlocksSignals(t *testing.T) {
	const warning = ".web.container: line 3: AppArmor on .* blocks signals .*"
	for _, c := range []struct{ fact, settings, want string }{
		{"blocks-signals", "NoNewPrivileges=true", warning},
		{"blocks-signals", "PodmanArgs=--security-opt no-new-privileges", warning},
		{"blocks-signals", "NoNewPrivileges=false", ".."},
		{"blocks-signals", "PodmanArgs=--security-opt=no-new-privileges=false", ".."},
		{"blocks-signals", "NoNewPrivileges=true\nPodmanArgs=--security-opt=apparmor=unconfined", ".."},
		{"", "NoNewPrivileges=true", ".."},
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(c.fact, c.settings)
			facts := map[string]string{"podman": "5.4.2", "apparmor": c.fact}
			w.Want(warningsFor(w, facts, "-- web.container --\n[Container]\nImage=web\n"+c.settings), c.want)
		})
	}
}
