package api

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// Explanation explains why a unit is on its machine, or why it has none.
type Explanation struct {
	schedule.Explanation
	// Candidates are the machines that could run the unit, best first.
	Candidates []schedule.Candidate `json:"candidates,omitempty"`
	// Steps are the moves that the engine would make if the assumptions were true.
	Steps []Step `json:"steps,omitempty"`
	// Pinned says why the unit can run only on one machine, such as the one with its data. It is
	// empty if the unit can move.
	Pinned string `json:"pinned,omitempty"`
	// Ties are the ties of the unit.
	Ties []record.Tie `json:"ties,omitempty"`
	// Names has the machines that have a name.
	Names record.Names `json:"names,omitempty"`
	// IsCompose is true if the unit is generated from a service of a Compose project.
	IsCompose bool `json:"compose,omitempty"`
}

// maxCandidates is the largest number of candidates in the text of an explanation.
const maxCandidates = 3

// String returns the explanation as sentences, with the names of the machines and the ways out.
func (e Explanation) String() string {
	var b strings.Builder
	for _, s := range e.Steps {
		s.From, s.To = e.name(s.From), e.name(s.To)
		fmt.Fprintf(&b, "Then %s.\n", s)
	}
	b.WriteString(e.Describe(e.name))
	for i, c := range e.Candidates[:min(len(e.Candidates), maxCandidates)] {
		rank := "next"
		if c.Machine = e.name(c.Machine); i == 0 {
			rank = "best"
		}
		fmt.Fprintf(&b, "The %s machine is %s.\n", rank, c)
	}
	for _, c := range e.Candidates {
		if c.Unfit {
			fmt.Fprintf(&b, "%s has a condition, so it is the last choice. See: strake status\n", e.name(c.Machine))
		}
	}
	if e.Pinned != "" {
		fmt.Fprintf(&b, "It is pinned: %s.\n", e.Pinned)
	}
	for _, t := range e.Ties {
		fmt.Fprintf(&b, "%s; %s.\n", t, e.adviceOn(t))
	}
	for _, line := range e.advice() {
		b.WriteString(line + "\n")
	}
	return b.String()
}

// name returns the name of a machine. MachineID= may have a short ID, and a unit whose data is
// on two machines has a phrase in its place.
func (e Explanation) name(id string) string {
	if strings.Contains(id, " ") {
		return id
	}
	if whole, err := e.Names.Find(id + "..."); len(id) == 8 && err == nil {
		id = whole
	}
	if e.Names[id].Down {
		return e.Names.Of(id) + " (which is down)"
	}
	return e.Names.Of(id)
}

// remedies says how to lift the refusal of a machine. OPTIONS stands for the result of optionsPlace.
var remedies = map[schedule.Code]string{
	schedule.CodeMachineID:     "Check MachineID= in OPTIONS, and that this machine is up and open.",
	schedule.CodeDedicated:     "To use a dedicated machine, ask for its value with MachineMetadata= in OPTIONS.",
	schedule.CodeMetadata:      "Give a machine this metadata, or change MachineMetadata= in OPTIONS.",
	schedule.CodeRequire:       "Make a machine meet the condition. It comes from Require= in OPTIONS, or from a Quadlet file: install that version of Podman or a later one, see docs/host.md.",
	schedule.CodePeer:          "Check the unit that it needs with: fleetctl explain UNIT",
	schedule.CodeConflict:      "Add a machine, unload a conflicting unit, or change Conflicts= in OPTIONS.",
	schedule.CodeReplaced:      "Add a machine, or unload the unit that replaces it.",
	schedule.CodeMaxPerMachine: "Add a machine, or raise MaxPerMachine= in OPTIONS.",
	schedule.CodePort:          "Add a machine, use another port, or unload a unit that has the port.",
	schedule.CodeResource:      "Add a machine, unload other units, or ask for less in OPTIONS.",
	schedule.CodeReserved:      "Make room for the unit that waits, or give this one the same Priority=.",
	schedule.CodeSpread:        "Add a machine where the fewest instances run, or relax Spread= in OPTIONS.",
}

