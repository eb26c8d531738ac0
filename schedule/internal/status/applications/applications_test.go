package applications_test

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/status/applications"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// estate is a cluster without agents. Each of its machines m1, m2, ... is a healthy member, and has 4G.
type estate struct {
	testing.TB
	reg  *recordstore.Registry
	view applications.View
}

func newEstate(t testing.TB, machines int) *estate {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	e := &estate{TB: t, reg: recordstore.New(store, recordstore.Config{})}
	for i := range machines {
		name := fmt.Sprint("m", i+1)
		_, err := e.reg.Join(t.Context(), record.Machine{
			ID:       name,
			PublicIP: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}),
			Facts:    map[string]string{"hostname": name, "podman": "5.4.2", "btrfs": "yes", "restic": "yes", "services": "yes"},
			Capacity: &schedule.Resources{CPU: 4000, Memory: 4 << 30, Disk: 1 << 40},
		}, "1", time.Hour)
		e.check(err)
		e.view.Voters = append(e.view.Voters, applications.Voter{MachineID: name, IsHealthy: true})
	}
	return e
}

func (e *estate) check(errs ...error) {
	e.Helper()
	if err := errors.Join(errs...); err != nil {
		e.Fatal(err)
	}
}

// run adds a working unit. A container has its image on its own machine, and on the further ones.
func (e *estate) run(application, name, text string, machines ...string) {
	e.Helper()
	ctx := e.Context()
	prefix := "[Container]\nImage=example.com/app\n"
	if !unit.Name(name).IsQuadlet() {
		prefix = "[Service]\nExecStart=/bin/app\n"
	}
	file, err := unit.Parse([]byte(prefix + text))
	e.check(err, e.reg.CreateUnit(ctx, name, file, record.Launched), e.reg.Schedule(ctx, name, machines[0]), e.reg.SetApplication(ctx, name, application))
	if strings.Contains(text, "Volume=") {
		layout, err := e.reg.Layout(ctx)
		e.check(err, e.reg.RecordVolumes(ctx, layout, name, machines[0]))
	}
	for _, id := range machines {
		e.supply(name, id, "")
	}
	e.publish(name, "active")
}

func (e *estate) supply(name, machine, lacks string) {
	u, err := e.reg.Unit(e.Context(), name)
	e.check(err, e.reg.SetSupply(e.Context(), name, machine, stored.Supply{Hash: u.Hash.String(), Lacks: lacks}))
}

func (e *estate) publish(name, active string) {
	u, err := e.reg.Unit(e.Context(), name)
	state := unit.State{Name: name, Hash: u.Hash, Load: "loaded", Active: active}
	e.check(err, e.reg.PublishState(e.Context(), record.UnitState{Unit: name, Machine: u.Machine, State: state, Health: "healthy", Run: stored.Run{Known: true, Started: true}}, time.Hour))
}

// database runs on m1, with a current copy on m2 and an automatic fail-over, unless change says otherwise.
func (e *estate) database(change func(*record.VolumeGroup)) {
	e.run("shop", "db.container", "Volume=rows:/rows\n[X-Fleet]\nCopies=2\nMemory=3G", "m1", "m2", "m3")
	e.check(e.reg.UpdateVolumeGroup(e.Context(), "g", func(g *record.VolumeGroup) error {
		*g = record.VolumeGroup{
			ID: "g", Machine: "m1", Epoch: "e", Volumes: []unit.Volume{{Name: "rows"}},
			GroupRules: record.GroupRules{Units: []string{"db.container"}, Copies: 2, Failover: time.Minute},
			Holders:    []record.Holder{{Machine: "m2", Snapshot: "g/snap-e-1-1", Time: time.Unix(0, 0)}},
		}
		if change != nil {
			change(g)
		}
		return nil
	}))
}

func (e *estate) turnBackupsOn() {
	e.check(e.reg.UpdateRepository(e.Context(), func(r *record.Repository) { *r = record.Repository{Address: "/backup", KeyFetched: true} }))
}

