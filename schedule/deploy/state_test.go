package deploy_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// clusterLevel is a level that a test can raise.
type clusterLevel struct{ atomic.Int64 }

func (l *clusterLevel) Level() int { return int(l.Load()) }

// guardData gives the world the rules of strake instead of those of fleetd.
func (w *world) guardData() *clusterLevel {
	l := &clusterLevel{}
	l.Store(kv.MaxLevel)
	w.guarded = l
	w.reg = recordstore.New(w.store, recordstore.Config{SecretKey: secretKey, GuardData: true, Level: l})
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg), Backend: backend.Sources{Images: w, Findings: unreachable{w.reg}}})
	w.ok(err)
	listener := newPipes(w.Context())
	go server.Serve(w.Context(), listener)
	w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
	w.ok(err)
	w.Cleanup(w.client.Close)
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
	time.Sleep(ttl)
	return l
}

// unreachable has the finding of strake for each machine that is down.
type unreachable struct{ reg *recordstore.Registry }

func (u unreachable) Findings(ctx context.Context) (all []record.Finding, _ error) {
	names, err := u.reg.Names(ctx)
	for _, m := range names {
		if m.Down {
			all = append(all, record.Finding{Code: code.MachineUnreachable, Subject: m.Name, Machine: m.Name, Problem: true})
		}
	}
	return all, err
}

// records returns a text such as "[/var/lib/ledger on m1]".
func (w *world) records() string {
	volumes, err := w.reg.Volumes(w.Context())
	w.ok(err)
	var all []string
	for _, v := range volumes {
		if !v.Forgotten {
			all = append(all, v.Name+" on "+v.Where())
		}
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}

// emptyAndReopen drains a machine as the automatic reboot does, and returns where a unit works meanwhile.
func (w *world) emptyAndReopen(machine, name string) string {
	w.ok(w.client.Drain(w.Context(), machine))
	during := w.where(name)
	w.ok(w.client.Undrain(w.Context(), machine))
	return during
}

func ledger(service, fleet string) string {
	return "-- ledger.service --\n[Service]\n" + service + "\n[X-Fleet]\nPrefer=hostname=m1\n" + fleet + "\n"
}

const keepsState = "ExecStart=/ledger\nStateDirectory=ledger"

func TestAServiceStaysWithItsState(t *testing.T) {
	for service, want := range map[string]string{
		keepsState:                       "/var/lib/ledger",
		keepsState + "\nDynamicUser=yes": "/var/lib/ledger",
		"ExecStart=/usr/bin/podman run --rm -v rows:/rows db":                                                "rows",
		"ExecStart=/usr/bin/docker run -v /var/run/docker.sock:/s -v /etc/db:/c:ro --volume=/srv/db:/d db":   "/srv/db",
		"ExecStartPre=/usr/bin/docker create --name db -v rows:/rows db\nExecStart=/usr/bin/docker start db": "rows",
	} {
		simulate(t, func(w *world) {
			w.guardData()
			out, err := w.apply(files(ledger(service, "")), deploy.PlanOptions{})
			w.ok(err)
			w.want(out, "start ledger.service\n")
			w.want(w.records(), `\[`+want+` on m1\]`)
			w.want(w.emptyAndReopen("m1", "ledger.service"), "m1")
			w.powerOff("m1")
			time.Sleep(3 * time.Minute)
			w.want(w.where("ledger.service"), "")
			w.powerOn("m1")
			time.Sleep(time.Minute)
			w.want(w.where("ledger.service"), "m1")
		})
	}
}

func TestStateBindsNoUnitThatOptsOutAndNoneUnderFleetd(t *testing.T) {
	for _, c := range []struct {
		isFleetd    bool
		fleet       string
		want, where string
	}{
		{false, "Pin=no", "start ledger.service\n", "m[23]"},
		{false, "Global=yes", "start ledger.service\n", "m1 m2 m3"},
		{true, "", "warning: ledger.service: line 3: the unit can move without its StateDirectory=: set Pin=first .*", "m[23]"},
	} {
		simulate(t, func(w *world) {
			if !c.isFleetd {
				w.guardData()
			}
			out, err := w.apply(files(ledger(keepsState, c.fleet)), deploy.PlanOptions{})
			w.ok(err)
			w.want(out, c.want)
			w.want(w.emptyAndReopen("m1", "ledger.service"), c.where)
			w.want(w.records(), `\[\]`)
		})
	}
}

func TestAnUpgradeRecordsStateWhereItsUnitRuns(t *testing.T) {
	const instance = "[Service]\nExecStart=/node\nStateDirectory=node\n[Unit]\nRequires=network.target\n"
	simulate(t, func(w *world) {
		folder := ledger(keepsState, "") + "-- node@1.service --\n" + instance + "[X-Fleet]\nPrefer=hostname=m2\n" +
			"-- node@2.service --\n" + instance + "[X-Fleet]\nPrefer=hostname=m3\n"
		w.deploy(folder)
		time.Sleep(time.Minute)
		w.want(w.records(), `\[\]`)
		starts := w.countStarts()

		w.guardData()
		time.Sleep(5 * time.Second)
		w.want(w.records(), `\[/var/lib/ledger on m1 /var/lib/node on m2 /var/lib/node on m3\]`)
		w.want(w.emptyAndReopen("m1", "ledger.service"), "m1")
		time.Sleep(3 * time.Minute)
		if got := w.countStarts(); got != starts {
			t.Errorf("starts: got %s, want %s", got, starts)
		}
		w.want(w.where("node@1.service")+" "+w.where("node@2.service"), "m2 m3")

		w.deploy(ledger(keepsState+"\nNice=1", "Prefer=100 hostname=m2"))
		w.ok(w.client.SetMachineState(w.Context(), "m1", schedule.Draining))
		time.Sleep(time.Minute)
		w.want(w.where("ledger.service"), "m1")
	})
}

func TestAnUpdateThatAddsAStateDirectoryFollowsItsData(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.deploy("-- import.service --\n[Service]\n" + keepsState + "\n[X-Fleet]\nPrefer=hostname=m3\n")
		w.ok(w.client.DestroyUnit(w.Context(), "import.service"))
		w.deploy(ledger("ExecStart=/ledger", ""))
		w.want(w.where("ledger.service"), "m1")
		w.deploy(ledger(keepsState, ""))
		w.want(w.where("ledger.service")+" "+w.records(), `m3 \[/var/lib/ledger on m3\]`)
	})
}