// optionsPlace says where a user sets the options of the unit.
func (e Explanation) optionsPlace() string {
	if e.IsCompose {
		return "x-fleet of the Compose file"
	}
	return "[X-Fleet]"
}

// adviceOn says how to lift a tie. It names no generated file, because the next apply would undo an edit.
func (e Explanation) adviceOn(t record.Tie) string {
	switch {
	case !e.IsCompose:
		return t.Advice()
	case t.Key == "Network" && strings.HasSuffix(t.Value, ".network"):
		return `to let them run apart, give the network "driver: overlay" in the Compose file`
	}
	return "to let them run apart, remove from the Compose file what they share"
}

// advice says what to do if the unit has no machine to go to.
func (e Explanation) advice() (lines []string) {
	switch {
	case e.Never != nil:
		return []string{"To start it, run: fleetctl start " + e.Unit}
	case e.Stays != nil:
		return []string{"A unit may not move if it has Movable=no, or if it has failed elsewhere during this drain."}
	case e.Admitting > 0:
		return nil
	case e.Considered == 0:
		return []string{"No machine is up. Start one."}
	}
	for _, r := range e.Rejected {
		closed := slices.DeleteFunc(slices.Clone(r.Sample), func(id string) bool { return id == e.Placed })
		switch {
		case r.Code == schedule.CodeMachineID && e.Pinned != "":
			if e.Placed == "" {
				lines = append(lines, "It waits for that machine. To move or give up data, see: fleetctl volume --help")
			}
		case remedies[r.Code] != "":
			lines = append(lines, strings.ReplaceAll(remedies[r.Code], "OPTIONS", e.optionsPlace()))
		case (r.Code == schedule.CodeCordoned || r.Code == schedule.CodeDraining) && len(closed) > 0 && r.Alone > 0:
			machine := "MACHINE"
			if len(closed) == 1 {
				machine = e.name(closed[0])
			}
			lines = append(lines, "To open a machine, run: fleetctl uncordon "+machine)
		}
	}
	return lines
}

// Explain is like [Client.Explain] without assumptions and Candidates. It uses an overview from a registry or a node in
// place of a server, and does no I/O. It refuses the result of [Client.Overview], which lacks what the scheduler needs.
func Explain(o record.Overview, name string) (e Explanation, err error) {
	u, exists := o.Unit(name)
	if !exists {
		return e, recordstore.ErrUnitNotFound
	}
	l, isKnown := o.Stored.Layout.(*layout.Layout)
	if !isKnown {
		return e, errors.New("the overview is not from a registry or a node: use Client.Explain")
	}
	if e.Explanation, err = schedule.Explain(l.Cluster(), name); err != nil {
		return e, err
	}
	e.addLayout(l, u)
	return e, nil
}

// addLayout sets Pinned, IsCompose, Ties and Names.
func (e *Explanation) addLayout(l *layout.Layout, u record.Unit) {
	e.Names = maps.Clone(l.Names)
	maps.DeleteFunc(e.Names, func(_ string, m record.NamedMachine) bool { return m.Name == "" })
	home := l.Home(u.Name)
	e.Pinned = home.Reason
	e.IsCompose = u.Profile.Compose.IsSet()
	isPooled := slices.ContainsFunc(l.Groups, func(g record.VolumeGroup) bool { return slices.Contains(g.Units, u.Name) })
	switch {
	case home.Machine == "" || u.Options.PinFirst && u.Options.LocalVolume == "":
	case isPooled || u.Options.Copies > 0:
		e.Pinned += "; to move the unit with its data, see: fleetctl volume move --help"
	default:
		e.Pinned += "; with Pin=no in " + e.optionsPlace() + " the unit can move without its data"
	}
	e.Ties = slices.DeleteFunc(slices.Clone(l.Ties), func(t record.Tie) bool { return t.Unit != u.Name && t.Other != u.Name })
}
