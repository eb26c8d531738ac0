package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// guards is the unit.Fencer of one boot of a machine. It kills as late as it may. Its fields are guarded by world.mu.
type guards struct {
	*model
	timers map[string]*time.Timer
	fenced map[string]*modelUnit
}

func newGuards(m *model) *guards {
	return &guards{m, map[string]*time.Timer{}, map[string]*modelUnit{}}
}

func (*guards) Guard(name string) string { return "guard@" + name + ".service" }

func (g *guards) Permit(ctx context.Context, name string, d time.Duration, renew func(context.Context) error) error {
	deadline := time.Now().Add(d)
	err := renew(ctx)
	if err == nil {
		g.killAt(name, deadline)
	}
	return err
}

func (g *guards) Forbid(name string) error {
	g.killAt(name, time.Now().Add(-unit.FenceTime))
	return nil
}

func (g *guards) killAt(name string, deadline time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if t := g.timers[name]; t != nil {
		t.Stop()
	}
	g.timers[name] = time.AfterFunc(time.Until(deadline)+unit.FenceTime, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if u := g.units[name]; u != nil && !u.IsDown() && slices.Contains(u.file.Values("Unit", "BindsTo"), g.Guard(name)) {
			u.Pending, g.fenced[name] = false, u
			g.set(u, "failed", "failed", "signal")
		}
	})
}

func (g *guards) WasFenced(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.units[name] != nil && g.fenced[name] == g.units[name] && g.units[name].Result == "signal"
}

// enableServices gives the machines addresses, guards and state files. A unit has connections until the time in busy.
func (w *world) enableServices(busy *time.Time) {
	all, dir := map[*model]*guards{}, w.TempDir()
	w.configure = func(cfg *agent.Config) {
		m := cfg.Runner.(*model)
		if all[m] == nil {
			all[m] = newGuards(m)
		}
		cfg.Machine.PublicIP, cfg.Machine.Facts[label.ServicesFact] = netip.MustParseAddr("192.0.2."+m.id[1:]), "yes"
		cfg.Host.Fencer, cfg.Host.StateFile = all[m], filepath.Join(dir, m.id)
		cfg.Host.Dial = func(context.Context, string, string) (net.Conn, error) { conn, _ := net.Pipe(); return conn, nil }
		cfg.Host.Connections = func(context.Context, uint16) (int, error) {
			if busy != nil && time.Now().Before(*busy) {
				return 1, nil
			}
			return 0, nil
		}
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
	time.Sleep(time.Second)
}

// sendRequests acts as a balancer that learns each change two seconds late. It returns a function that
// ends it, and fails if a request would have been lost.
func (w *world) sendRequests() (stop func()) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.reg.Follow(ctx, recordstore.Scope{States: true})
	w.ok(err)
	var lost []string
	var sending sync.WaitGroup
	sending.Go(func() {
		for tables := [][]record.Service{}; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			tables = append(tables[max(0, len(tables)-10):], cache.Services())
			if len(tables[0]) != 1 {
				lost = append(lost, fmt.Sprint(tables[0]))
				continue
			}
			backends := slices.DeleteFunc(slices.Clone(tables[0][0].Backends), func(b record.Backend) bool { return b.Standby })
			if len(backends) == 0 || slices.ContainsFunc(backends, func(b record.Backend) bool { return !strings.Contains(w.where(b.Unit), b.Machine) }) {
				lost = append(lost, fmt.Sprint(time.Now().Format(time.TimeOnly), backends))
			}
		}
	})
	return func() {
		w.Helper()
		time.Sleep(time.Minute)
		cancel()
		sending.Wait()
		if cache.Close(); lost != nil {
			w.Errorf("%d requests are lost, the first at %s", len(lost), lost[0])
		}
	}
}

// servedWeb returns a folder with instances of a template.
func servedWeb(instances int, more string) string {
	text := ""
	for i := range instances {
		text += fmt.Sprintf("-- web@%d.service --\n[Service]\nExecStart=/web\n[X-Model]\nStateless=yes\n[X-Fleet]\nPrefer=hostname=m1\nExpose=192.0.2.10:80\n%s\n", i+1, more)
	}
	return text
}

func TestPlannedWorkLosesNoRequest(t *testing.T) {
	t.Parallel()
	for _, instances := range []int{1, 2, 3} {
		for _, ports := range []string{"Ports=8080", "Ports=dynamic:1"} {
			simulate(t, func(w *world) {
				w.Log(instances, ports)
				w.enableServices(nil)
				w.deploy(servedWeb(instances, ports))
				defer w.sendRequests()()
				w.deploy(servedWeb(instances, ports+"\n[Service]\nEnvironment=V=2"))
				for _, fault := range []string{"exit", "loop", "reject"} {
					_, err := w.apply(files(servedWeb(instances, ports+"\n[X-Model]\nFault="+fault)), deploy.PlanOptions{})
					w.want(err, "rollout of web@1.service failed: .*")
					time.Sleep(30 * time.Second)
				}
				if instances < 3 || ports != "Ports=8080" { // else no machine has room
					from := w.where("web@1.service")
					w.ok(w.client.Drain(w.Context(), from))
					w.want(strings.Contains(w.where("web@1.service"), from), "false")
					w.ok(w.client.Undrain(w.Context(), from))
					w.want(w.where("web@1.service"), from)
				}
				for _, id := range []string{"m1", "m2", "m3"} {
					w.powerOn(id)
					time.Sleep(5 * time.Second)
				}
				if instances > 1 {
					w.ok(w.client.Restart(w.Context(), []string{"web@1.service", "web@2.service"}, nil))
					w.ok(w.client.DestroyUnit(w.Context(), "web@2.service"))
				}
			})
		}
	}
}

