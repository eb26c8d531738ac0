//go:build linux

package diagnosis

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// scene describes a cluster of the machines m1, m2 and m3. The zero value has no problem.
type scene struct {
	groups []record.VolumeGroup
	states []record.UnitState // of launched units on m1
	store  record.Backup
	change func(*Status)
}

// status stores a scene in a registry, and judges it.
func (c scene) status(t *testing.T) (s Status) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	store := memory.New()
	defer store.Close()
	reg := recordstore.New(store, recordstore.Config{})
	for _, name := range []string{"m1", "m2", "m3"} {
		_, err := reg.Join(ctx, record.Machine{ID: name, Facts: map[string]string{"hostname": name}}, name, time.Hour)
		check(err)
		s.Machines = append(s.Machines, MachineStatus{Machine: trust.Machine{ID: name, Name: name}, Time: time.Now()})
	}
	check(reg.UpdateRepository(ctx, func(r *record.Repository) {
		*r = record.Repository{Address: "/backups", KeyFetched: true, Store: c.store}
	}))
	for _, g := range c.groups {
		check(reg.UpdateVolumeGroup(ctx, g.ID, func(stored *record.VolumeGroup) error {
			*stored = g
			return nil
		}))
	}
	file, err := unit.Parse([]byte("[Service]\nExecStart=/bin/server\n"))
	check(err)
	for _, state := range c.states {
		state.Machine = "m1"
		state.State.Hash = file.Hash()
		check(reg.CreateUnit(ctx, state.Unit, file, record.Launched))
		check(reg.Schedule(ctx, state.Unit, "m1"))
		check(reg.PublishState(ctx, state, time.Hour))
	}
	s.Fleet, err = reg.Overview(ctx)
	check(err)
	proxy, err := unit.Parse([]byte(proxyWithACME))
	check(err)
	s.Fleet.Units = append(s.Fleet.Units, record.UnitSummary{Unit: record.Unit{Name: router.ProxyUnit, File: proxy, DesiredState: record.Launched}})
	if c.change != nil {
		c.change(&s)
	}
	s.Judge(time.Now())
	return s
}

// proxyWithACME is a file of router.ProxyUnit with its settings.
const proxyWithACME = "[X-Fleet]\nGlobal=yes\n[" + deploy.OwnSection + "]\nCommand=https\nEmail=admin@example.com\n"

// group returns a volume on m1 that wants a copy on each holder.
func group(volume string, backup record.Backup, holders ...record.Holder) record.VolumeGroup {
	holders = slices.Clone(holders)
	for i, h := range holders {
		if !h.Filling {
			holders[i].Snapshot = volume + "/snap-e-1-1"
		}
	}
	return record.VolumeGroup{
		ID:         volume,
		Volumes:    []unit.Volume{{Name: volume}},
		GroupRules: record.GroupRules{Copies: len(holders) + 1},
		Machine:    "m1",
		Epoch:      "e",
		Holders:    holders,
		Backup:     backup,
	}
}

func failingCopy(machine string) record.Holder {
	return record.Holder{Machine: machine, Filling: true, Behind: true, Error: "no space"}
}

func site(host string, c ingress.Certificate) ServiceStatus {
	service := record.Service{Frontend: unit.Frontend{Host: host}, Owner: "web", Backends: []record.Backend{{}}}
	return ServiceStatus{Service: service, Certificate: &c}
}

// manyFaults is the scene of testdata/762f4f21. Do not add to it.
func manyFaults() scene {
	now := time.Now()
	long := now.AddDate(0, -3, 0)
	good := record.Backup{Tested: now}
	lost := group("lost", good)
	lost.Fault = "the pool is gone"
	stuck := group("stuck", good)
	stuck.Stuck = "no space"
	stuck.Kept = []record.KeptData{
		{Name: "k1", Machine: "m2", Volumes: []string{"stuck"}, Snapshot: "stuck/kept-d-1-1"},
		{Name: "k2", Machine: "m2", Volumes: []string{"stuck"}, Snapshot: "stuck/kept-c-1-1", LostAfter: long},
		{Name: "k3", Machine: "m3", Volumes: []string{"stuck"}, LostAfter: long, Time: now},
	}
	missing := stored.Run{Data: stored.DataFault{Volume: "/srv/my data", Reason: "is missing", Code: "data-missing"}}
	return scene{
		store: record.Backup{Lacks: long},
		groups: []record.VolumeGroup{
			lost,
			stuck,
			group("old", record.Backup{Lacks: long, Error: "timeout"}, failingCopy("m2"), record.Holder{Machine: "m3"}),
			group("damaged", record.Backup{TestError: "differs"}, record.Holder{Machine: "m2", Behind: true}),
			group("untested", record.Backup{Tested: long}),
			group("failing", record.Backup{Error: "timeout"}),
			group("new", record.Backup{}),
		},
		states: []record.UnitState{
			{Unit: "web@1.service", State: unit.State{Active: "failed", Result: "exit-code"}},
			{Unit: "db.service", State: unit.State{Load: "error"}, Run: missing},
			{Unit: "cache.service", State: unit.State{Active: "active"}, Run: missing},
			{Unit: "queue.service", State: unit.State{Active: "active", Warning: "each stop deletes the data in /q", WarningCode: "data-fleeting"}},
		},
		change: func(s *Status) {
			addMachineFaults(s)
			addServiceFaults(s)
		},
	}
}

