package layout

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// DesiredGroups returns the rules that the units of one machine ask for, with the ID of the record that should have them.
// Units belong together if they are tied, or write volumes of one record. Without Copies, their volumes must leave
// the pool.
//
// If none of these units has Copies=, a tie counts only inside an application, or between users of one volume. So a
// restore for one application leaves alone the others behind the same proxy.
func DesiredGroups(all record.VolumeGroups, machine record.Machine, units []record.Unit) (desired []record.VolumeGroup) {
	units = slices.SortedFunc(slices.Values(units), func(a, b record.Unit) int { return cmp.Compare(a.Name, b.Name) })
	gr := grouper{groups: all, layout: New(units, []record.Machine{machine}, nil), records: map[string][]string{}}
	var names []string
	for _, u := range gr.layout.Sorted {
		names = append(names, u.Name)
		for _, v := range u.Profile.Volumes {
			if id := all.Of(v.Name, machine.ID).ID; id != "" && !v.ReadOnly && !u.IsFree() {
				gr.records[u.Name] = append(gr.records[u.Name], id)
			}
		}
	}
	for _, tied := range gr.partition(names, func(_, _ *Member) bool { return true }) {
		if want := gr.rulesOf(tied); want.Copies > 0 && !want.Auto {
			desired = append(desired, want)
			continue
		}
		for _, part := range gr.partition(tied, haveCommonData) {
			if want := gr.rulesOf(part); want.Copies > 0 || want.ID != "" {
				desired = append(desired, want)
			}
		}
	}
	return desired
}

// grouper has the input of Wishes.
type grouper struct {
	groups  record.VolumeGroups
	layout  *Layout
	records map[string][]string // by unit: the IDs of the groups whose volumes it writes
}

// partition splits some units into those that belong together. A function decides which ties count.
func (gr grouper) partition(names []string, counts func(a, b *Member) bool) (parts [][]string) {
	seen := map[string]bool{}
	for _, first := range names {
		var part []string
		for queue := []string{first}; len(queue) > 0; queue = queue[1:] {
			u := gr.layout.Members[queue[0]]
			if seen[u.Name] {
				continue
			}
			seen[u.Name] = true
			part = append(part, u.Name)
			for _, other := range gr.layout.Group(u.Name) {
				if counts(u, gr.layout.Members[other]) {
					queue = append(queue, other)
				}
			}
			for other, theirs := range gr.records {
				if slices.ContainsFunc(theirs, func(id string) bool { return slices.Contains(gr.records[u.Name], id) }) {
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

func haveCommonData(a, b *Member) bool {
	return a.Application == b.Application || slices.ContainsFunc(a.Profile.Volumes, func(v unit.Volume) bool {
		return !v.ReadOnly && slices.ContainsFunc(b.Profile.Volumes, func(o unit.Volume) bool { return !o.ReadOnly && o.Overlaps(v.Name) })
	})
}

// rulesOf returns the rules that some units ask for. The units must belong together.
func (gr grouper) rulesOf(names []string) (want record.VolumeGroup) {
	want.Units = names
	var ids []string
	var hasAuto, hasRefusal bool
	for _, name := range names {
		o := gr.layout.Members[name].Options
		ids = append(ids, gr.records[name]...)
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
	g := gr.groups.WithID(want.ID)
	asker := gr.layout.Members[g.Asker]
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