func (e *estate) rows() []record.Application {
	var errs [2]error
	e.view.Overview, errs[0] = e.reg.Overview(e.Context())
	e.view.Volumes, errs[1] = e.reg.Volumes(e.Context())
	e.check(errs[:]...)
	return e.view.Judge()
}

func TestAnApplicationSurvivesOnlyIfEachLookSaysSo(t *testing.T) {
	const lastWrites = "m2 would go on with its copy of volume rows, without the writes since the last snapshot"
	for _, c := range []struct {
		name          string
		machines      int
		build         func(*estate)
		want, because string
	}{
		{"a standby has the image", 3, func(e *estate) { e.run("shop", "web.container", "", "m1", "m3") }, "yes", ""},
		{"no machine has confirmed", 3, func(e *estate) { e.run("shop", "web.container", "", "m1") }, "unknown", "has not confirmed the images and paths of web.container"},
		{"all lack the image", 3, func(e *estate) {
			e.run("shop", "web.container", "", "m1")
			e.supply("web.container", "m2", "no image")
			e.supply("web.container", "m3", "no image")
		}, "no", "no image"},
		{"only its own machine lacks the image", 3, func(e *estate) {
			e.run("shop", "web.container", "[X-Fleet]\nRequire=machine=none", "m1")
			e.supply("web.container", "m1", "no image")
		}, "no", "would find no place without m1: m2"},
		{"a plain service", 3, func(e *estate) { e.run("shop", "web.service", "", "m1") }, "unknown", "nothing has checked its program"},
		{"instances on all machines", 3, func(e *estate) {
			for _, id := range []string{"m1", "m2", "m3"} {
				e.run("shop", "web@"+id+".service", "[X-Fleet]\nConflicts=web@*", id)
			}
		}, "yes", ""},
		{"one machine", 1, func(e *estate) { e.run("shop", "web.container", "", "m1") }, "no", "just one machine is in reach"},
		{"two members", 2, func(e *estate) { e.run("shop", "web.container", "", "m1", "m2") }, "by command", `without m1, the store would lose its quorum; after the loss it needs "strake recover"`},
		{"an unhealthy member", 3, func(e *estate) {
			e.run("shop", "web.container", "", "m1", "m2")
			e.view.Voters[2].IsHealthy = false
		}, "by command", "lose its quorum"},
		{"unknown members", 3, func(e *estate) {
			e.run("shop", "web.container", "", "m1", "m2")
			e.view.Voters = nil
		}, "unknown", "the members of the store are unknown"},
		{"a rule", 3, func(e *estate) { e.run("shop", "web.container", "[X-Fleet]\nMachineID=m1", "m1", "m2") }, "no", "web.container would find no place without m1"},
		{"room for each unit, but not for both", 3, func(e *estate) {
			e.run("shop", "a.container", "[X-Fleet]\nMemory=2G", "m1", "m2")
			e.run("shop", "b.container", "[X-Fleet]\nMemory=2G", "m1", "m2")
			e.run("wiki", "c.container", "[X-Fleet]\nMemory=1G", "m2")
			e.run("wiki", "d.container", "[X-Fleet]\nMemory=3G", "m3")
		}, "no", "would find no place without m1"},
		{"data without a copy", 3, func(e *estate) { e.run("shop", "db.container", "Volume=rows:/rows", "m1", "m2") }, "no", "db.container cannot leave m1: the data of rows is only on m1"},
		{"data that stays behind", 3, func(e *estate) { e.run("shop", "db.container", "Volume=rows:/rows\n[X-Fleet]\nPin=no", "m1", "m2") }, "without its data", "would leave its data on m1"},
		{"a current copy", 3, func(e *estate) { e.database(nil) }, "yes, loses last writes", lastWrites},
		{"a unit that is tied to the data", 3, func(e *estate) {
			e.database(nil)
			e.run("shop", "web.container", "[Unit]\nRequires=db.service", "m1", "m2")
		}, "yes, loses last writes", lastWrites},
		{"a pool without a copy", 3, func(e *estate) {
			e.database(func(g *record.VolumeGroup) { g.Holders = nil })
		}, "no", "could not leave m1: no other machine has a copy"},
		{"no Failover=", 3, func(e *estate) {
			e.database(func(g *record.VolumeGroup) { g.Failover = 0 })
		}, "by command, loses last writes", `needs "fleetctl volume failover rows m2"`},
		{"a copy that is behind", 3, func(e *estate) {
			e.database(func(g *record.VolumeGroup) { g.Holders[0].Behind = true })
		}, "by command, from an old copy", "lacks the writes after 1970-01-01"},
		{"no new snapshots", 3, func(e *estate) {
			e.database(func(g *record.VolumeGroup) { g.Stuck = "full" })
		}, "by command, from an old copy", "lacks the writes after"},
		{"a damaged copy", 3, func(e *estate) {
			e.database(func(g *record.VolumeGroup) { g.Holders[0].Filling, g.Holders[0].Damaged = true, true })
		}, "no", "the copy on m2 is not ready"},
		{"no room beside the copy", 3, func(e *estate) {
			e.database(nil)
			e.run("wiki", "wiki.container", "[X-Fleet]\nMemory=2G", "m2")
		}, "no", "m2 has no room"},
		{"a silent holder", 5, func(e *estate) {
			e.database(nil)
			e.view.Silent = []string{"m2"}
		}, "no", "m2"},
		{"a fail-over is due", 3, func(e *estate) {
			e.database(nil)
			e.check(e.reg.Deregister(e.Context(), "m1"))
		}, "unknown, loses last writes", "waits for its automatic fail-over"},
		{"a backup and a new copy", 3, func(e *estate) {
			e.turnBackupsOn()
			e.database(func(g *record.VolumeGroup) {
				g.Holders = []record.Holder{{Machine: "m3", Filling: true}}
				g.Backup.Time = time.Unix(60, 0)
			})
		}, "from backup", "a new copy is on its way to m3"},
		{"a backup and a drained holder", 3, func(e *estate) {
			e.turnBackupsOn()
			e.database(func(g *record.VolumeGroup) { g.Backup.Time = time.Unix(60, 0) })
			e.check(e.reg.SetMachineState(e.Context(), "m2", schedule.Draining))
		}, "yes, loses last writes", lastWrites},
		{"a drained holder takes no other unit", 3, func(e *estate) {
			e.database(nil)
			e.run("shop", "web.container", "", "m1", "m2")
			e.check(e.reg.SetMachineState(e.Context(), "m2", schedule.Draining))
			e.check(e.reg.SetMachineState(e.Context(), "m3", schedule.Cordoned))
		}, "no", "web.container would find no place without m1"},
		{"only a backup", 3, func(e *estate) {
			e.turnBackupsOn()
			e.database(func(g *record.VolumeGroup) { g.Holders, g.Backup.Time = nil, time.Unix(60, 0) })
		}, "from backup", "fleetctl volume restore rows --at 1970-01-01T00:01:00Z"},
		{"a name without proxies", 3, func(e *estate) {
			e.run("shop", "web.container", "PublishPort=8080:80\n[X-Fleet]\nHost=shop.example.com", "m1", "m2")
		}, "no", "HTTPS depends on a single machine"},
		{"an address with one holder", 3, func(e *estate) {
			e.run("shop", "web.container", "PublishPort=8080:80\n[X-Fleet]\nExpose=10.0.0.9:80", "m1", "m2")
			e.view.AddressHolders = map[netip.Addr][]string{netip.MustParseAddr("10.0.0.9"): {"m1"}}
		}, "no", "the address 10.0.0.9"},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := newEstate(t, c.machines)
			c.build(e)
			s := e.rows()[0].Survival
			because := fmt.Sprint(s.Caveats)
			if s.String() != c.want || !strings.Contains(because, c.because) || strings.Contains(because, "%!") {
				t.Errorf("got %q %s, want %q because %s", s, because, c.want, c.because)
			}
		})
	}
}

