package browsertest

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

func TestThePageShowsSmallAndLargeClustersAtAGlance(t *testing.T) {
	b := openBrowser(t)
	visit := func(c *model) {
		p := page.New(page.Config{Registry: (*registry.Registry)(c.reg), Status: c.status, Usage: c.usage})
		b.do(chromedp.Navigate(serve(t, p).URL + "/login#" + p.NewCode()))
		b.click("Log in")
	}

	small := newModel(t, "attic", "cellar", "garage")
	small.place("db.container", "cellar", "Memory=4G\nCPU=1\nDisk=40G\n[Container]\nVolume=postgres:/data")
	small.place("proxy.container", "attic", "Memory=256M\nCPU=0.25")
	small.place("photos.container", "garage", "Memory=2G\nDisk=100G\n[Container]\nVolume=photos:/data")
	small.place("cache.container", "cellar", "Memory=1G")
	small.place("mail.service", "attic", "")
	for i, m := range small.machines {
		small.place(fmt.Sprintf("web@%d.container", i+1), m.Name, "Memory=512M\nCPU=0.5")
	}
	small.record(26*time.Hour, false, "garage has joined the cluster")
	small.record(50*time.Minute, true, "web@2.container has failed on cellar (exit-code)")
	small.record(49*time.Minute, false, "web@2.container works again on cellar")
	small.record(20*time.Minute, false, "the rollout of proxy.container is complete")
	visit(small)
	b.unfold("2 volumes")
	b.read("Everything runs as desired", `cellar up store: member .*? Memory [\d.]+G of 16G 5.5G reserved .*? db.container working CPU \d+% Mem \d+M`,
		"rollout of proxy.container is complete .* garage has joined", "photos on garage photos.container")
	b.checkLooks("3-machines")
	b.click("db.container")
	b.read(`CPU on cellar: \d+% peak \d+%`, "postgres on cellar")
	b.checkLooks("3-machines-unit")
	b.click("Strake")

	b.unfold("2 volumes")
	small.lose("garage")
	small.record(0, true, `garage is lost <img src=x> <b>bold</b>`)
	b.read("Problem: garage does not respond", `plots: the last hour garage unreachable store: member \(down\) .*? CPU unknown .*? photos.container unknown CPU unknown`,
		"garage is lost <img src=x> <b>bold</b>", "photos on garage, out of reach")
	b.checkLooks("3-machines-one-down")
	small.storeLost.Store(true)
	b.read("The store is unavailable", `attic up store: unknown .*? of 4 cores reserved: unknown .*? proxy.container unknown CPU \d`)
	b.checkLooks("3-machines-no-store")

	const long = "build-server-in-the-second-rack-of-the-frankfurt-data-centre"
	names := []string{long}
	for i := range 49 {
		names = append(names, fmt.Sprint("node", i+1))
	}
	large := newModel(t, names...)
	for i := range 155 {
		large.place(fmt.Sprintf("nightly_export_of_all_the_orders_to_the_accounting_system@%d.service", i+1), long, "Memory=64M")
	}
	for i := range 196 {
		large.place(fmt.Sprintf("web@%d.container", i+1), names[1+i%49], fmt.Sprintf("Memory=%dM\nCPU=0.5", 256<<(i%4)))
	}
	large.place("db.container", "node17", "Memory=4G\n[Container]\nVolume=postgres:/data")
	for i := range 30 {
		large.record(time.Duration(30-i)*time.Hour/2, i%7 == 0, fmt.Sprintf("web@%d.container has moved from node%d to node%d", i+1, i+2, i+1))
	}
	large.lose("node17")
	visit(large)
	b.read("49 of 50 machines in reach", "node17 unreachable .* node8 up .* node2 up .* node11 up", `node5 up [^C]* CPU unknown`, `Disk 9\d% of 250G`)
	b.checkLooks("50-machines")

	// A live update leaves a list open, with its focus and its scroll position.
	const list = `document.querySelector("#list-id0")`
	await(b, "an open list", `{ const l = `+list+`; l.parentElement.open = true; l.focus(); l.scrollTop = 300; l.scrollTop }`, func(top int) bool { return top == 300 })
	large.fail("web@3.container", "node3")
	b.read("Problem: web@3.container: failed on node3", "node3 up .*? web@3.container failing .*? 3 more units .* node17 unreachable", "system@155.service working")
	await(b, "the same list", `document.activeElement === `+list+` && `+list+`.scrollTop === 300`, func(ok bool) bool { return ok })
	b.checkLooks("50-machines-155-units")
}

// model is a cluster without agents, whose states and figures the test makes up.
type model struct {
	*testing.T
	reg       *recordstore.Registry
	machines  []page.Machine
	units     map[string][]string // by machine ID
	lost      atomic.Value        // the ID of a machine
	storeLost atomic.Bool
}