func TestTheInstancesOfATemplateKeepTheirOwnState(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.deploy("-- node@.service --\n[Service]\nExecStart=/node\nStateDirectory=node/%i\n")
		w.scaleTo("node=3")
		w.want(w.records(), `\[/var/lib/node/1 on m. /var/lib/node/2 on m. /var/lib/node/3 on m.\]`)
		machines := []string{w.where("node@1.service"), w.where("node@2.service"), w.where("node@3.service")}
		w.want(slices.Sorted(slices.Values(machines)), `\[m1 m2 m3\]`)
	})
}

func TestTheSavedAssignmentBindsAServiceToItsState(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.deploy(ledger(keepsState, ""))
		time.Sleep(time.Minute)
		saved := recordstore.Assignment{}
		u, err := w.reg.Unit(w.Context(), "ledger.service")
		w.ok(err)
		saved[u.Name] = recordstore.AssignedUnit{Unit: u}
		saved.Bind(record.Machine{ID: "m1"})
		data, err := w.reg.EncodeAssignment(saved, nil)
		w.ok(err)
		saved, err = w.reg.DecodeAssignment(data)
		w.ok(err)
		w.want(fmt.Sprint(saved[u.Name].Bound, saved[u.Name].Unit.Profile.Volumes), `true \[\{/var/lib/ledger .*`)
	})
}