func TestAnApplicationWorksOnlyIfItsUnitsAndSitesDo(t *testing.T) {
	e := newEstate(t, 3)
	e.database(nil)
	for _, id := range []string{"m1", "m2"} {
		e.run("shop", "web@"+id+".container", "PublishPort=8080:80\n[X-Fleet]\nHost=shop.example.com\nExpose=10.0.0.9:80", id)
	}
	e.run("", "tool.container", "PublishPort=8081:80\nPublishPort=127.0.0.1:8082:80", "m3")
	want := func(rows string) {
		t.Helper()
		var got []string
		for _, a := range e.rows() {
			got = append(got, fmt.Sprintf("%s: %s (%s) %v", a.Name, a.Health.State, a.Health.Describe(), a.URLs))
		}
		const urls = " [https://shop.example.com http://10.0.0.9]; : yes () [10.0.0.3:8081]"
		if text := strings.Join(got, "; "); text != rows+urls {
			t.Errorf("got %q, want %q", text, rows+urls)
		}
	}
	want("shop: yes ()")
	for finding, rows := range map[*record.Finding]string{
		{Code: "site-failing", Subject: "https://shop.example.com", Problem: true}:                     "shop: no (https://shop.example.com: site-failing)",
		{Code: "site-failing", Subject: "https://other.example.com", Problem: true}:                    "shop: yes ()",
		{Code: "service-failed", Subject: "10.0.0.9:80", Machine: "m1", Problem: true}:                 "shop: partly (10.0.0.9:80: service-failed)",
		{Code: "certificate-invalid", Subject: "https://shop.example.com", Problem: true}:              "shop: partly (https://shop.example.com: certificate-invalid)",
		{Code: "certificate-ends", Subject: "https://shop.example.com"}:                                "shop: yes ()",
		{Code: "part-failed", Subject: "firewall", Machine: "m2", Problem: true}:                       "shop: partly (m2: part-failed)",
		{Code: "backup-old", Subject: "rows", Problem: true}:                                           "shop: yes ()",
		{Code: "machine-unreachable", Subject: "db.container", Machine: "db.container", Problem: true}: "shop: yes ()",
	} {
		e.view.Findings = []record.Finding{*finding}
		want(rows)
	}
	e.view.Findings = nil
	e.publish("web@m1.container", "failed")
	want("shop: partly (web@m1.container: failing)")
	e.view.Findings = []record.Finding{{Code: "unit-changing", Subject: "web@m1.container"}}
	want("shop: updating (web@m1.container)")
	e.view.Findings = nil
	e.publish("web@m2.container", "failed")
	want("shop: no (web@m1.container: failing)")
	for _, name := range []string{"web@m1.container", "web@m2.container"} {
		e.check(e.reg.SetDesiredState(t.Context(), name, record.Inactive))
	}
	want("shop: partly (web@m1.container: stopped)")
	e.check(e.reg.SetDesiredState(t.Context(), "db.container", record.Inactive))
	want("shop: stopped ()")
}

