package engine_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// sendRequests acts as a balancer that learns each change two seconds late. It returns a function that
// ends it, and fails if a request would have been lost.
func sendRequests(w *fakecluster.World) (stop func()) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.Registry.Follow(ctx, recordstore.Scope{States: true})
	w.OK(err)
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
			if len(backends) == 0 || slices.ContainsFunc(backends, func(b record.Backend) bool { return !strings.Contains(w.Where(b.Unit), b.Machine) }) {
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

func TestPlannedWorkLosesNoRequest(t *testing.T) {
	t.Parallel()
	for _, instances := range []int{1, 2, 3} {
		for _, ports := range []string{"Ports=8080", "Ports=dynamic:1"} {
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.Log(instances, ports)
				w.EnableServices(nil)
				w.Deploy(fakecluster.ServedWeb(instances, ports))
				defer sendRequests(w)()
				w.Deploy(fakecluster.ServedWeb(instances, ports+"\n[Service]\nEnvironment=V=2"))
				for _, fault := range []string{"exit", "loop", "reject"} {
					_, err := w.Apply(fakecluster.Files(fakecluster.ServedWeb(instances, ports+"\n[X-Model]\nFault="+fault)), deploy.PlanOptions{})
					w.Want(err, "rollout of web@1.service failed: .*")
					time.Sleep(30 * time.Second)
				}
				if instances < 3 || ports != "Ports=8080" { // else no machine has room
					from := w.Where("web@1.service")
					w.OK(w.Client.Drain(w.Context(), from))
					w.Want(strings.Contains(w.Where("web@1.service"), from), "false")
					w.OK(w.Client.Undrain(w.Context(), from))
					w.Want(w.Where("web@1.service"), from)
				}
				for _, id := range []string{"m1", "m2", "m3"} {
					w.PowerOn(id)
					time.Sleep(5 * time.Second)
				}
				if instances > 1 {
					w.OK(w.Client.Restart(w.Context(), []string{"web@1.service", "web@2.service"}, nil))
					w.OK(w.Client.DestroyUnit(w.Context(), "web@2.service"))
				}
			})
		}
	}
}

func TestAMoveThatStartsFirstSurvivesEachLoss(t *testing.T) {
	t.Parallel()
	var delays []time.Duration
	for delay := time.Duration(0); delay < 16*time.Second; delay += 1500 * time.Millisecond {
		delays = append(delays, delay)
	}
	for lose, delay := range sweep.Pairs([]string{"engine", "from", "to"}, delays) {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(lose, delay)
			w.EnableServices(nil)
			w.Deploy(fakecluster.ServedWeb(1, "Ports=8080\nPrefer=20 hostname=m2"))
			f, err := unit.Parse(fakecluster.Files(fakecluster.ServedWeb(1, "Ports=8081\nPrefer=20 hostname=m2"))["web@1.service"].Data)
			w.OK(err)
			w.OK(w.Registry.RollOut(w.Context(), "web@1.service", f))
			switch time.Sleep(delay); lose {
			case "engine":
				defer sendRequests(w)()
				for _, id := range []string{"m1", "m2", "m3"} {
					w.PowerOn(id)
				}
			case "from":
				w.PowerOff("m1")
			case "to":
				w.PowerOff("m2")
			}
			time.Sleep(3 * time.Minute)
			u, err := w.Registry.Unit(w.Context(), "web@1.service")
			w.OK(err)
			w.Want(w.Where(u.Name), u.Machine)
			w.Want(fmt.Sprint(u.Stored.SecondRun, u.RollingOut()), "<nil> false")
			if lose != "to" {
				w.Want(u.Hash, f.Hash().String())
			}
		})
	}
}

func TestAWithdrawnUnitWaitsForItsConnectionsAndKeepsWhatItNeeds(t *testing.T) {
	for open, want := range map[time.Duration]time.Duration{0: 5 * time.Second, 12 * time.Second: 12 * time.Second, time.Hour: 25 * time.Second} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			var busy time.Time
			w.EnableServices(&busy)
			w.Deploy(fakecluster.ServedWeb(1, "Ports=8080\nDrainTimeout=20s\n[Unit]\nRequires=db.service\n[X-Model]\nNeeds=db.service") + "-- db.service --\n[Service]\nExecStart=/db")
			begin := time.Now()
			busy = begin.Add(open)
			w.OK(w.Registry.SetDesiredState(w.Context(), "db.service", record.Loaded))
			w.OK(w.Registry.SetDesiredState(w.Context(), "web@1.service", record.Loaded))
			for w.Where("web@1.service") != "" {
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
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableServices(nil)
			w.Deploy(fakecluster.ServedWeb(1, "Ports=8080\n"+more))
			f, err := unit.Parse(fakecluster.Files(fakecluster.ServedWeb(1, "Ports=8081\n"+more))["web@1.service"].Data)
			w.OK(err)
			w.OK(w.Registry.RollOut(w.Context(), "web@1.service", f))
			time.Sleep(2 * time.Second)
			u, err := w.Registry.Unit(w.Context(), "web@1.service")
			w.OK(err)
			w.Want(u.Rollout.Message, "requests fail until it works again, because "+want)
			time.Sleep(time.Minute)
			w.Want(w.Where(u.Name), "m1")
		})
	}
}

