package registry

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/unit"
)

// Wishes returns the rules that the units of one machine ask for, with the ID of the record that should have them.
// Units belong together if they are tied, or write volumes of one record. Without Copies, their volumes must leave
// the pool.
//
// If none of these units has Copies=, a tie counts only inside an application, or between users of one volume. So a
// restore for one application leaves alone the others behind the same proxy.
func (all VolumeGroups) Wishes(machine Machine, units []Unit) (wishes []VolumeGroup) {
	units = slices.SortedFunc(slices.Values(units), func(a, b Unit) int { return cmp.Compare(a.Name, b.Name) })
	w := wisher{groups: all, layout: NewLayout(units, []Machine{machine}, nil), records: map[string][]string{}}
	var names []string
	for _, u := range w.layout.sorted {
		names = append(names, u.Name)
		for _, v := range u.Profile.Volumes {
			if id := all.Of(v.Name, machine.ID).ID; id != "" && !v.ReadOnly && !u.isFree() {
				w.records[u.Name] = append(w.records[u.Name], id)
			}
		}
	}
	for _, tied := range w.partition(names, func(_, _ *member) bool { return true }) {
		if want := w.wishOf(tied); want.Copies > 0 && !want.Auto {
			wishes = append(wishes, want)
			continue
		}
		for _, part := range w.partition(tied, haveCommonData) {
			if want := w.wishOf(part); want.Copies > 0 || want.ID != "" {
				wishes = append(wishes, want)
			}
		}
	}
	return wishes
}

// wisher has the input of Wishes.
type wisher struct {
	groups  VolumeGroups
	layout  *Layout
	records map[string][]string // by unit: the IDs of the groups whose volumes it writes
}

// partition splits some units into those that belong together. A function decides which ties count.
func (w wisher) partition(names []string, counts func(a, b *member) bool) (parts [][]string) {
	seen := map[string]bool{}
	for _, first := range names {
		var part []string
		for queue := []string{first}; len(queue) > 0; queue = queue[1:] {
			u := w.layout.members[queue[0]]
			if seen[u.Name] {
				continue
			}
			seen[u.Name] = true
			part = append(part, u.Name)
			for _, other := range w.layout.Group(u.Name) {
				if counts(u, w.layout.members[other]) {
					queue = append(queue, other)
				}
			}
			for other, theirs := range w.records {
				if slices.ContainsFunc(theirs, func(id string) bool { return slices.Contains(w.records[u.Name], id) }) {
					queue = append(queue, other)
				}
			}
		}
		if part != nil {
			parts = append(parts, slices.Sorted(slices.Values(part)))
		}
	}
	return parts
}

func haveCommonData(a, b *member) bool {
	return a.application() == b.application() || slices.ContainsFunc(a.Profile.Volumes, func(v unit.Volume) bool {
		return !v.ReadOnly && slices.ContainsFunc(b.Profile.Volumes, func(o unit.Volume) bool { return !o.ReadOnly && o.Overlaps(v.Name) })
	})
}

// wishOf returns the wish of units that belong together.
func (w wisher) wishOf(names []string) (want VolumeGroup) {
	want.Units = names
	var ids []string
	var hasAuto, hasRefusal bool
	for _, name := range names {
		o := w.layout.members[name].Options
		ids = append(ids, w.records[name]...)
		hasAuto = hasAuto || o.AutoPool
		hasRefusal = hasRefusal || o.NoCopies
		if o.Copies > 0 {
			want.Copies = max(want.Copies, o.Copies)
			want.Failover = max(want.Failover, o.Failover)
			want.Asker = max(want.Asker, name)
		}
	}
	if ids != nil {
		want.ID = slices.Min(ids)
	}
	g := w.groups.WithID(want.ID)
	asker := w.layout.members[g.Asker]
	keepsRules := g.Copies > 0 && !g.Auto && !hasRefusal && (asker == nil || asker.Options.Copies > 0)
	switch {
	case want.Copies > 0:
	case keepsRules:
		want.Copies = g.Copies
		want.Failover = g.Failover
		want.Asker = g.Asker
	case hasAuto || g.Auto: // the volumes stay through a rollback to a file without the option
		want.Copies = 1
		want.Auto = true
	}
	return want
}