func TestTheReplicasOfAComposeServiceStandInForEachOther(t *testing.T) {
	replicas := []string{"shop-web.container", "shop-web@2.container"}
	for _, failed := range replicas {
		e := newEstate(t, 3)
		for _, name := range replicas {
			e.run("shop", name, "[X-Compose]\nProject=shop\nService=web", "m1")
		}
		e.publish(failed, "failed")
		if got := e.rows()[0].Health.State; got != record.HealthPartly {
			t.Errorf("without %s: got %s, want partly", failed, got)
		}
	}
}

func TestAStoppedDependencyMakesAnApplicationWorkPartly(t *testing.T) {
	e := newEstate(t, 3)
	e.run("shop", "db.container", "", "m1")
	e.run("shop", "web.container", "", "m1")
	e.check(e.reg.SetDesiredState(t.Context(), "db.container", record.Inactive))
	if got := e.rows()[0].Health.State; got != record.HealthYes {
		t.Errorf("without a dependency: got %s, want yes", got)
	}
	e.view.Overview.Units[1].Profile.Compose.DependsOn = []unit.Dependency{{Unit: "db.container"}}
	if got := e.view.Judge()[0].Health; got.State != record.HealthPartly || got.Describe() != "db.container: stopped" {
		t.Errorf("got %+v, want partly because of db.container", got)
	}
}