func addMachineFaults(s *Status) {
	s.Level.Current = 1
	s.Halt = &reboot.Halt{Holder: "m1", Reason: "unhealthy", Time: time.Now()}
	s.OS.Rollouts = map[string]rollout.Rollout{"stable": {Paused: true}}
	s.OS.Machines = []rollout.Machine{{ID: "m2", Err: "bad signature"}, {ID: "m3", Err: "no space"}}
	s.Machines = append(s.Machines, MachineStatus{Machine: trust.Machine{ID: "m4", Name: "m4.example.com"}, Err: errors.New("timeout")})
	m := &s.Machines[0]
	m.ClockOffset = time.Hour
	m.PortErr = errors.New("port 2380: refused")
	m.Failures = map[string]string{"DNS server": "address in use", PartFirewall: "blocked\nOpen it.", overlay.DefaultPrefix + "/config": "unknown key"}
	m.Conditions = record.Conditions{
		record.CannotWrite:      "the disk of /var is full",
		record.CannotContain:    "Podman hangs",
		record.CannotServe:      "it reaches no backend",
		record.KeepsGettingLost: "it was lost 3 times",
	}
	m.RolledBack = "does not start"
	m.NoUpdateSource = true
	m.NoOSUpdates = true
	m.Applied = 1
	m.V3 = &mvcc.Status{Alarms: []mvcc.Alarm{{Type: mvcc.AlarmNoSpace}}}
}

func addServiceFaults(s *Status) {
	now := time.Now()
	shared := netip.MustParseAddr("10.0.0.9")
	s.Machines[0].Traffic = &router.Report{Held: []netip.Addr{shared}, Proxy: "reload failed"}
	s.Machines[1].Traffic = &router.Report{
		Held:     []netip.Addr{shared},
		Problems: map[string]string{"*:81": "no backend", "https://new.example.com": "bad certificate"},
	}
	s.Services = []ServiceStatus{
		{Service: record.Service{Frontend: unit.Frontend{Port: 80}, Owner: "web", Conflict: "api has it"}},
		{Service: record.Service{Frontend: unit.Frontend{Port: 81}, Owner: "web"}},
		{Service: record.Service{Frontend: unit.Frontend{Addr: shared, Port: 80}}},
		{Service: record.Service{Frontend: unit.Frontend{Addr: netip.MustParseAddr("fd00::1"), Port: 80}}},
		site("new.example.com", ingress.Certificate{}),
		site("refused.example.com", ingress.Certificate{Failure: "refused"}),
		site("expired.example.com", ingress.Certificate{Problem: "it has expired"}),
		site("late.example.com", ingress.Certificate{Expires: now.AddDate(0, 0, 1), Renews: now.AddDate(0, 0, -29)}),
		site("own.example.com", ingress.Certificate{Expires: now.AddDate(0, 0, 1), Own: true}),
	}
}

func TestOneClockAloneFindsNoMissedRun(t *testing.T) {
	for wrong, want := range []bool{true, true, false} {
		s := scene{change: func(s *Status) {
			s.Fleet.Notices = append(s.Fleet.Notices, record.Finding{Code: "job-missed", Subject: "job.service", Problem: true})
			for i := range wrong {
				s.Machines[i+1].ClockOffset = -time.Hour
			}
		}}.status(t)
		if got := slices.ContainsFunc(s.Problems, func(f record.Finding) bool { return f.Code == "job-missed" }); got != want {
			t.Errorf("%d of the other clocks differ: got the finding %t, want %t", wrong, got, want)
		}
	}
}
