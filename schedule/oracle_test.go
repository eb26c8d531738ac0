package schedule_test

import (
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/schedule"
)

// This file has the rules of the package once more, unit by unit and pair by pair as the
// documentation of the fields states them, without any index.

func TestWhyNotFollowsTheDocumentedRules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t)
		w.apply(w.compute(t))
		c := w.cluster()
		for _, u := range w.units {
			if !u.Active {
				continue
			}
			for _, m := range w.machines {
				var got []schedule.Code
				for _, r := range schedule.WhyNot(c, u.Name, m.ID) {
					got = append(got, r.Code)
				}
				want := w.refusals(m, u)
				if slices.Contains(got, schedule.CodeReserved) && w.comesAfterAWaitingUnit(u) {
					want = append(want, schedule.CodeReserved) // reserve_test.go has the cases where it must
				}
				if !slices.Equal(got, want) {
					t.Errorf("WhyNot(%s, %s): got %v, want %v\n%+v", u.Name, m.ID, got, want, c)
				}
			}
		}
	})
}

// refusals returns the rules by which a machine refuses an active unit.
func (w *world) refusals(m schedule.Machine, u schedule.Unit) []schedule.Code {
	on := w.others(m, u)
	here := w.placed[u.Name] == m.ID
	draining := m.State == schedule.Draining || m.State == schedule.Evacuating
	var codes []schedule.Code
	for _, rule := range []struct {
		code   schedule.Code
		broken bool
	}{
		{schedule.CodeCordoned, m.State == schedule.Cordoned && !u.Global && !here},
		{schedule.CodeDraining, draining && !u.Global},
		{schedule.CodeMachineID, !hasID(m, u.MachineID)},
		{schedule.CodeDedicated, !mayUseDedicated(m, u)},
		{schedule.CodeMetadata, !hasMetadata(m, u.Metadata)},
		{schedule.CodeRequire, !u.Require.Matches(m.Metadata)},
		{schedule.CodePeer, !u.Global && slices.ContainsFunc(u.MachineOf, func(name string) bool {
			return name != u.Name && !slices.ContainsFunc(on, func(v schedule.Unit) bool { return v.Name == name })
		})},
		{schedule.CodeConflict, slices.ContainsFunc(on, func(v schedule.Unit) bool { return matchesAny(u.Conflicts, v) || matchesAny(v.Conflicts, u) })},
		{schedule.CodeReplaced, slices.ContainsFunc(on, func(v schedule.Unit) bool { return replaces(v, u) && !w.leadsTo(u, v) })},
		{schedule.CodeMaxPerMachine, w.exceedsLimit(on, u)},
		{schedule.CodePort, lacksPorts(m, on, u, here)},
		{schedule.CodeResource, lacksResources(m, on, u)},
		{schedule.CodeSpread, !here && w.exceedsSkew(m, u)},
	} {
		if rule.broken {
			codes = append(codes, rule.code)
		}
	}
	return codes
}

// comesAfterAWaitingUnit reports whether a unit has no machine, like another one of higher priority.
func (w *world) comesAfterAWaitingUnit(u schedule.Unit) bool {
	waits := func(v schedule.Unit) bool {
		_, isPlaced := w.machines[w.placed[v.Name]]
		return v.Active && !v.Global && !isPlaced
	}
	return waits(u) && slices.ContainsFunc(slices.Collect(maps.Values(w.units)), func(v schedule.Unit) bool {
		return waits(v) && v.Priority > u.Priority
	})
}

// others returns the units on a machine, without u and, if u is global, without the global
// units that are admitted after it.
func (w *world) others(m schedule.Machine, u schedule.Unit) []schedule.Unit {
	var on []schedule.Unit
	for name, id := range w.placed {
		if v := w.units[name]; id == m.ID && name != u.Name && v.Active && !v.Global {
			on = append(on, v)
		}
	}
	for _, name := range w.globals(m.ID) {
		if name != u.Name && (!u.Global || name < u.Name) {
			on = append(on, w.units[name])
		}
	}
	return on
}

func hasID(m schedule.Machine, id string) bool {
	return id == "" || id == m.ID || len(id) == 8 && strings.HasPrefix(m.ID, id)
}

func mayUseDedicated(m schedule.Machine, u schedule.Unit) bool {
	key, value, _ := strings.Cut(m.Dedicated, "=")
	return m.Dedicated == "" || slices.Contains(u.Metadata[key], value) || u.Require.AsksFor(key, value)
}

func hasMetadata(m schedule.Machine, wanted map[string][]string) bool {
	for key, values := range wanted {
		if v, ok := m.Metadata[key]; !ok || !slices.Contains(values, v) {
			return false
		}
	}
	return true
}

func matchesAny(patterns []string, u schedule.Unit) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		ok, err := path.Match(pattern, u.Name)
		return ok && err == nil
	})
}

func replaces(u, v schedule.Unit) bool {
	return !u.Global && !v.Global && u.Name != v.Name && matchesAny(u.Replaces, v)
}