func TestAMoveThatStartsFirstSurvivesEachLoss(t *testing.T) {
	t.Parallel()
	for _, lose := range []string{"engine", "from", "to"} {
		for delay := time.Duration(0); delay < 16*time.Second; delay += 1500 * time.Millisecond {
			simulate(t, func(w *world) {
				w.Log(lose, delay)
				w.enableServices(nil)
				w.deploy(servedWeb(1, "Ports=8080\nPrefer=20 hostname=m2"))
				f, err := unit.Parse(files(servedWeb(1, "Ports=8081\nPrefer=20 hostname=m2"))["web@1.service"].Data)
				w.ok(err)
				w.ok(w.reg.RollOut(w.Context(), "web@1.service", f))
				switch time.Sleep(delay); lose {
				case "engine":
					defer w.sendRequests()()
					for _, id := range []string{"m1", "m2", "m3"} {
						w.powerOn(id)
					}
				case "from":
					w.powerOff("m1")
				case "to":
					w.powerOff("m2")
				}
				time.Sleep(3 * time.Minute)
				u, err := w.reg.Unit(w.Context(), "web@1.service")
				w.ok(err)
				w.want(w.where(u.Name), u.Machine)
				w.want(fmt.Sprint(u.Stored.SecondRun, u.RollingOut()), "<nil> false")
				if lose != "to" {
					w.want(u.Hash, f.Hash().String())
				}
			})
		}
	}
}

func TestAWithdrawnUnitWaitsForItsConnectionsAndKeepsWhatItNeeds(t *testing.T) {
	for open, want := range map[time.Duration]time.Duration{0: 5 * time.Second, 12 * time.Second: 12 * time.Second, time.Hour: 25 * time.Second} {
		simulate(t, func(w *world) {
			var busy time.Time
			w.enableServices(&busy)
			w.deploy(servedWeb(1, "Ports=8080\nDrainTimeout=20s\n[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service") + "-- db.service --\n[Service]\nExecStart=/db")
			begin := time.Now()
			busy = begin.Add(open)
			w.ok(w.reg.SetDesiredState(w.Context(), "db.service", record.Loaded))
			w.ok(w.reg.SetDesiredState(w.Context(), "web@1.service", record.Loaded))
			for w.where("web@1.service") != "" {
				time.Sleep(100 * time.Millisecond)
			}
			if got := time.Since(begin); got < want || got > want+time.Second {
				w.Errorf("with a connection for %v, the unit stops after %v, want %v", open, got, want)
			}
		})
	}
}

func TestARolloutWarnsOfTheGapIfNoSecondCopyIsPossible(t *testing.T) {
	for more, want := range map[string]string{
		"MachineID=m1": "no other machine can take a second run", "AtMostOnce=yes": "it has AtMostOnce=",
		"[Service]\nStateDirectory=web": "it has the volume /var/lib/web",
	} {
		simulate(t, func(w *world) {
			w.enableServices(nil)
			w.deploy(servedWeb(1, "Ports=8080\n"+more))
			f, err := unit.Parse(files(servedWeb(1, "Ports=8081\n"+more))["web@1.service"].Data)
			w.ok(err)
			w.ok(w.reg.RollOut(w.Context(), "web@1.service", f))
			time.Sleep(2 * time.Second)
			u, err := w.reg.Unit(w.Context(), "web@1.service")
			w.ok(err)
			w.want(u.Rollout.Message, "requests fail until it works again, because "+want)
			time.Sleep(time.Minute)
			w.want(w.where(u.Name), "m1")
		})
	}
}