func TestTheProxyAloneHasARowOnlyIfItFails(t *testing.T) {
	e := newEstate(t, 3)
	e.run("", "ingress.service", "[X-Strake]\nCommand=https", "m1")
	if got := e.rows(); len(got) != 0 {
		t.Errorf("got %+v, want no row", got)
	}
	e.publish("ingress.service", "failed")
	if got := e.rows(); len(got) != 1 {
		t.Errorf("got %+v, want one row", got)
	}
}

func TestTheBackupOfAnApplicationCoversAllItsVolumes(t *testing.T) {
	e, now := newEstate(t, 3), time.Now()
	want := func(text string) {
		t.Helper()
		if got := e.rows()[0].Backup.Describe(now); got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
	change := func(f func(*record.Backup)) {
		e.check(e.reg.UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error { f(&g.Backup); return nil }))
	}
	e.run("shop", "web.container", "", "m1")
	want("no data")
	e.database(nil)
	want("none")
	change(func(b *record.Backup) { b.Time = now.Add(-3 * time.Hour) })
	want("3h old, turned off")
	e.turnBackupsOn()
	want("3h old, current")
	change(func(b *record.Backup) { b.Lacks = now })
	want("3h old")
	e.run("shop", "files.container", "Volume=files:/files", "m2")
	change(func(b *record.Backup) { b.Error = "no route" })
	want("3h old, failing, lacks 1 of 2 volumes")

	for _, name := range []string{"web.container", "db.container", "files.container"} {
		e.check(e.reg.DestroyUnit(t.Context(), name))
	}
	if all := e.rows(); len(all) != 1 || len(all[0].Volumes) != 2 {
		t.Errorf("without units: got %+v, want a row with both volumes", all)
	}
}

func BenchmarkApplicationsOnFiftyMachines(b *testing.B) {
	e := newEstate(b, 50)
	for i := range 500 {
		e.run(fmt.Sprint("app", i/5), fmt.Sprintf("u%d.container", i), "", fmt.Sprint("m", 1+i%50), fmt.Sprint("m", 1+(i+1)%50))
	}
	e.rows()
	for b.Loop() {
		e.view.Judge()
	}
}

func TestTheExplanationOfPooledDataDoesNotAdviseToLeaveItBehind(t *testing.T) {
	e := newEstate(t, 3)
	e.database(nil)
	u, errUnit := e.reg.Unit(t.Context(), "db.container")
	o, errOverview := e.reg.Overview(t.Context())
	full, err := api.Explain(o.Overview, u.Name)
	e.check(errUnit, errOverview, err)
	explanation := api.Explanation{Pinned: full.Pinned, Names: full.Names}
	explanation.IsCompose = true
	explanation.Ties = []record.Tie{{Unit: u.Name, Other: "web.container", Key: "Network", Value: "shop.network"}}
	got := explanation.String()
	if strings.Contains(got, "Pin=no") || strings.Contains(got, "[X-Fleet]") || !strings.Contains(got, "fleetctl volume move") {
		t.Errorf("got %q, want a move with the data, and no edit of a generated file", got)
	}
}

func TestAReleaseConcernsOnlyItsApplication(t *testing.T) {
	e := newEstate(t, 3)
	e.run("rows", "web.container", "", "m1")
	e.database(nil) // its volume has the name of the other application
	e.view.Findings = []record.Finding{{Code: "release-running", Subject: "rows"}}
	var got []string
	for _, a := range e.rows() {
		got = append(got, fmt.Sprint(a.Name, " ", a.Health.State, " ", len(a.Findings)))
	}
	if want := "[rows updating 1 shop yes 0]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
