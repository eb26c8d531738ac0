package page

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

const (
	unknown = "unknown"
	down    = "down"

	// A cluster with more than manyMachines gets an index, and its cards show only the units with a problem.
	manyMachines = 9
	// The numbers of entries that a list shows before the user opens the rest.
	shownUnits, shownFindings, shownEvents, shownRows = 6, 4, 10, 15

	maxEvents = 200
)

// tone is the class of a state in page.css. Each has a colour and a symbol.
type tone string

const (
	good   tone = "good"
	idle   tone = "idle"
	busy   tone = "busy"
	unsure tone = "unsure"
	bad    tone = "bad"
)

// urgency sorts problems first.
func (t tone) urgency() int { return slices.Index([]tone{bad, unsure, busy, good, idle}, t) }

func verdictTone(v record.Verdict) tone {
	switch {
	case v.Kind == record.Working:
		return good
	case v.OK:
		return idle
	case v.Kind == record.Starting:
		return busy
	case v.Kind == record.Unknown:
		return unsure
	}
	return bad
}

// folded is a list whose end is hidden until the user opens it.
type folded[T any] struct{ Shown, Rest []T }

func fold[T any](all []T, shown int) folded[T] {
	if len(all) <= shown+1 && shown > 0 { // the button would take the room of the last entry
		shown = len(all)
	}
	return folded[T]{all[:shown], all[shown:]}
}

// Len counts all entries.
func (f folded[T]) Len() int { return len(f.Shown) + len(f.Rest) }

// clusterView is the input of the start page.
type clusterView struct {
	*snapshot
	LoggedIn, MayChange bool
	Filter              string
	UnitCount           int // with the units that the filter hides
	Problems, Warnings  folded[finding]
	IsChanging          bool // planned work keeps a unit down
	Cards               []card
	HasIndex            bool
	MachinesUp          int
	Units               folded[unitRow]
	UnitsOK             int
	Rows                []applicationRow
	OtherServices       []Service
	Timeline            timeline
	VolumesErr          error
}

// card shows one machine.
type card struct {
	Machine
	// StateTone is for Machine.State. Tone also covers the parts, the units and the free space of the machine.
	StateTone, Tone tone
	Metadata        map[string]string
	// Scheduling is the machine's state in the registry, or "" if it is not registered.
	Scheduling   string
	ProblemLines []string
	Drain        *drainNote
	Bars         []bar
	Units        folded[placedUnit]
}

// placedUnit is a unit on one machine.
type placedUnit struct {
	Name, Machine string
	Verdict       record.Verdict
	Tone          tone
	Plots         []plot // nil if the unit has not run in the last hour, and need not run now
}

type unitRow struct {
	record.UnitSummary
	Tone    tone
	Actual  []string // such as "active (running) on a, b"
	Heading string   // is set in the first row of an application
}

type volumeRow struct {
	Name, Machine string
	Size          string // "" if it is unknown
	IsDown        bool
	Users         []string
	Safety        []string // see safetyOf
}

type timeline struct {
	Events folded[event]
	Err    error
	Zone   string
}

type event struct {
	record.Event
	Day, Clock string // Day is "" if the event above has the same one
}