func TestAFrontendOfAnotherUnitIsRefusedAndNothingChanges(t *testing.T) {
	const other = "-- a.service --\n[Service]\nExecStart=/a\n-- b.service --\n[Service]\nExecStart=/b\n[X-Fleet]\nPorts=9000\n"
	simulate(t, func(w *world) {
		_, err := w.apply(files(other+"Expose=80"), deploy.PlanOptions{})
		w.want(err, "b.service: line 5: Expose is not possible: m. serves no addresses.*")
		w.enableServices(nil)
		w.deploy(servedWeb(1, "Ports=8080\nHost=shop.example"))
		for line, want := range map[string]string{
			"Expose=192.0.2.10:80": "192.0.2.10:80 belongs to web@1.service", "Host=SHOP.example": "https://shop.example belongs to web@1.service",
			"Expose=192.0.2.2:80": "192.0.2.2 is the own address of m2", "Expose=8080": "web@1.service listens on port 8080",
		} {
			_, err := w.apply(files(other+line), deploy.PlanOptions{})
			w.want(err, `b.service: line 5: \w+ is not possible: `+want+"(: .*)?")
			f, _ := unit.Parse(files(other + line)["b.service"].Data)
			if _, ok := errors.AsType[*record.InvalidError]((*registry.Registry)(w.reg).CreateUnit(w.Context(), "b.service", f, record.Launched)); !ok {
				w.Errorf("the registry takes %s", line)
			}
		}
		w.want(w.countStarts(), "map.web@1.service:1.")
	})
}

func TestAUnitWithASiteIsRenamedInOneApply(t *testing.T) {
	service := func(name, more string) string {
		return "-- " + name + ".service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=dynamic:1\n" + more + "\n"
	}
	const host = "Host=shop.example"
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.folderName = "shop"
		w.deploy(service("db", "") + service("web", host))

		renamed := files(service("db", "") + service("site", host))
		_, err := w.apply(renamed, deploy.PlanOptions{})
		w.want(err, "site.service: line 5: .* belongs to web.service, which the folder no longer has: add --prune to destroy it")
		w.want(w.countStarts(), "map.db.service:1 web.service:1.")

		stop := w.followSite("shop.example")
		out, err := w.apply(renamed, deploy.PlanOptions{Prune: true})
		w.ok(err)
		w.want(out, "(?s).*start site.service\ndestroy web.service\n.*")
		w.want(stop(), "web site")
	})
}

const guardedDB = "-- db.service --\n[Service]\nExecStart=/db\n[X-Model]\nStopTime=25s\n[X-Fleet]\nPrefer=hostname=m1\nAtMostOnce=yes\n"

func TestAUnitWaitsForAStoreThatGetsLeasesSoon(t *testing.T) {
	for delay, want := range map[time.Duration]string{3 * time.Second: "<nil>", time.Hour: ".*cannot be loaded on m1: .*unsupported.*"} {
		simulate(t, func(w *world) {
			w.enableServices(nil)
			w.noLeases.Store(true)
			defer time.AfterFunc(delay, func() { w.noLeases.Store(false) }).Stop()
			_, err := w.apply(files(guardedDB), deploy.PlanOptions{})
			w.want(err, want)
		})
	}
}

func TestAGuardedUnitStopsOnlyWithoutItsLease(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.deploy(guardedDB)
		setAllCut := func(cut bool) {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.setCut(id, cut)
			}
		}
		w.startDaemon("m1", false)
		setAllCut(true)
		time.Sleep(12 * time.Second)
		setAllCut(false)
		time.Sleep(time.Minute)
		w.want(w.countStarts(), "map.db.service:1.")

		setAllCut(true)
		time.Sleep(time.Minute)
		setAllCut(false)
		w.want(w.where("db.service"), "")
		time.Sleep(15 * time.Second)
		w.want(w.where("db.service"), "m1")

		w.setCut("m1", true)
		w.ok(w.client.DestroyUnit(w.Context(), "db.service"))
		f, err := unit.Parse(files(guardedDB + "MachineID=m2")["db.service"].Data)
		w.ok(err)
		w.ok(w.reg.CreateUnit(w.Context(), "db.service", f, record.Launched))
		time.Sleep(5 * time.Second)
		s, err := w.client.Status(w.Context())
		w.ok(err)
		w.want(s.Units["db.service"].Verdict, "waits for its lease: m1 has the lease")
		time.Sleep(18 * time.Second)
		w.want(w.where("db.service"), "m2")
	})
}

// restartSlowly restarts the daemon of m1, which then needs 20 seconds to register.
func (w *world) restartSlowly() {
	configure, ready := w.configure, time.Now().Add(20*time.Second)
	defer func() { w.configure = configure }()
	w.configure = func(cfg *agent.Config) {
		configure(cfg)
		cfg.Host.Facts = func(context.Context) map[string]string { time.Sleep(time.Until(ready)); return cfg.Machine.Facts }
	}
	w.powerOn("m1")
}

func TestAStartingAgentRenewsTheLeaseOfARunningUnitFirst(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.deploy(guardedDB + "MachineID=m1")
		w.restartSlowly()
		time.Sleep(19 * time.Second)
		w.want(w.activeOn("m1"), ".db.service.")
		time.Sleep(time.Minute)
		w.want(w.countStarts(), "map.db.service:1.")
	})
}

func TestAStartingAgentTakesNoLeaseForAUnitThatHasEnded(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.deploy(guardedDB + "MachineID=m1")
		w.daemons["m1"]()
		time.Sleep(time.Minute)
		w.restartSlowly()
		time.Sleep(5 * time.Second)
		w.ok(w.reg.UnitLease("db.service", record.Machine{ID: "m2"}).Keep(w.Context(), unit.MinLease))
	})
}
