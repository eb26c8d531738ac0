package deploy_test

import (
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

// addFact restarts the agents with one more fact.
func (w *world) addFact(key, value string) {
	w.configure = func(cfg *agent.Config) {
		cfg.Machine.PublicIP = netip.MustParseAddr("10.0.0." + cfg.Machine.ID[1:])
		maps.Copy(cfg.Machine.Facts, map[string]string{label.ServicesFact: "yes", key: value})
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
			"PublishPort=25:25":                              "db.container: line 3: the unit publishes port 25 on the public address of its machine" + advice,
			"PublishPort=0.0.0.0:5432:5432":                  "db.container: line 3: the unit publishes port 5432 on the public address of its machine" + advice,
			"PublishPort=5432:5432":                          "db.container: line 3: port 5432 stays private on a public address: to open it to the Internet, write 0.0.0.0:5432:5432",
			"PublishPort=5432":                               "db.container: line 3: port 5432 stays private .* write 0.0.0.0::5432",
			"PublishPort=8080:80\n[X-Fleet]\nHost=a.example": "db.container: line 3: port 8080 stays private .* write 0.0.0.0:8080:80 .* until you run strake https",
			"[X-Fleet]\nExpose=5432":                         "db.container: line 4: port 5432 of all machines stays private .* AllowFrom.*",
			"PublishPort=203.0.113.9:1-9:1-9":                ".* ports 1, 2, 3, 4 and more on the public address 203.0.113.9" + advice,
			"PublishPort=25":                                 `db.container: line 3: the unit publishes port 25 \(under a random number\) on .*`,
			"PublishPort=10.0.0.1:5432:5432":                 "",
			"PublishPort=127.0.0.1:5432:5432":                "",
			"ExposeHostPort=5432":                            "",
		} {
			plan, err := w.planFor("-- db.container --\n[Container]\nImage=registry.example/db\n" + lines + "\n")
			w.ok(err)
			w.want(plan.Warnings, `\[`+want+`\]`)
		}
	})
}

func TestASingleUnitAlsoKeepsItsDatabasePrivate(t *testing.T) {
	simulate(t, func(w *world) {
		w.addFact(traffic.PublicFact, "203.0.113.1")
		dir := files("-- db.container --\n[Container]\nImage=registry.example/db\nPublishPort=5432:5432\n")
		u, notes, err := deploy.ReadUnit(w.Context(), w.client, dir, "db.container")
		w.ok(err)
		w.want(u.File, "(?s).*PrivatePorts=yes.*")
		w.want(notes, `\[db.container: line 3: port 5432 stays private .*\]`)
	})
}

func TestAPlanRefusesAPrivateTargetWithoutATunnel(t *testing.T) {
	simulate(t, func(w *world) {
		w.addFact(traffic.NoPrivatePortsFact, "network.backend")
		_, err := w.planFor("-- db.container --\n[Container]\nImage=registry.example/db\n[X-Fleet]\nExpose=5432\n")
		w.want(err, "db.container: line 4: Expose needs a port that is published on all addresses, because network.backend .*")
	})
}

// A machine with a public address may join later.
func TestAPrivateClusterStoresTheDefaultOfPortsInSilence(t *testing.T) {
	simulate(t, func(w *world) {
		for ports, want := range map[string]bool{"5432:5432": true, "700%i:6379": true, "25:25": false, "0.0.0.0:5432:5432": false} {
			plan, err := w.planFor("-- db@.container --\n[Container]\nImage=registry.example/db\nPublishPort=" + ports + "\n")
			w.ok(err)
			w.want(plan.Warnings, `\[db@.container: the template has no instance.*\]`)
			if diff := plan.Diff(plan.Changes[0]); strings.Contains(diff, "PrivatePorts=yes") != want {
				t.Errorf("%s: got\n%swant PrivatePorts=yes: %v", ports, diff, want)
			}
		}
	})
}