func newModel(t *testing.T, names ...string) *model {
	c := &model{T: t, reg: recordstore.New(memory.New(), recordstore.Config{}), units: map[string][]string{}}
	for i, name := range names {
		m := page.Machine{ID: fmt.Sprint("id", i), Name: name, Addr: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), State: "up", Role: "spare", Version: "0.2.0"}
		if i < 3 {
			m.Role = "member"
		}
		facts := map[string]string{"hostname": name, "podman": "5.4.2", "btrfs": "yes", "services": "yes"}
		must(c.reg.Join(t.Context(), record.Machine{ID: m.ID, PublicIP: m.Addr, Facts: facts}, "1", time.Hour))
		c.machines = append(c.machines, m)
	}
	return c
}

func (c *model) id(name string) string {
	return c.machines[slices.IndexFunc(c.machines, func(m page.Machine) bool { return m.Name == name })].ID
}

func (c *model) place(name, machine, options string) {
	file := service("ExecStart=/bin/true\n[X-Fleet]\n" + options)
	if unit.Name(name).IsQuadlet() {
		file = must(unit.Parse([]byte("[Container]\nImage=example\n[X-Fleet]\n" + options)))
	}
	must(0, c.reg.CreateUnit(c.Context(), name, file, record.Launched))
	must(0, c.reg.Schedule(c.Context(), name, c.id(machine)))
	if u := must(c.reg.Unit(c.Context(), name)); len(u.File.Values("Container", "Volume")) > 0 {
		must(0, c.reg.RecordVolumes(c.Context(), must(c.reg.Layout(c.Context())), name, c.id(machine)))
	}
	c.units[c.id(machine)] = append(c.units[c.id(machine)], name)
	c.publish(name, machine, unit.State{Active: "active", Sub: "running"})
}

func (c *model) fail(name, machine string) {
	c.publish(name, machine, unit.State{Active: "failed", Sub: "failed", Result: "exit-code"})
}

func (c *model) publish(name, machine string, s unit.State) {
	s.Name, s.Hash, s.Load = name, must(c.reg.Unit(c.Context(), name)).Hash, "loaded"
	state := record.UnitState{Unit: name, Machine: c.id(machine), State: s, Health: "healthy", Run: stored.Run{Known: true, Started: true}}
	state.Run.Images = "example@sha256:5a1f09c2e7b4" + strings.Repeat("0", 52)
	must(0, c.reg.PublishState(c.Context(), state, time.Hour))
}

func (c *model) record(age time.Duration, isProblem bool, text string) {
	must(0, c.reg.RecordEvent(c.Context(), record.Event{Time: time.Now().Add(-age), Text: text, Problem: isProblem}))
}

func (c *model) lose(name string) {
	c.lost.Store(c.id(name))
	must(0, c.reg.Deregister(c.Context(), c.id(name)))
}

func (c *model) status(ctx context.Context) (s page.Status) {
	s.Machines = slices.Clone(c.machines)
	if c.storeLost.Load() {
		s.StoreErr = errors.New("no quorum")
	} else {
		s.Overview, s.StoreErr = (*registry.Registry)(c.reg).Overview(ctx)
		s.Reboots = []page.RebootGroup{{Slots: 1}}
	}
	for i := range s.Machines {
		m := &s.Machines[i]
		if m.ID == c.lost.Load() {
			if m.State, m.Down = "unreachable", true; m.Role == "member" {
				m.Role = "member (down)"
			}
			s.Findings = append(s.Findings, record.Finding{
				Code:    "machine-unreachable",
				Text:    m.Name + " does not respond: timeout",
				Advice:  "Check its power and its network.",
				Problem: true,
			})
		}
		if s.StoreErr != nil {
			m.Role = "-"
		}
	}
	for _, u := range s.Overview.Units {
		if u.Problem != "" {
			s.Findings = append(s.Findings, record.Finding{Code: "unit-down", Subject: u.Name, Unit: u.Name, Text: u.Problem, Advice: "See: fleetctl status " + u.Name, Problem: true})
		}
	}
	return s
}

func (c *model) usage(_ context.Context, id string) (usage.History, error) {
	if id == "id5" {
		return usage.History{}, errors.New("404 page not found")
	}
	seed := int64(crc32.ChecksumIEEE([]byte(id)))
	h := usage.History{
		Used:  usage.Amounts{CPU: 200 + seed%2500, Memory: (2000 + seed%9000) << 20, Disk: (20 + seed%228) << 30},
		Total: usage.Amounts{CPU: 4000, Memory: 16 << 30, Disk: 250 << 30}, Units: map[string]usage.Series{},
	}
	for minute := range 60 {
		h.Ages = append(h.Ages, time.Duration(59-minute)*time.Minute)
	}
	for _, name := range c.units[id] {
		var s usage.Series
		n := int64(crc32.ChecksumIEEE([]byte(name)) % 97)
		for minute := range int64(60) {
			cpu, memory := 110+int64(float64(n)*(2+math.Sin(float64(minute+n)/4)+math.Sin(float64(minute*n)))), (40+4*n+minute*(n%3))<<20
			if n%4 == 0 && minute/10 == 2 {
				cpu, memory = usage.Unknown, usage.Unknown
			}
			s.CPU, s.Memory = append(s.CPU, cpu), append(s.Memory, memory)
		}
		h.Units[name] = s
	}
	return h, nil
}
