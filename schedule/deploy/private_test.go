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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

// addFact restarts the agents with one more fact.
func addFact(w *fakecluster.World, key, value string) {
	w.Configure = func(cfg *agent.Config) {
		cfg.Machine.PublicIP = netip.MustParseAddr("10.0.0." + cfg.Machine.ID[1:])
		maps.Copy(cfg.Machine.Facts, map[string]string{label.ServicesFact: "yes", key: value})
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(time.Minute)
}

func TestAPlanNamesThePortsThatTheInternetReaches(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		addFact(w, traffic.PublicFact, "203.0.113.1")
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
			plan, err := w.PlanFor("-- db.container --\n[Container]\nImage=registry.example/db\n" + lines + "\n")
			w.OK(err)
			w.Want(plan.Warnings, `\[`+want+`\]`)
		}
	})
}

func TestASingleUnitAlsoKeepsItsDatabasePrivate(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		addFact(w, traffic.PublicFact, "203.0.113.1")
		dir := fakecluster.Files("-- db.container --\n[Container]\nImage=registry.example/db\nPublishPort=5432:5432\n")
		u, notes, err := deploy.ReadUnit(w.Context(), w.Client, dir, "db.container")
		w.OK(err)
		w.Want(u.File, "(?s).*PrivatePorts=yes.*")
		w.Want(notes, `\[db.container: line 3: port 5432 stays private .*\]`)
	})
}

func TestAPlanRefusesAPrivateTargetWithoutATunnel(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		addFact(w, traffic.NoPrivatePortsFact, "network.backend")
		_, err := w.PlanFor("-- db.container --\n[Container]\nImage=registry.example/db\n[X-Fleet]\nExpose=5432\n")
		w.Want(err, "db.container: line 4: Expose needs a port that is published on all addresses, because network.backend .*")
	})
}

// A machine with a public address may join later.
func TestAPrivateClusterStoresTheDefaultOfPortsInSilence(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		for ports, want := range map[string]bool{"5432:5432": true, "700%i:6379": true, "25:25": false, "0.0.0.0:5432:5432": false} {
			plan, err := w.PlanFor("-- db@.container --\n[Container]\nImage=registry.example/db\nPublishPort=" + ports + "\n")
			w.OK(err)
			w.Want(plan.Warnings, `\[db@.container: the template has no instance.*\]`)
			if diff := plan.Diff(plan.Changes[0]); strings.Contains(diff, "PrivatePorts=yes") != want {
				t.Errorf("%s: got\n%swant PrivatePorts=yes: %v", ports, diff, want)
			}
		}
	})
}
