package deploy_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
)

func TestAPlanComparesVersionsOfPodmanByNumber(t *testing.T) {
	for versions, want := range map[[3]string]string{
		{"5.10.1", "4.9.3", "4.9.3"}: "..",
		{"10.0", "5.0", "5.1"}:       "..",
		{"5.2", "5.0", "5.1"}:        "..",
		{"4.9.3", "4.10.0", "4.9"}:   ".*a setting needs Podman 5.2, and the newest in the cluster is 4.10.0.",
	} {
		simulate(t, func(w *world) {
			w.Log(versions)
			w.configure = func(cfg *agent.Config) { cfg.Machine.Facts["podman"] = versions[cfg.Machine.ID[1]-'1'] }
			for _, id := range []string{"m1", "m2", "m3"} {
				w.powerOn(id)
			}
			time.Sleep(time.Second)
			folder, err := deploy.Read(files("-- web.container --\n[Container]\nImage=web\nStopSignal=SIGINT"))
			w.ok(err)
			plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{})
			w.ok(err)
			w.want(plan.Warnings, want)
		})
	}
}
