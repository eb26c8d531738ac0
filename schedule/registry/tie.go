package registry

import (
	"cmp"
	"fmt"
	"maps"
	pathpkg "path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/stored"
	"github.com/strakeproject/strake/unit"
)

// Tie says that two units need one machine.
type Tie struct {
	Unit  string `json:"unit"`
	Other string `json:"other"`
	// Key and Value are the setting of Unit that makes the tie, such as Network=app.network.
	Key   string   `json:"key"`
	Value string   `json:"value"`
	State TieState `json:"state"`
	// Reason says why the tie does not hold.
	Reason string `json:"reason,omitempty"`
}

// TieState says whether the units of a Tie share a machine.
type TieState string

// The states of a tie.
const (
	TieHolds     TieState = "holds"
	TieOverruled TieState = "overruled" // a rule of the files keeps the units apart
	TieLegacy    TieState = "legacy"    // a version without ties has placed them apart, and they stay there
	TieBroken    TieState = "broken"    // their data or a lack of room keeps them apart, or a rule parts a Compose service from its depends_on
)

// String describes the tie.
func (t Tie) String() string {
	text := fmt.Sprintf("%s and %s need one machine because of %s=%s", t.Unit, t.Other, t.Key, t.Value)
	if t.State != TieHolds {
		text += ", but " + t.Reason
	}
	return text
}

// Advice says how to loosen the tie.
func (t Tie) Advice() string {
	switch {
	case t.Key == "Unit":
		return "systemd starts only a unit of the same machine"
	case unit.Link{Key: t.Key}.IsRequired():
		return fmt.Sprintf("to let them run apart, replace %s= by Wants= in %s", t.Key, t.Unit)
	case t.Key == "Network" && pathpkg.Ext(t.Value) == ".network":
		return fmt.Sprintf("to let them run apart, set Driver=overlay in %s; if they need not reach each other, add Untie=%[1]s to [X-Fleet] of %s", t.Value, t.Unit)
	case strings.Contains(t.Value, " "):
		t.Value = t.Other
	}
	return fmt.Sprintf("to let them run apart, add Untie=%s to [X-Fleet] of %s", t.Value, t.Unit)
}

// sharer is a unit with its link to a network, a volume or another unit. That other unit has no link.
type sharer struct {
	*member
	link     unit.Link
	readOnly bool
}

func (s sharer) isOld() bool { return s.link.Name == "" || s.Stored.Provenance.IsOld(s.link.Name) }

// isProposed reports whether the link is only in the next file of the unit. It then moves no running unit,
// except to a new volume as soon as the engine has accepted the file.
func (s sharer) isProposed() bool {
	return s.Rollout != nil && (s.Rollout.State == RolloutPending || s.link.Key != "Volume") &&
		s.link.Name != "" && !slices.Contains(stored.LinkNames(s.Profile.Links), s.link.Name)
}

func volumeLink(v unit.Volume) unit.Link {
	return unit.Link{Key: "Volume", Source: v.Source, Name: v.Name}
}

// tieAll does step 2 of NewLayout.
func (l *Layout) tieAll() {
	var active []*member
	named := map[string]*member{}
	for _, m := range l.sorted {
		for _, name := range m.links.Names {
			if m.isActive() {
				named[name] = m
			}
		}
		if m.group != nil && m.blocked == "" {
			active = append(active, m)
		}
	}
	for _, m := range active {
		for _, name := range m.Options.MachineOf {
			if peer := l.members[name]; peer != nil && peer.group != nil && twoHomes(m.group, peer.group) == "" {
				merge(m.group, peer.group)
			}
		}
	}
	for _, m := range l.sorted {
		for _, link := range m.links.Needs {
			other := named[link.Name]
			if other != nil && link.IsTrigger() && m.DesiredState == Launched && other.Profile.Service == link.Name {
				other.trigger = m.Name
			}
			if other != nil && other.group != nil && m.group != nil && m.blocked+other.blocked == "" {
				l.Ties = append(l.Ties, l.tie(sharer{member: m, link: link}, sharer{member: other})...)
			}
		}
	}
	volumes, others := map[string][]sharer{}, map[string][]sharer{}
	for _, m := range active {
		for _, v := range m.links.Volumes {
			if link := volumeLink(v); !m.isFree() && !m.unties(link) {
				volumes[v.Name] = append(volumes[v.Name], sharer{m, link, v.ReadOnly})
			}
		}
		for _, link := range m.links.Shares {
			if !m.unties(link) {
				others[link.Key+link.Name] = append(others[link.Key+link.Name], sharer{member: m, link: link})
			}
		}
	}
	l.tieSharers(volumes)
	l.tieSharers(others)
	l.tieDependents(active)
	seen := map[Tie]bool{} // the old and the new file of a rollout repeat links
	l.Ties = slices.DeleteFunc(l.Ties, func(t Tie) (repeated bool) {
		repeated, seen[t] = seen[t], true
		return repeated
	})
}

