package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/strakeproject/strake/schedule"
)

// outcome returns the cluster after the plan.
func outcome(c schedule.Cluster, p schedule.Plan, s *schedule.Scheduler) schedule.Cluster {
	after := schedule.Cluster{Machines: c.Machines, Units: slices.Clone(c.Units), Placed: maps.Collect(s.All())}
	given := make(map[string][]uint16)
	for _, step := range p.Steps {
		given[step.Unit] = step.Ports
	}
	for i, u := range after.Units {
		if ports, moved := given[u.Name]; moved {
			after.Units[i].Given = ports
		}
	}
	return after
}

func printSteps(w io.Writer, p schedule.Plan) {
	if len(p.Steps) == 0 {
		fmt.Fprintln(w, "nothing to do")
		return
	}
	rows := [][]string{{"WAVE", "UNIT", "FROM", "TO", "CAUSE"}}
	for _, s := range p.Steps {
		cause := string(s.Cause)
		if s.By != "" {
			cause += ", " + s.By
		}
		if len(s.Ports) > 0 {
			cause += fmt.Sprintf(", ports %d", s.Ports)
		}
		if s.StopFirst {
			cause += ", stopped first"
		}
		rows = append(rows, []string{strconv.Itoa(s.Wave), s.Unit, cmp.Or(s.From, "-"), cmp.Or(s.To, "-"), cause})
	}
	printTable(w, rows)
}

// load is the sum of the units on one machine.
type load struct {
	units     int // including global units
	used      schedule.Resources
	estimated bool // used includes estimates
}

// loads returns the load of each machine.
func loads(c schedule.Cluster) map[string]load {
	units := slices.SortedFunc(slices.Values(c.Units), func(a, b schedule.Unit) int { return strings.Compare(a.Name, b.Name) })
	out := make(map[string]load)
	for _, m := range c.Machines {
		var on []schedule.Unit
		for _, u := range units {
			if u.Active && !u.Global && c.Placed[u.Name] == m.ID {
				on = append(on, u)
			}
		}
		// Global units run on every machine that admits them. If two global units conflict, only
		// the unit whose name sorts first runs.
		for _, u := range units {
			if u.Global {
				if ok, _ := schedule.AdmitsGlobal(m, on, u); ok {
					on = append(on, u)
				}
			}
		}
		l := load{units: len(on), used: schedule.Resources{Counters: make(map[string]int64)}}
		for _, u := range on {
			l.add(u.Request)
			l.add(u.Estimate)
			l.estimated = l.estimated || u.Estimate.CPU+u.Estimate.Memory > 0
		}
		out[m.ID] = l
	}
	return out
}

func (l *load) add(r schedule.Resources) {
	l.used.CPU += r.CPU
	l.used.Memory += r.Memory
	l.used.Disk += r.Disk
	for name, n := range r.Counters {
		l.used.Counters[name] += n
	}
}

// printMachines prints the load of each machine, such as "2", or "2 -> 3" if the plan changes it.
func printMachines(w io.Writer, before, after schedule.Cluster) {
	was, is := loads(before), loads(after)
	counters := counterNames(after)
	rows := [][]string{append([]string{"MACHINE", "STATE", "UNITS", "CPU", "MEMORY", "DISK"}, upper(counters)...)}
	machines := slices.SortedFunc(slices.Values(after.Machines), func(a, b schedule.Machine) int { return strings.Compare(a.ID, b.ID) })
	for _, m := range machines {
		have := schedule.Resources{}
		if m.Capacity != nil {
			have = *m.Capacity
		}
		b, a := was[m.ID], is[m.ID]
		row := []string{
			m.ID, [...]string{"open", "cordoned", "draining"}[m.State],
			change(strconv.Itoa(b.units), strconv.Itoa(a.units), ""),
			change(b.cpu(), a.cpu(), capacity(m, cores(have.CPU))),
			change(b.memory(), a.memory(), capacity(m, size(have.Memory))),
			change(size(b.used.Disk), size(a.used.Disk), capacity(m, size(have.Disk))),
		}
		for _, name := range counters {
			row = append(row, change(strconv.FormatInt(b.used.Counters[name], 10), strconv.FormatInt(a.used.Counters[name], 10),
				"/"+strconv.FormatInt(have.Counters[name], 10)))
		}
		rows = append(rows, row)
	}
	fmt.Fprintln(w)
	printTable(w, withoutEmpty(rows))
}

// withoutEmpty removes the columns of resources that no machine has or uses.
func withoutEmpty(rows [][]string) [][]string {
	out := make([][]string, len(rows))
	for column := range rows[0] {
		used := column < 3
		for _, row := range rows[1:] {
			used = used || row[column] != "0" && row[column] != "0/0"
		}
		for i, row := range rows {
			if used {
				out[i] = append(out[i], row[column])
			}
		}
	}
	return out
}

// counterNames returns the names of the machines' counters, sorted.
func counterNames(c schedule.Cluster) []string {
	var names []string
	for _, m := range c.Machines {
		if m.Capacity == nil {
			continue
		}
		for name := range m.Capacity.Counters {
			if !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return names
}

func upper(words []string) []string {
	out := make([]string, 0, len(words))
	for _, w := range words {
		out = append(out, strings.ToUpper(w))
	}
	return out
}

func change(before, after, total string) string {
	if before == after {
		return after + total
	}
	return before + " -> " + after + total
}

// capacity returns "/total", or "" for a machine without a capacity.
func capacity(m schedule.Machine, total string) string {
	if m.Capacity == nil {
		return ""
	}
	return "/" + total
}

// Amounts that include estimates begin with "~".
func (l load) cpu() string    { return l.mark(cores(l.used.CPU)) }
func (l load) memory() string { return l.mark(size(l.used.Memory)) }

func (l load) mark(s string) string {
	if l.estimated && s != "0" {
		return "~" + s
	}
	return s
}

func cores(milli int64) string { return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64) }

// size formats bytes with a unit: 1536 is "1.5K".
func size(n int64) string {
	units := []string{"", "K", "M", "G", "T", "P"}
	f, i := float64(n), 0
	for f >= 1024 && i < len(units)-1 {
		f /= 1024
		i++
	}
	return strings.TrimSuffix(strconv.FormatFloat(f, 'f', 1, 64), ".0") + units[i]
}

// printTrouble prints the units that are not placed, and the units that break a rule on their
// machine. It adds the reasons and suggests changes.
func printTrouble(w io.Writer, p schedule.Plan, s *schedule.Scheduler) {
	for _, e := range p.Unplaced {
		if more, err := s.Explain(e.Unit); err == nil {
			e = more
		}
		fmt.Fprint(w, "\n", e)
	}
	for _, e := range p.Blocked {
		fmt.Fprint(w, "\nblocked: ", e)
	}
}

func printSummary(w io.Writer, p schedule.Plan) {
	s := p.Stats
	fmt.Fprintf(w, "\n%d placed, %d moved, %d removed, %d stay, %d without a place, %d blocked\n", s.New, s.Moved, s.Removed, s.Kept, s.Unplaced, s.Blocked)
}

func printTable(w io.Writer, rows [][]string) {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(tw, strings.Join(row, "\t"))
	}
	_ = tw.Flush() // fails only if stdout is closed
}