func (s *snapshot) clusterView(role api.Role, filter string) clusterView {
	loggedIn := role != ""
	v := clusterView{
		MayChange: role.Allows(api.RoleOperate), Filter: filter, UnitCount: len(s.Overview.Units),
		snapshot: s, LoggedIn: loggedIn, Cards: s.cards(loggedIn), HasIndex: len(s.Machines) > manyMachines,
		Timeline: s.timeline(func(string) bool { return true }, loggedIn), VolumesErr: s.volumesErr,
	}
	v.Rows, v.OtherServices = s.applicationRows(loggedIn)
	var problems, unreachable, warnings []finding
	for _, n := range s.Findings {
		f := s.findingOf(n, loggedIn)
		v.IsChanging = v.IsChanging || code.Of(n.Code).IsProgress
		switch {
		case !n.Problem:
			warnings = append(warnings, f)
		case f.Unit != "" && s.unit(f.Unit).Verdict.Kind == record.Unknown:
			unreachable = append(unreachable, f) // the units of one lost machine must not hide other problems
		default:
			problems = append(problems, f)
		}
	}
	v.Problems, v.Warnings = fold(append(problems, unreachable...), shownFindings), fold(warnings, shownFindings)
	for _, m := range s.Machines {
		if !m.Down {
			v.MachinesUp++
		}
	}
	var rows []unitRow
	for _, u := range s.Overview.Units {
		row := s.unitRow(u)
		text := strings.ToLower(fmt.Sprint(u.Name, " ", row.Application, " ", u.Verdict.Kind, " ", row.Actual))
		if !slices.ContainsFunc(strings.Fields(strings.ToLower(filter)), func(word string) bool { return !strings.Contains(text, word) }) {
			rows = append(rows, row)
		}
		if u.Verdict.OK {
			v.UnitsOK++
		}
	}
	sortByUrgency(rows, func(r unitRow) (tone, string) { return r.Tone, r.Name })
	if v.Units = fold(byApplication(rows), shownRows); filter != "" {
		v.Units = fold(rows, len(rows))
	}
	return v
}

func (s *snapshot) unitRow(u record.UnitSummary) unitRow {
	return unitRow{UnitSummary: u, Tone: verdictTone(u.Verdict), Actual: s.actual(u)}
}

// byApplication groups sorted rows in place. The application with the most urgent unit comes first.
func byApplication(rows []unitRow) []unitRow {
	first := map[record.ApplicationName]int{}
	for i, r := range slices.Backward(rows) {
		first[r.Application] = i
	}
	slices.SortStableFunc(rows, func(a, b unitRow) int { return first[a.Application] - first[b.Application] })
	for i, r := range rows {
		if (i == 0 || r.Application != rows[i-1].Application) && (r.Application != "" || len(first) > 1) {
			rows[i].Heading = cmp.Or(string(r.Application), noApplicationTitle)
		}
	}
	return rows
}

// MachineName also knows witnesses, which are not in the registry.
func (s *snapshot) MachineName(id string) string {
	if i := slices.IndexFunc(s.Machines, func(m Machine) bool { return m.ID == id }); i >= 0 {
		return s.Machines[i].Name
	}
	return s.Overview.MachineName(id)
}

func (s *snapshot) unit(name string) *record.UnitSummary {
	i, found := slices.BinarySearchFunc(s.Overview.Units, name, func(u record.UnitSummary, name string) int { return strings.Compare(u.Name, name) })
	if !found {
		return nil
	}
	return &s.Overview.Units[i]
}

func (s *snapshot) cards(loggedIn bool) (all []card) {
	s.layoutMu.Lock()
	defer s.layoutMu.Unlock()
	units, reserved := map[string][]placedUnit{}, map[string]usage.Amounts{}
	for _, u := range s.Overview.Units {
		request := s.judged.Layout.Schedulable(u.Name).Request
		for _, v := range u.Verdicts {
			units[v.Machine] = append(units[v.Machine], s.placedUnit(u.Name, v))
			r := reserved[v.Machine]
			reserved[v.Machine] = usage.Amounts{CPU: r.CPU + request.CPU, Memory: r.Memory + request.Memory, Disk: r.Disk + request.Disk}
		}
	}
	for _, m := range s.Machines {
		if s.StoreErr != nil { // the machine still knows which units it has measured
			reserved[m.ID] = noAmounts
			for name := range s.usage[m.ID].Units {
				units[m.ID] = append(units[m.ID], s.placedUnit(name, record.Verdict{Kind: record.Unknown, Machine: m.ID}))
			}
		}
		c := s.card(m, units[m.ID], reserved[m.ID])
		for _, n := range m.Problems {
			c.ProblemLines = append(c.ProblemLines, s.findingOf(n, loggedIn).Text)
		}
		if c.Drain = s.drainOf(m, loggedIn); c.Drain != nil {
			c.State = c.Drain.State
			if c.Drain.Tone == bad { // a complete drain leaves the card in its place
				c.StateTone = bad
				c.Tone = bad
			}
		}
		all = append(all, c)
	}
	sortByUrgency(all, func(c card) (tone, string) { return c.Tone, c.Name })
	return all
}