// leadsTo reports whether v also moves if u moves, since units replace each other or are
// joined by MachineOf.
func (w *world) leadsTo(u, v schedule.Unit) bool {
	names := []string{u.Name}
	for i := 0; i < len(names); i++ {
		from := w.units[names[i]]
		for name, to := range w.units {
			joined := slices.Contains(from.MachineOf, name) || slices.Contains(to.MachineOf, from.Name)
			if to.Active && !to.Global && (joined || replaces(from, to)) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return slices.Contains(names, v.Name)
}

func (w *world) exceedsLimit(on []schedule.Unit, u schedule.Unit) bool {
	limit, n := 0, 0
	for _, v := range w.units {
		if v.Active && !v.Global && groupOf(v) == groupOf(u) && v.MaxPerMachine > 0 && (limit == 0 || v.MaxPerMachine < limit) {
			limit = v.MaxPerMachine
		}
	}
	for _, v := range on {
		if !v.Global && groupOf(v) == groupOf(u) {
			n++
		}
	}
	return !u.Global && limit > 0 && n >= limit
}

func lacksPorts(m schedule.Machine, on []schedule.Unit, u schedule.Unit, here bool) bool {
	if !here {
		u.Given = nil
	}
	taken := map[schedule.Port]bool{}
	dynamic, used := u.DynamicPorts, portsInRange(m, u)
	for _, v := range on {
		maps.Copy(taken, portsOf(v))
		dynamic += v.DynamicPorts
		used += portsInRange(m, v)
	}
	for p := range portsOf(u) {
		if taken[p] {
			return true
		}
	}
	size := 0
	if m.PortRange[1] > 0 {
		size = int(m.PortRange[1]) - int(max(1, m.PortRange[0])) + 1
	}
	return dynamic > 0 && portsInRange(m, u) > 0 && used > size
}

func portsOf(u schedule.Unit) map[schedule.Port]bool {
	ports := map[schedule.Port]bool{}
	for _, p := range u.Ports {
		ports[p] = true
	}
	for _, n := range u.Given {
		ports[schedule.Port{Number: n}], ports[schedule.Port{Number: n, UDP: true}] = true, true
	}
	return ports
}

// portsInRange counts the ports of a machine's range that a unit needs.
func portsInRange(m schedule.Machine, u schedule.Unit) int {
	n := u.DynamicPorts
	u.Given = nil
	for p := range portsOf(u) {
		if p.Number > 0 && m.PortRange[0] <= p.Number && p.Number <= m.PortRange[1] {
			n++
		}
	}
	return n
}

func lacksResources(m schedule.Machine, on []schedule.Unit, u schedule.Unit) bool {
	free := schedule.Resources{CPU: 1 << 62, Memory: 1 << 62, Disk: 1 << 62}
	if m.Capacity != nil {
		free = *m.Capacity
	}
	free.Counters = maps.Clone(free.Counters)
	if free.Counters == nil {
		free.Counters = map[string]int64{}
	}
	for _, v := range append(on, u) {
		free.CPU -= v.Request.CPU
		free.Memory -= v.Request.Memory
		free.Disk -= v.Request.Disk
		for name, n := range v.Request.Counters {
			free.Counters[name] -= n
		}
	}
	for name, n := range u.Request.Counters {
		if n > 0 && free.Counters[name] < 0 {
			return true
		}
	}
	return u.Request.CPU > 0 && free.CPU < 0 || u.Request.Memory > 0 && free.Memory < 0 || u.Request.Disk > 0 && free.Disk < 0
}

// exceedsSkew reports whether the domain of a machine would have more than MaxSkew more
// units than another one, at any level of Spread.Keys.
func (w *world) exceedsSkew(m schedule.Machine, u schedule.Unit) bool {
	if u.Spread.MaxSkew == 0 || u.Global {
		return false
	}
	for level := range u.Spread.Keys {
		domain := func(m schedule.Machine) string {
			values := ""
			for _, key := range u.Spread.Keys[:level+1] {
				v, ok := m.Metadata[key]
				if !ok {
					return ""
				}
				values += v + "/"
			}
			return values
		}
		own := domain(m)
		if own == "" {
			return true
		}
		wider := own[:len(own)-len(m.Metadata[u.Spread.Keys[level]])-1]
		units := map[string]int{} // by domain, of those where the unit could run
		for _, other := range w.machines {
			if d := domain(other); d != "" && strings.HasPrefix(d, wider) && other.State == schedule.Open &&
				hasID(other, u.MachineID) && mayUseDedicated(other, u) && hasMetadata(other, u.Metadata) && u.Require.Matches(other.Metadata) {
				units[d] += 0
			}
		}
		here := 0
		for name, id := range w.placed {
			at, alive := w.machines[id]
			v := w.units[name]
			if !alive || at.State == schedule.Draining || at.State == schedule.Evacuating || !v.Active || name == u.Name || groupOf(v) != groupOf(u) {
				continue
			}
			if d := domain(at); d == own {
				here++
			}
			if _, eligible := units[domain(at)]; eligible {
				units[domain(at)]++
			}
		}
		if len(units) == 0 || here+1-slices.Min(slices.Collect(maps.Values(units))) > u.Spread.MaxSkew {
			return true
		}
	}
	return false
}
