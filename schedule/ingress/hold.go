package ingress

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// The requests of a Site with Hold wait in HAProxy:
//
//	client ──▶ frontend ──▶ backend "hold:" ──▶ frontend "relay" of the current worker ──▶ site
//
// A request waits before HAProxy has chosen a server, and is sent once. The relay lets it outlast a reload, and
// so reach a server that was unknown at its arrival. The held sites are in a map, which changes without a reload.
// HAProxy has no action of its own that waits for a map, so hold.lua adds one.

//go:embed hold.lua
var holdScript string

const (
	// holdLease ends a hold if this process dies. Run renews it.
	holdLease = 30 * time.Second
	// holdInterval is the time between two looks at a held site that still has open requests.
	holdInterval = 25 * time.Millisecond
)

// heldSites returns the names of the backends of the valid sites with Hold, sorted.
func (r Routes) heldSites() (backends []string) {
	for _, s := range r.Sites {
		if s.Hold && s.Redirect == "" && s.check() == nil {
			s.Name = strings.ToLower(s.Name)
			backends = append(backends, site(s).Backend())
		}
	}
	slices.Sort(backends)
	return slices.Compact(backends)
}

// differOnlyInHolds reports whether the change from earlier routes, which may be nil, needs no reload.
func (r *Routes) differOnlyInHolds(earlier *Routes) bool {
	if earlier == nil {
		return false
	}
	return r == earlier || reflect.DeepEqual(r.withoutHolds(), earlier.withoutHolds())
}

func (r Routes) withoutHolds() Routes {
	r.Sites = slices.Clone(r.Sites)
	for i := range r.Sites {
		r.Sites[i].Hold = false
		r.Sites[i].Cut = false
	}
	return r
}

// hasLua reports whether a program of HAProxy can run hold.lua. The packages of all common distributions can.
func hasLua(ctx context.Context, program string) bool {
	features, _ := command.Output(ctx, checkTimeout, program, "-vv") // the test of the configuration reports a failure
	return bytes.Contains(features, []byte(" +LUA "))
}

// holds is the content of the map.
type holds struct {
	backends []string             // sorted
	renewed  time.Time            // zero if the worker may have other ones
	since    map[string]time.Time // by backend
}

// inheritHolds reads the file of the map, which an earlier process may have left.
func (p *Proxy) inheritHolds() {
	text, _ := os.ReadFile(filepath.Join(p.cfg.Dir, holdFile)) // a missing file has none
	for line := range strings.Lines(string(text)) {
		backend, _, _ := strings.Cut(line, " ")
		p.holds.backends = append(p.holds.backends, backend)
	}
	if p.holds.backends == nil {
		p.holds.renewed = time.Now()
	}
}

// ensureHoldFile creates the file of the map, which HAProxy needs.
func (p *Proxy) ensureHoldFile() error {
	file := filepath.Join(p.cfg.Dir, holdFile)
	_, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		return writePrivate(file, nil)
	}
	return err
}

// beginHolds adds the new holds of the routes. settleHolds repeats it, and reports a failure.
func (p *Proxy) beginHolds(ctx context.Context, routes *Routes) {
	all := slices.Concat(p.holds.backends, routes.heldSites())
	slices.Sort(all)
	_ = p.setHolds(ctx, slices.Compact(all))
}

// settleHolds renews the holds of an installation, ends all others, and adds the result to the status.
func (p *Proxy) settleHolds(ctx context.Context, in installation, status *ProxyStatus) {
	backends := in.routes.heldSites()
	err := p.setHolds(ctx, backends)
	if err == nil && backends != nil && in.hasLua {
		status.Held, err = p.settleRequests(ctx, in.routes)
	}
	switch {
	case err != nil:
		status.Held = nil
		status.Current = false
		status.Problem = cmp.Or(status.Problem, "hold requests: "+err.Error())
	case backends != nil && !in.hasLua:
		status.Problem = cmp.Or(status.Problem, "HAProxy is built without Lua, so it cannot hold requests while a unit is replaced")
	}
	status.Unreachable = slices.DeleteFunc(status.Unreachable, func(name string) bool {
		return slices.ContainsFunc(backends, func(backend string) bool { held, _ := siteOfBackend(backend); return held == name })
	})
}

// awaitsRequests reports whether a held site has open requests.
func (s ProxyStatus) awaitsRequests() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.Held)), func(open int) bool { return open > 0 })
}

// setHolds makes HAProxy hold the requests of these backends for holdLease, and of no others. The file is for the
// next worker.
func (p *Proxy) setHolds(ctx context.Context, backends []string) error {
	isKnown := !p.holds.renewed.IsZero() && slices.Equal(backends, p.holds.backends)
	isFresh := len(backends) == 0 || time.Since(p.holds.renewed) < pollInterval
	if isKnown && isFresh {
		return nil
	}
	since := map[string]time.Time{}
	for _, backend := range backends {
		since[backend] = cmp.Or(p.holds.since[backend], time.Now())
	}
	p.holds = holds{backends: backends, since: since}
	file := filepath.Join(p.cfg.Dir, holdFile)
	until := time.Now().Add(holdLease).Unix()
	var text []byte
	for _, backend := range backends {
		text = fmt.Appendln(text, backend, until)
	}
	return p.master.locked(ctx, func() error {
		if err := writePrivate(file, text); err != nil {
			return err
		}
		if err := p.master.replaceMap(ctx, file, text); err != nil {
			return err
		}
		p.holds.renewed = time.Now()
		return nil
	})
}

// replaceMap gives a map of the current worker other lines, all at once. The caller has the lock.
func (m *master) replaceMap(ctx context.Context, file string, lines []byte) error {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	answer, err := m.query(ctx, "@1 prepare map "+file)
	if err != nil {
		return err
	}
	number, isPrepared := strings.CutPrefix(strings.TrimSpace(string(answer)), "New version created: ")
	if !isPrepared {
		return fmt.Errorf("HAProxy has answered %q", hostcert.OneLine(string(answer)))
	}
	version := fmt.Sprintf("@%s %s", number, file)
	var commands []string
	for line := range strings.Lines(string(lines)) {
		commands = append(commands, fmt.Sprintf("@1 add map %s %s", version, strings.TrimSpace(line)))
	}
	for _, command := range append(commands, "@1 commit map "+version) {
		if answer, err = m.query(ctx, command); err != nil {
			return err
		}
		if refusal := hostcert.OneLine(string(answer)); refusal != "" {
			return fmt.Errorf("HAProxy has answered %q", refusal)
		}
	}
	return nil
}