var noAmounts = usage.Amounts{CPU: usage.Unknown, Memory: usage.Unknown, Disk: usage.Unknown}

func (s *snapshot) card(m Machine, units []placedUnit, reserved usage.Amounts) card {
	c := card{Machine: m, StateTone: busy}
	switch {
	case m.Down:
		c.StateTone = bad
	case m.State == "up" || m.State == record.FormatMachineState(schedule.Open):
		c.StateTone = good
	}
	sortByUrgency(units, func(u placedUnit) (tone, string) { return u.Tone, u.Name })
	broken := 0
	for s.StoreErr == nil && broken < len(units) && units[broken].Tone.urgency() <= unsure.urgency() {
		broken++
	}
	if c.Tone = c.StateTone; broken > 0 || len(m.Problems) > 0 {
		c.Tone = bad
	}
	if c.Units = fold(units, shownUnits); len(s.Machines) > manyMachines {
		c.Units = fold(units, min(broken, shownUnits/2))
	}

	used, total := noAmounts, noAmounts
	if i := slices.IndexFunc(s.Overview.Machines, func(r record.Machine) bool { return r.ID == m.ID }); i >= 0 {
		r := s.Overview.Machines[i]
		if c.Metadata, c.Scheduling = r.Metadata, record.FormatMachineState(r.State); r.Capacity != nil {
			total = usage.Amounts{CPU: r.Capacity.CPU, Memory: r.Capacity.Memory, Disk: r.Capacity.Disk}
		}
	}
	if h := s.usage[m.ID]; isFresh(h.Ages) {
		used, total = h.Used, h.Total
	}
	cores := " cores"
	if total.CPU == 1000 {
		cores = " core"
	}
	c.Bars = []bar{
		{"CPU", used.CPU, reserved.CPU, total.CPU, formatCores, cores},
		{"Memory", used.Memory, reserved.Memory, total.Memory, formatSize, ""},
		{"Disk", used.Disk, reserved.Disk, total.Disk, formatSize, ""},
	}
	if c.Tone == good && slices.ContainsFunc(c.Bars[1:], bar.IsFull) { // busy cores are no danger
		c.Tone = busy
	}
	return c
}

func (s *snapshot) placedUnit(name string, v record.Verdict) placedUnit {
	u, h := placedUnit{Name: name, Machine: s.MachineName(v.Machine), Verdict: v, Tone: verdictTone(v)}, s.usage[v.Machine]
	if series, ok := h.Units[name]; ok || u.Tone != idle {
		u.Plots = []plot{
			newPlot("CPU", h.Ages, series.CPU, 100, formatPercent),
			newPlot("Memory", h.Ages, series.Memory, 16<<20, formatSize),
		}
	}
	return u
}

// actual groups the machines of a unit by its state there.
func (s *snapshot) actual(u record.UnitSummary) (all []string) {
	on := map[string][]string{}
	for _, state := range u.States {
		text := stateText(u, state)
		on[text] = append(on[text], s.MachineName(state.Machine))
	}
	for _, text := range slices.Sorted(maps.Keys(on)) {
		if names := on[text]; len(names) > 5 {
			all = append(all, fmt.Sprintf("%s on %d machines", text, len(names)))
		} else {
			all = append(all, text+" on "+strings.Join(slices.Sorted(slices.Values(names)), ", "))
		}
	}
	return all
}

// stateText does not repeat the last state that a lost machine has published.
func stateText(u record.UnitSummary, s record.UnitState) string {
	if slices.ContainsFunc(u.Verdicts, func(v record.Verdict) bool { return v.Machine == s.Machine && v.Kind == record.Unknown }) {
		return unknown
	}
	return s.State.Active + " (" + s.State.Sub + ")"
}

// timeline returns the events whose unit is selected, which may be "". The newest is first.
func (s *snapshot) timeline(selects func(unit string) bool, loggedIn bool) timeline {
	var all []event
	above := ""
	for _, e := range slices.Backward(s.events) {
		if !selects(e.Unit) || len(all) == maxEvents {
			continue
		}
		if !loggedIn {
			e.Text = publicText(e)
		}
		row := event{Event: e, Clock: e.Time.Local().Format(time.TimeOnly)}
		if day := e.Time.Local().Format("Monday, " + time.DateOnly); day != above {
			row.Day, above = day, day
		}
		all = append(all, row)
	}
	return timeline{Events: fold(all, shownEvents), Err: s.eventsErr, Zone: time.Now().Format("MST")}
}