// tieDependents compares each Compose service with the services that it waits for. tieSharers may have compared
// neither with the other.
func (l *Layout) tieDependents(active []*member) {
	for _, m := range active {
		for _, d := range m.Profile.Compose.DependsOn {
			other := l.members[d.Unit]
			if other == nil || other.group == nil || other.group == m.group || other.blocked != "" {
				continue
			}
			for _, link := range m.links.Shares {
				if link.Key == "Network" && slices.Contains(other.links.Shares, link) {
					l.Ties = append(l.Ties, l.tie(sharer{member: m, link: link}, sharer{member: other, link: link})...)
				}
			}
		}
	}
}

// cannotWorkWithout reports whether a Compose service needs its link to another unit, whatever the rules say.
func (s sharer) cannotWorkWithout(other sharer) bool {
	isReached := s.link.Key == "Network" && s.Profile.Compose.Awaits(other.Name)
	return isReached || s.Profile.Compose.IsSet() && s.link.IsRequired()
}

// tieSharers ties the units that use the same thing, or a folder and a part of it.
func (l *Layout) tieSharers(byName map[string][]sharer) {
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		users := slices.Clone(byName[name])
		for dir := range parents(name) {
			users = append(users, byName[dir]...)
		}
		rank := func(s sharer) int {
			switch {
			case s.readOnly:
				return 2
			case unit.Name(s.Name).Instance() != "":
				return 1
			}
			return 0
		}
		slices.SortStableFunc(users, func(a, b sharer) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Created, b.Created)) })
		l.tieUsers(users)
	}
}

// maxAttempts limits the groups that a unit tries to join through one link.
const maxAttempts = 8

// tieUsers adds each user to the first group that can take it. The groups stay apart from each other,
// unless only the rule for instances has kept them apart.
func (l *Layout) tieUsers(users []sharer) {
	var heads []sharer // one unit of each group so far
	onMachine := map[string][]sharer{}
	siblings := map[string][]sharer{} // heads on a network by template
	for _, s := range users {
		var ties []Tie
		joined := false
		for _, head := range slices.Concat(onMachine[cmp.Or(s.home, s.Machine)], heads[:min(len(heads), maxAttempts)]) {
			if s.link.Key == "Network" && sameTemplate(s.member, head.member) {
				continue
			}
			result := l.tie(s, head)
			if joined = s.group == head.group; joined || ties == nil {
				ties = result
			}
			if template := unit.Name(head.Name).Template(); joined {
				for _, sibling := range siblings[template] {
					ties = append(ties, l.tie(sibling, s)...)
				}
				delete(siblings, template)
				break
			}
		}
		if l.Ties = append(l.Ties, ties...); joined || s.readOnly {
			continue
		}
		if heads = append(heads, s); s.home+s.Machine != "" {
			onMachine[cmp.Or(s.home, s.Machine)] = []sharer{s}
		}
		if template := unit.Name(s.Name).Template(); template != "" && s.link.Key == "Network" {
			siblings[template] = append(siblings[template], s)
		}
	}
}

// tie joins the groups of two units if it can. It returns the tie, unless there is none.
func (l *Layout) tie(s, other sharer) []Tie {
	if s.member == other.member || untied(s.member, other.member, s.link) || (s.isProposed() || other.isProposed()) && runApart(s.group, other.group) {
		return nil
	}
	t := Tie{Unit: s.Name, Other: other.Name, Key: s.link.Key, Value: s.link.Source, State: TieHolds}
	if s.group != other.group {
		t.State, t.Reason = l.obstacle(s, other)
	}
	if t.State == TieOverruled && s.cannotWorkWithout(other) {
		t.State = TieBroken
	}
	if t.State == TieHolds {
		merge(s.group, other.group).tied = true
	}
	return []Tie{t}
}

