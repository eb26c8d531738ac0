package deploy_test

import (
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/registry"
)

// addFact restarts the agents with one more fact.
func (w *world) addFact(key, value string) {
	w.configure = func(cfg *agent.Config) {
		cfg.Machine.PublicIP = netip.MustParseAddr("10.0.0." + cfg.Machine.ID[1:])
		maps.Copy(cfg.Machine.Facts, map[string]string{registry.ServicesFact: "yes", key: value})
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
	time.Sleep(time.Minute)
}

func (w *world) planFor(text string) (*deploy.Plan, error) {
	folder, err := deploy.Read(files(text))
	w.ok(err)
	return deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{})
}

func TestAPlanNamesThePortsThatTheInternetReaches(t *testing.T) {
	simulate(t, func(w *world) {
		w.addFact(traffic.PublicFact, "203.0.113.1")
		const advice = ": if only the cluster needs it, publish it on 127.0.0.1, or not at all"
		for lines, want := range map[string]string{
			"PublishPort=5432:5432":           "db.container: line 3: the unit publishes port 5432 on the public address of its machine" + advice,
			"PublishPort=203.0.113.9:1-9:1-9": ".* ports 1, 2, 3, 4 and more on the public address 203.0.113.9" + advice,
			"PublishPort=5432":                `db.container: line 3: the unit publishes port 5432 \(under a random number\) on .*`,
			"PublishPort=10.0.0.1:5432:5432":  "",
			"PublishPort=127.0.0.1:5432:5432": "",
			"ExposeHostPort=5432":             "",
		} {
			plan, err := w.planFor("-- db.container --\n[Container]\nImage=registry.example/db\n" + lines + "\n")
			w.ok(err)
			w.want(plan.Warnings, `\[`+want+`\]`)
		}
	})
}

func TestAPlanRefusesAPrivateTargetWithoutATunnel(t *testing.T) {
	simulate(t, func(w *world) {
		w.addFact(traffic.NoPrivatePortsFact, "network.backend")
		_, err := w.planFor("-- db.container --\n[Container]\nImage=registry.example/db\n[X-Fleet]\nExpose=5432\n")
		w.want(err, "db.container: line 4: Expose needs a port that is published on all addresses, because network.backend .*")
	})
}