func (s *snapshot) volumeRows(volumes []record.Volume, loggedIn bool) (all []volumeRow) {
	for _, v := range volumes {
		row := volumeRow{Name: v.Name, Machine: s.MachineName(v.Machine), Size: sizeText(s.sizesFor(loggedIn), v.Files())}
		row.IsDown = !slices.ContainsFunc(s.Machines, func(m Machine) bool { return m.ID == v.Machine && !m.Down })
		for _, u := range v.Users {
			if !u.Left && s.unit(u.Unit) != nil && !slices.Contains(row.Users, u.Unit) {
				row.Users = append(row.Users, u.Unit)
			}
		}
		if l := s.judged.Layout; l != nil {
			row.Safety = s.safetyOf(l.BackupsOf(v))
		}
		all = append(all, row)
	}
	sortByUrgency(all, func(r volumeRow) (tone, string) {
		if r.IsDown {
			return bad, r.Name
		}
		return good, r.Name
	})
	return all
}

// unitView is the input of the page of one unit.
type unitView struct {
	*snapshot
	unitRow
	LoggedIn, MayChange bool
	Journals            []journalChoice
	Diff                []diffLine // of the last rollout
	Placed              []placedUnit
	// File has only harmless values. WholeFile is set for an admin. Both lack the bundled files.
	File, WholeFile *unit.File
	Explanation     string
	Timeline        timeline
	Volumes         []volumeRow
}

// unitView returns false if the unit does not exist.
func (s *snapshot) unitView(name string, role api.Role) (v unitView, ok bool) {
	u, loggedIn := s.unit(name), role != ""
	if u == nil {
		return v, false
	}
	s.layoutMu.Lock()
	defer s.layoutMu.Unlock()
	overview := s.Overview
	overview.Stored.Layout = s.judged.Layout // Config.Status may give one without
	full, err := api.Explain(overview, name)
	if err != nil {
		return v, false
	}
	volumes := slices.DeleteFunc(slices.Clone(s.volumes), func(v record.Volume) bool { return v.Forgotten || !v.UsedBy(name) })
	v = unitView{
		snapshot: s, unitRow: unitRow{UnitSummary: *u, Tone: verdictTone(u.Verdict)}, LoggedIn: loggedIn,
		Explanation: full.String(), Timeline: s.timeline(func(other string) bool { return other == name }, loggedIn), Volumes: s.volumeRows(volumes, loggedIn),
	}
	if !loggedIn && u.Problem != "" {
		n := publicPart(s.judged.ProblemOf(*u))
		n.Unit = "" // the title has it
		v.Problem = n.Message()
	}
	file, _ := u.File.SplitFiles()
	v.File = unittext.Hide(file)
	v.MayChange = role.Allows(api.RoleOperate)
	if role.Allows(api.RoleAdmin) {
		v.WholeFile = file
	}
	for _, verdict := range u.Verdicts {
		if p := s.placedUnit(name, verdict); verdict.Machine != "" && p.Plots != nil {
			v.Placed = append(v.Placed, p)
		}
	}
	sortByUrgency(v.Placed, func(p placedUnit) (tone, string) { return p.Tone, p.Machine })
	return v, true
}

var digits = regexp.MustCompile(`\d+`)

// sortByUrgency sorts by tone and then by name, with web@2 before web@10.
func sortByUrgency[T any](list []T, key func(T) (tone, string)) {
	padded := map[string]string{}
	for _, entry := range list {
		_, name := key(entry)
		padded[name] = digits.ReplaceAllStringFunc(name, func(n string) string { return fmt.Sprintf("%20s", n) })
	}
	slices.SortStableFunc(list, func(a, b T) int {
		toneA, nameA := key(a)
		toneB, nameB := key(b)
		return cmp.Or(toneA.urgency()-toneB.urgency(), strings.Compare(padded[nameA], padded[nameB]), strings.Compare(nameA, nameB))
	})
}
