package layout

import (
	"cmp"
	"fmt"
	"maps"
	pathpkg "path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// sharer is a unit with its link to a network, a volume or another unit. That other unit has no link.
type sharer struct {
	*Member
	link     unit.Link
	readOnly bool
}

func (s sharer) isOld() bool { return s.link.Name == "" || s.Stored.Provenance.IsOld(s.link.Name) }

// isProposed reports whether the link is only in the next file of the unit. It then moves no running unit,
// except to a new volume as soon as the engine has accepted the file.
func (s sharer) isProposed() bool {
	return s.Rollout != nil && (s.Rollout.State == record.RolloutPending || s.link.Key != "Volume") &&
		s.link.Name != "" && !slices.Contains(stored.LinkNames(s.Profile.Links), s.link.Name)
}

func volumeLink(v unit.Volume) unit.Link {
	return unit.Link{Key: "Volume", Source: v.Source, Name: v.Name}
}

// tieAll does step 2 of NewLayout.
func (l *Layout) tieAll() {
	var active []*Member
	named := map[string]*Member{}
	for _, m := range l.Sorted {
		for _, name := range m.links.Names {
			if m.isActive() {
				named[name] = m
			}
		}
		if m.Group != nil && m.blocked == "" {
			active = append(active, m)
		}
	}
	for _, m := range active {
		for _, name := range m.Options.MachineOf {
			if peer := l.Members[name]; peer != nil && peer.Group != nil && twoHomes(m.Group, peer.Group) == "" {
				merge(m.Group, peer.Group)
			}
		}
	}
	for _, m := range l.Sorted {
		for _, link := range m.links.Needs {
			other := named[link.Name]
			if other != nil && link.IsTrigger() && m.DesiredState == record.Launched && other.Profile.Service == link.Name {
				other.trigger = m.Name
			}
			if other != nil && other.Group != nil && m.Group != nil && m.blocked+other.blocked == "" {
				l.Ties = append(l.Ties, l.tie(sharer{Member: m, link: link}, sharer{Member: other})...)
			}
		}
	}
	volumes, others := map[string][]sharer{}, map[string][]sharer{}
	for _, m := range active {
		for _, v := range m.links.Volumes {
			if link := volumeLink(v); !m.IsFree() && !m.Unties(link) {
				volumes[v.Name] = append(volumes[v.Name], sharer{m, link, v.ReadOnly})
			}
		}
		for _, link := range m.links.Shares {
			if !m.Unties(link) {
				others[link.Key+link.Name] = append(others[link.Key+link.Name], sharer{Member: m, link: link})
			}
		}
	}
	l.tieSharers(volumes)
	l.tieSharers(others)
	l.tieDependents(active)
	seen := map[record.Tie]bool{} // the old and the new file of a rollout repeat links
	l.Ties = slices.DeleteFunc(l.Ties, func(t record.Tie) (repeated bool) {
		repeated, seen[t] = seen[t], true
		return repeated
	})
}

// tieDependents compares each Compose service with the services that it waits for. tieSharers may have compared
// neither with the other.
func (l *Layout) tieDependents(active []*Member) {
	for _, m := range active {
		for _, d := range m.Profile.Compose.DependsOn {
			other := l.Members[d.Unit]
			if other == nil || other.Group == nil || other.Group == m.Group || other.blocked != "" {
				continue
			}
			for _, link := range m.links.Shares {
				if link.Key == "Network" && slices.Contains(other.links.Shares, link) {
					l.Ties = append(l.Ties, l.tie(sharer{Member: m, link: link}, sharer{Member: other, link: link})...)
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
		var ties []record.Tie
		joined := false
		for _, head := range slices.Concat(onMachine[cmp.Or(s.Home, s.Machine)], heads[:min(len(heads), maxAttempts)]) {
			if s.link.Key == "Network" && sameTemplate(s.Member, head.Member) {
				continue
			}
			result := l.tie(s, head)
			if joined = s.Group == head.Group; joined || ties == nil {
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
		if heads = append(heads, s); s.Home+s.Machine != "" {
			onMachine[cmp.Or(s.Home, s.Machine)] = []sharer{s}
		}
		if template := unit.Name(s.Name).Template(); template != "" && s.link.Key == "Network" {
			siblings[template] = append(siblings[template], s)
		}
	}
}

// tie joins the groups of two units if it can. It returns the tie, unless there is none.
func (l *Layout) tie(s, other sharer) []record.Tie {
	if s.Member == other.Member || Untied(s.Member, other.Member, s.link) || (s.isProposed() || other.isProposed()) && runApart(s.Group, other.Group) {
		return nil
	}
	t := record.Tie{Unit: s.Name, Other: other.Name, Key: s.link.Key, Value: s.link.Source, State: record.TieHolds}
	if s.Group != other.Group {
		t.State, t.Reason = l.obstacle(s, other)
	}
	if t.State == record.TieOverruled && s.cannotWorkWithout(other) {
		t.State = record.TieBroken
	}
	if t.State == record.TieHolds {
		merge(s.Group, other.Group).tied = true
	}
	return []record.Tie{t}
}

func (l *Layout) obstacle(s, other sharer) (record.TieState, string) {
	a, b := s.Group, other.Group
	for _, m := range a.Members {
		for _, n := range b.Members {
			if rule := l.Excludes(m, n, s.link); rule != "" {
				return record.TieOverruled, fmt.Sprintf("%s keeps %s and %s apart", rule, m.Name, n.Name)
			}
		}
	}
	// Units that require each other cannot have worked apart.
	if s.isOld() && other.isOld() && !s.link.IsRequired() && (runApart(a, b) || twoHomes(a, b) != "") {
		return record.TieLegacy, "an older version has placed them apart"
	}
	if reason := twoHomes(a, b); reason != "" {
		return record.TieBroken, reason
	}
	if homed := cmp.Or(a.Homed, b.Homed); homed != nil {
		_, up := l.Machines[homed.Home]
		for _, m := range slices.Concat(a.Members, b.Members) {
			// The labels of a machine that is down are unknown, so a unit that runs elsewhere stays there.
			hasRule := m.Options.MachineID != "" || len(m.Options.MachineMetadata) > 0 || len(m.Options.Require) > 1
			if m.Group.Homed == nil && len(l.allowed(m)) > 0 && (up && !l.allowed(m)[homed.Home] || !up && hasRule && l.allowed(m)[m.Machine]) {
				return record.TieOverruled, fmt.Sprintf("%s, and the rules of %s exclude that machine", homed.whyHome(), m.Name)
			}
		}
	}
	return record.TieHolds, ""
}

// Excludes returns the rule that forbids two units to share a machine, or "".
func (l *Layout) Excludes(m, n *Member, link unit.Link) string {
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
	return slices.ContainsFunc(a.Members, func(m *Member) bool {
		return m.Machine != "" && slices.ContainsFunc(b.Members, func(n *Member) bool { return n.Machine != "" && n.Machine != m.Machine })
	})
}

func twoHomes(a, b *group) string {
	if a.Homed == nil || b.Homed == nil || a.Homed.Home == b.Homed.Home {
		return ""
	}
	return fmt.Sprintf("%s is bound to %s and %s to %s, see fleetctl volume list", a.Homed.Name, a.Homed.host, b.Homed.Name, b.Homed.host)
}

func merge(a, b *group) *group {
	if len(a.Members) < len(b.Members) {
		a, b = b, a
	}
	if a != b {
		a.Members, a.Homed, a.tied = append(a.Members, b.Members...), cmp.Or(a.Homed, b.Homed), a.tied || b.tied
		for _, m := range b.Members {
			m.Group = a
		}
	}
	return a
}

func (m *Member) Unties(link unit.Link) bool {
	return matchesAny(m.links.Untie, link.Source, link.Name)
}

func Untied(m, other *Member, link unit.Link) bool {
	return m.Unties(link) || other.Unties(link) || matchesAny(m.links.Untie, other.links.Names...) || matchesAny(other.links.Untie, m.links.Names...)
}

func sameTemplate(m, n *Member) bool {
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