func (l *Layout) obstacle(s, other sharer) (TieState, string) {
	a, b := s.group, other.group
	for _, m := range a.members {
		for _, n := range b.members {
			if rule := l.excludes(m, n, s.link); rule != "" {
				return TieOverruled, fmt.Sprintf("%s keeps %s and %s apart", rule, m.Name, n.Name)
			}
		}
	}
	// Units that require each other cannot have worked apart.
	if s.isOld() && other.isOld() && !s.link.IsRequired() && (runApart(a, b) || twoHomes(a, b) != "") {
		return TieLegacy, "an older version has placed them apart"
	}
	if reason := twoHomes(a, b); reason != "" {
		return TieBroken, reason
	}
	if homed := cmp.Or(a.homed, b.homed); homed != nil {
		_, up := l.machines[homed.home]
		for _, m := range slices.Concat(a.members, b.members) {
			// The labels of a machine that is down are unknown, so a unit that runs elsewhere stays there.
			hasRule := m.Options.MachineID != "" || len(m.Options.MachineMetadata) > 0 || len(m.Options.Require) > 1
			if m.group.homed == nil && len(l.allowed(m)) > 0 && (up && !l.allowed(m)[homed.home] || !up && hasRule && l.allowed(m)[m.Machine]) {
				return TieOverruled, fmt.Sprintf("%s, and the rules of %s exclude that machine", homed.whyHome(), m.Name)
			}
		}
	}
	return TieHolds, ""
}

// excludes returns the rule that forbids two units to share a machine, or "".
func (l *Layout) excludes(m, n *member, link unit.Link) string {
	a, b := &m.Options, &n.Options
	isSpread := schedule.GroupOf(m.Name, a.SpreadGroup) == schedule.GroupOf(n.Name, b.SpreadGroup)
	isTogether := m.Machine != "" && m.Machine == n.Machine
	switch {
	case matchesAny(a.Conflicts, n.Name) || matchesAny(b.Conflicts, m.Name):
		return "Conflicts="
	case matchesAny(a.Replaces, n.Name) || matchesAny(b.Replaces, m.Name):
		return "Replaces="
	case isSpread && a.MaxPerMachine+b.MaxPerMachine > 0:
		return "MaxPerMachine="
	case isSpread && len(a.Spread)+len(b.Spread) > 0:
		return "Spread="
	case !strings.HasPrefix(a.MachineID, b.MachineID) && !strings.HasPrefix(b.MachineID, a.MachineID):
		return "MachineID="
	}
	// A renamed unit has the port and the volume of its predecessor, and must wait for its machine.
	if i := slices.IndexFunc(a.Ports, func(p unit.Port) bool { return slices.Contains(b.Ports, p) }); i >= 0 && (link.Key != "Volume" || sameTemplate(m, n)) {
		return "port " + a.Ports[i].String()
	}
	if isTogether && l.allowed(m)[m.Machine] && l.allowed(n)[m.Machine] || len(l.allowed(m)) == 0 || len(l.allowed(n)) == 0 {
		return ""
	}
	for id := range l.allowed(m) {
		if l.allowed(n)[id] {
			return ""
		}
	}
	return "the choice of machines in [X-Fleet]"
}

// runApart reports whether joining two groups would move a unit of one because of the other.
func runApart(a, b *group) bool {
	return slices.ContainsFunc(a.members, func(m *member) bool {
		return m.Machine != "" && slices.ContainsFunc(b.members, func(n *member) bool { return n.Machine != "" && n.Machine != m.Machine })
	})
}

func twoHomes(a, b *group) string {
	if a.homed == nil || b.homed == nil || a.homed.home == b.homed.home {
		return ""
	}
	return fmt.Sprintf("%s is bound to %s and %s to %s, see fleetctl volume list", a.homed.Name, a.homed.host, b.homed.Name, b.homed.host)
}

func merge(a, b *group) *group {
	if len(a.members) < len(b.members) {
		a, b = b, a
	}
	if a != b {
		a.members, a.homed, a.tied = append(a.members, b.members...), cmp.Or(a.homed, b.homed), a.tied || b.tied
		for _, m := range b.members {
			m.group = a
		}
	}
	return a
}

func (m *member) unties(link unit.Link) bool {
	return matchesAny(m.links.Untie, link.Source, link.Name)
}

func untied(m, other *member, link unit.Link) bool {
	return m.unties(link) || other.unties(link) || matchesAny(m.links.Untie, other.links.Names...) || matchesAny(other.links.Untie, m.links.Names...)
}

func sameTemplate(m, n *member) bool {
	template := unit.Name(m.Name).Template()
	return template != "" && template == unit.Name(n.Name).Template()
}

func matchesAny(patterns []string, names ...string) bool {
	for _, pattern := range patterns {
		for _, name := range names {
			if ok, _ := pathpkg.Match(pattern, name); ok { // a malformed pattern matches nothing
				return true
			}
		}
	}
	return false
}
