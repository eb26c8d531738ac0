package fakecluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/unit"
)

func (m *Model) Activity(service string) (s activity.Sample, _ error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	u := m.Units[strings.TrimSuffix(service, ".service")+".container"]
	if u == nil {
		return s, errors.New("no container")
	}
	busy, _ := time.ParseDuration(u.File.Value("X-Model", "Busy"))
	s.CPU = min(time.Since(u.Since), busy)
	for _, address := range u.Get("Listens") {
		s.Listeners = append(s.Listeners, netip.MustParseAddrPort(address))
	}
	return s, nil
}

func (m *Model) Dial(_ context.Context, _, address string) (net.Conn, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	for _, u := range m.Units {
		isAsked := strings.HasPrefix(address, u.Private.String()+":") || u.Name == WebUnit && strings.HasSuffix(address, ":8080")
		if isAsked && u.Get("Listens") != nil {
			return nil, syscall.ECONNREFUSED
		}
	}
	conn, _ := net.Pipe()
	return conn, nil
}

// guards is the unit.Fencer of one boot of a machine. It kills as late as it may. Its fields are guarded by world.mu.
type guards struct {
	*Model
	timers map[string]*time.Timer
	fenced map[string]*ModelUnit
}

func newGuards(m *Model) *guards {
	return &guards{m, map[string]*time.Timer{}, map[string]*ModelUnit{}}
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
	g.Mu.Lock()
	defer g.Mu.Unlock()
	if t := g.timers[name]; t != nil {
		t.Stop()
	}
	g.timers[name] = time.AfterFunc(time.Until(deadline)+unit.FenceTime, func() {
		g.Mu.Lock()
		defer g.Mu.Unlock()
		if u := g.Units[name]; u != nil && !u.IsDown() && slices.Contains(u.File.Values("Unit", "BindsTo"), g.Guard(name)) {
			u.Pending, g.fenced[name] = false, u
			g.Set(u, "failed", "failed", "signal")
		}
	})
}

func (g *guards) WasFenced(name string) bool {
	g.Mu.Lock()
	defer g.Mu.Unlock()
	return g.Units[name] != nil && g.fenced[name] == g.Units[name] && g.Units[name].Result == "signal"
}

// EnableServices gives the machines addresses, guards and state files. A unit has connections until the time in busy.
func (w *World) EnableServices(busy *time.Time) {
	all, dir := map[*Model]*guards{}, w.TempDir()
	w.Configure = func(cfg *agent.Config) {
		m := cfg.Runner.(*Model)
		if all[m] == nil {
			all[m] = newGuards(m)
		}
		cfg.Machine.PublicIP, cfg.Machine.Facts[label.ServicesFact] = netip.MustParseAddr("192.0.2."+m.ID[1:]), "yes"
		cfg.Host.Fencer, cfg.Host.StateFile = all[m], filepath.Join(dir, m.ID)
		cfg.Host.Dial = func(context.Context, string, string) (net.Conn, error) { conn, _ := net.Pipe(); return conn, nil }
		cfg.Host.Connections = func(context.Context, uint16) (int, error) {
			if busy != nil && time.Now().Before(*busy) {
				return 1, nil
			}
			return 0, nil
		}
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(time.Second)
}

// ModelSites is the network of the engines, and counts the visits of shop.example. Its units have these keys in [X-Model]:
//
//	Root=STATUS  the answer for /, or "hang"; default: that of api.service, or else 200
//	Until=TIME   from then on after its start, the unit is as without Root= and Visits=
//	Visits=KIND  "good", "bad", or "page" for one client that asks for a broken page; default: none
type ModelSites struct {
	*World
	Downloads *atomic.Int32 // the long requests
}

func (ModelSites) Listen(string, string) (net.Listener, error) { return nil, syscall.ENOTSUP }

func (s ModelSites) Dial(_ context.Context, _, address string) (net.Conn, error) {
	backend := netip.MustParseAddrPort(address)
	status := ""
	if backend.Port() == 8080 { // other sites work
		status = s.Setting("Root", fmt.Sprint("m", backend.Addr().As4()[3]))
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err != nil {
			return
		}
		switch status {
		case "hang":
			_, _ = io.Copy(io.Discard, server)
		case "":
			fmt.Fprint(server, "HTTP/1.0 200 OK\r\n\r\n")
		default:
			fmt.Fprintf(server, "HTTP/1.0 %s Other\r\n\r\n", status)
		}
	}()
	return client, nil
}

func (s ModelSites) ProbeFrom(ctx context.Context, _ string, p sitecheck.Probe) (sitecheck.Result, error) {
	return p.Run(ctx), nil
}

func (s ModelSites) Visits(_ context.Context, d time.Duration) map[string]sitecheck.Visits {
	const pause = 200 * time.Millisecond // between two requests
	n := int64(d / pause)
	machine, _, _ := strings.Cut(s.Where("web.service"), " ")
	kinds := map[string]sitecheck.Visits{
		"good": {Requests: n, Answers: n, Successes: n, HasWorked: true},
		"bad":  {Requests: n, Errors: n, HasWorked: true},
		"page": {Requests: n, Errors: n, HasWorked: true, Pages: map[uint64]sitecheck.PageVisits{1: {Requests: n}}},
	}
	return map[string]sitecheck.Visits{"https://shop.example": kinds[s.Setting("Visits", machine)]}
}

func (s ModelSites) LongRequests(context.Context, []unit.Frontend) int {
	return int(s.Downloads.Load())
}

// Setting returns a key of web.service on a machine, or else of api.service on any.
func (s ModelSites) Setting(key, machine string) string {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	var units []*ModelUnit
	if m := s.Machines[machine]; m != nil {
		units = append(units, m.Units["web.service"])
	}
	for _, m := range s.Machines {
		units = append(units, m.Units["api.service"])
	}
	for _, u := range units {
		if u == nil || u.Get(key) == nil {
			continue
		}
		if until, err := time.ParseDuration(u.File.Value("X-Model", "Until")); err != nil || time.Since(u.Since) < until {
			return u.Get(key)[0]
		}
	}
	return ""
}
