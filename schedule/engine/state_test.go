package engine_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func ledger(service, fleet string) string {
	return "-- ledger.service --\n[Service]\n" + service + "\n[X-Fleet]\nPrefer=hostname=m1\n" + fleet + "\n"
}

func TestAServiceStaysWithItsState(t *testing.T) {
	for service, want := range map[string]string{
		fakecluster.KeepsState:                                "/var/lib/ledger",
		fakecluster.KeepsState + "\nDynamicUser=yes":          "/var/lib/ledger",
		"ExecStart=/usr/bin/podman run --rm -v rows:/rows db": "rows",
		"ExecStart=/usr/bin/docker run -v /var/run/docker.sock:/s -v /etc/db:/c:ro --volume=/srv/db:/d db":   "/srv/db",
		"ExecStartPre=/usr/bin/docker create --name db -v rows:/rows db\nExecStart=/usr/bin/docker start db": "rows",
	} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.GuardData()
			out, err := w.Apply(fakecluster.Files(ledger(service, "")), deploy.PlanOptions{})
			w.OK(err)
			w.Want(out, "start ledger.service\n")
			w.Want(w.Records(), `\[`+want+` on m1\]`)
			w.Want(w.EmptyAndReopen("m1", "ledger.service"), "m1")
			w.PowerOff("m1")
			time.Sleep(3 * time.Minute)
			w.Want(w.Where("ledger.service"), "")
			w.PowerOn("m1")
			time.Sleep(time.Minute)
			w.Want(w.Where("ledger.service"), "m1")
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
		fakecluster.Run(t, func(w *fakecluster.World) {
			if !c.isFleetd {
				w.GuardData()
			}
			out, err := w.Apply(fakecluster.Files(ledger(fakecluster.KeepsState, c.fleet)), deploy.PlanOptions{})
			w.OK(err)
			w.Want(out, c.want)
			w.Want(w.EmptyAndReopen("m1", "ledger.service"), c.where)
			w.Want(w.Records(), `\[\]`)
		})
	}
}

func TestAnUpgradeRecordsStateWhereItsUnitRuns(t *testing.T) {
	const instance = "[Service]\nExecStart=/node\nStateDirectory=node\n[Unit]\nRequires=network.target\n"
	fakecluster.Run(t, func(w *fakecluster.World) {
		folder := ledger(fakecluster.KeepsState, "") + "-- node@1.service --\n" + instance + "[X-Fleet]\nPrefer=hostname=m2\n" +
			"-- node@2.service --\n" + instance + "[X-Fleet]\nPrefer=hostname=m3\n"
		w.Deploy(folder)
		time.Sleep(time.Minute)
		w.Want(w.Records(), `\[\]`)
		starts := w.CountStarts()

		w.GuardData()
		time.Sleep(5 * time.Second)
		w.Want(w.Records(), `\[/var/lib/ledger on m1 /var/lib/node on m2 /var/lib/node on m3\]`)
		w.Want(w.EmptyAndReopen("m1", "ledger.service"), "m1")
		time.Sleep(3 * time.Minute)
		if got := w.CountStarts(); got != starts {
			t.Errorf("starts: got %s, want %s", got, starts)
		}
		w.Want(w.Where("node@1.service")+" "+w.Where("node@2.service"), "m2 m3")

		w.Deploy(ledger(fakecluster.KeepsState+"\nNice=1", "Prefer=100 hostname=m2"))
		w.OK(w.Client.SetMachineState(w.Context(), "m1", schedule.Draining))
		time.Sleep(time.Minute)
		w.Want(w.Where("ledger.service"), "m1")
	})
}

func TestAnUpdateThatAddsAStateDirectoryFollowsItsData(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.Deploy("-- import.service --\n[Service]\n" + fakecluster.KeepsState + "\n[X-Fleet]\nPrefer=hostname=m3\n")
		w.OK(w.Client.DestroyUnit(w.Context(), "import.service"))
		w.Deploy(ledger("ExecStart=/ledger", ""))
		w.Want(w.Where("ledger.service"), "m1")
		w.Deploy(ledger(fakecluster.KeepsState, ""))
		w.Want(w.Where("ledger.service")+" "+w.Records(), `m3 \[/var/lib/ledger on m3\]`)
	})
}

func TestTheInstancesOfATemplateKeepTheirOwnState(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.Deploy("-- node@.service --\n[Service]\nExecStart=/node\nStateDirectory=node/%i\n")
		w.ScaleTo("node=3")
		w.Want(w.Records(), `\[/var/lib/node/1 on m. /var/lib/node/2 on m. /var/lib/node/3 on m.\]`)
		machines := []string{w.Where("node@1.service"), w.Where("node@2.service"), w.Where("node@3.service")}
		w.Want(slices.Sorted(slices.Values(machines)), `\[m1 m2 m3\]`)
	})
}

func TestTheSavedAssignmentBindsAServiceToItsState(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		w.Deploy(ledger(fakecluster.KeepsState, ""))
		time.Sleep(time.Minute)
		saved := recordstore.Assignment{}
		u, err := w.Registry.Unit(w.Context(), "ledger.service")
		w.OK(err)
		saved[u.Name] = recordstore.AssignedUnit{Unit: u}
		saved.Bind(record.Machine{ID: "m1"})
		data, err := w.Registry.EncodeAssignment(saved, nil)
		w.OK(err)
		saved, err = w.Registry.DecodeAssignment(data)
		w.OK(err)
		w.Want(fmt.Sprint(saved[u.Name].Bound, saved[u.Name].Unit.Profile.Volumes), `true \[\{/var/lib/ledger .*`)
	})
}