func TestAFrontendOfAnotherUnitIsRefusedAndNothingChanges(t *testing.T) {
	const other = "-- a.service --\n[Service]\nExecStart=/a\n-- b.service --\n[Service]\nExecStart=/b\n[X-Fleet]\nPorts=9000\n"
	fakecluster.Run(t, func(w *fakecluster.World) {
		_, err := w.Apply(fakecluster.Files(other+"Expose=80"), deploy.PlanOptions{})
		w.Want(err, "b.service: line 5: Expose is not possible: m. serves no addresses.*")
		w.EnableServices(nil)
		w.Deploy(fakecluster.ServedWeb(1, "Ports=8080\nHost=shop.example"))
		for line, want := range map[string]string{
			"Expose=192.0.2.10:80": "192.0.2.10:80 belongs to web@1.service", "Host=SHOP.example": "https://shop.example belongs to web@1.service",
			"Expose=192.0.2.2:80": "192.0.2.2 is the own address of m2", "Expose=8080": "web@1.service listens on port 8080",
		} {
			_, err := w.Apply(fakecluster.Files(other+line), deploy.PlanOptions{})
			w.Want(err, `b.service: line 5: \w+ is not possible: `+want+"(: .*)?")
			f, _ := unit.Parse(fakecluster.Files(other + line)["b.service"].Data)
			if _, ok := errors.AsType[*record.InvalidError]((*registry.Registry)(w.Registry).CreateUnit(w.Context(), "b.service", f, record.Launched)); !ok {
				w.Errorf("the registry takes %s", line)
			}
		}
		w.Want(w.CountStarts(), "map.web@1.service:1.")
	})
}

func TestAUnitWithASiteIsRenamedInOneApply(t *testing.T) {
	service := func(name, more string) string {
		return "-- " + name + ".service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=dynamic:1\n" + more + "\n"
	}
	const host = "Host=shop.example"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.FolderName = "shop"
		w.Deploy(service("db", "") + service("web", host))

		renamed := fakecluster.Files(service("db", "") + service("site", host))
		_, err := w.Apply(renamed, deploy.PlanOptions{})
		w.Want(err, "site.service: line 5: .* belongs to web.service, which the folder no longer has: add --prune to destroy it")
		w.Want(w.CountStarts(), "map.db.service:1 web.service:1.")

		stop := w.FollowSite("shop.example")
		out, err := w.Apply(renamed, deploy.PlanOptions{Prune: true})
		w.OK(err)
		w.Want(out, "(?s).*start site.service\ndestroy web.service\n.*")
		w.Want(stop(), "web site")
	})
}

func TestAUnitWaitsForAStoreThatGetsLeasesSoon(t *testing.T) {
	for delay, want := range map[time.Duration]string{3 * time.Second: "<nil>", time.Hour: ".*cannot be loaded on m1: .*unsupported.*"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.EnableServices(nil)
			w.NoLeases.Store(true)
			defer time.AfterFunc(delay, func() { w.NoLeases.Store(false) }).Stop()
			_, err := w.Apply(fakecluster.Files(fakecluster.GuardedDB), deploy.PlanOptions{})
			w.Want(err, want)
		})
	}
}

func TestAGuardedUnitStopsOnlyWithoutItsLease(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.Deploy(fakecluster.GuardedDB)
		setAllCut := func(cut bool) {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.SetCut(id, cut)
			}
		}
		w.StartDaemon("m1", false)
		setAllCut(true)
		time.Sleep(12 * time.Second)
		setAllCut(false)
		time.Sleep(time.Minute)
		w.Want(w.CountStarts(), "map.db.service:1.")

		setAllCut(true)
		time.Sleep(time.Minute)
		setAllCut(false)
		w.Want(w.Where("db.service"), "")
		time.Sleep(15 * time.Second)
		w.Want(w.Where("db.service"), "m1")

		w.SetCut("m1", true)
		w.OK(w.Client.DestroyUnit(w.Context(), "db.service"))
		f, err := unit.Parse(fakecluster.Files(fakecluster.GuardedDB + "MachineID=m2")["db.service"].Data)
		w.OK(err)
		w.OK(w.Registry.CreateUnit(w.Context(), "db.service", f, record.Launched))
		time.Sleep(5 * time.Second)
		s, err := w.Client.Status(w.Context())
		w.OK(err)
		w.Want(s.Units["db.service"].Verdict, "waits for its lease: m1 has the lease")
		time.Sleep(18 * time.Second)
		w.Want(w.Where("db.service"), "m2")
	})
}

// restartSlowly restarts the daemon of m1, which then needs 20 seconds to register.
func restartSlowly(w *fakecluster.World) {
	configure, ready := w.Configure, time.Now().Add(20*time.Second)
	defer func() { w.Configure = configure }()
	w.Configure = func(cfg *agent.Config) {
		configure(cfg)
		cfg.Host.Facts = func(context.Context) map[string]string { time.Sleep(time.Until(ready)); return cfg.Machine.Facts }
	}
	w.PowerOn("m1")
}

func TestAStartingAgentRenewsTheLeaseOfARunningUnitFirst(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.Deploy(fakecluster.GuardedDB + "MachineID=m1")
		restartSlowly(w)
		time.Sleep(19 * time.Second)
		w.Want(w.ActiveOn("m1"), ".db.service.")
		time.Sleep(time.Minute)
		w.Want(w.CountStarts(), "map.db.service:1.")
	})
}

func TestAStartingAgentTakesNoLeaseForAUnitThatHasEnded(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.Deploy(fakecluster.GuardedDB + "MachineID=m1")
		w.Daemons["m1"]()
		time.Sleep(time.Minute)
		restartSlowly(w)
		time.Sleep(5 * time.Second)
		w.OK(w.Registry.UnitLease("db.service", record.Machine{ID: "m2"}).Keep(w.Context(), unit.MinLease))
	})
}
