package release

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// This file ties the recovery points of a group to the releases, see record.Update.

// CauseOf returns what stands behind the new file of a unit, for the point of a group. The map has the content of each
// release by number.
func (h History) CauseOf(g record.VolumeGroup, u record.Unit, contents map[int]Content) transition.Cause {
	present := h.Present()
	hasFile := func(number int) bool { return contents[number].Member(u.Name).Hash == u.Hash.String() }
	// The load of a file may come after the end of its release, as for the job of a timer that was running.
	isLate := !hasFile(present.Base) && !transition.HasPointBy(g, h.Application, present.Number)
	if hasFile(present.Number) && (present.IsUnderWay() || isLate) {
		return h.PresentCause(g, contents)
	}
	return transition.Cause{Application: h.Application, Release: present.Number, Files: filesOf(contents[present.Number])}
}

// PresentCause is CauseOf for the work of the present release.
func (h History) PresentCause(g record.VolumeGroup, contents map[int]Content) transition.Cause {
	present := h.Present()
	ran := present.Base
	for number := ran + 1; number < present.Number; number++ { // an overtaken release may have reached the data
		if transition.HasPointBy(g, h.Application, number) {
			ran = number
		}
	}
	for ran != 0 && len(contents[ran].Units) == 0 { // the application was destroyed
		ran = h.Numbered(ran).Base
	}
	return transition.Cause{
		Application: h.Application,
		Release:     ran,
		Files:       filesOf(contents[ran]),
		By:          present.Number,
		Origin:      h.Origin(present.Number),
		IsBack:      present.Cause.GoesBack(),
	}
}

func filesOf(c Content) map[string]string {
	files := map[string]string{}
	for _, m := range c.Units {
		files[m.Name] = m.Hash
	}
	return files
}

// PointAfter returns the recovery point or the kept data that has the data of a group from the end of a release. If the
// releases that followed have had the same files, and no other one has run on the data, their end counts.
func PointAfter(g record.VolumeGroup, e Entry, content Content) (point record.KeptData, ok bool) {
	hasOtherFile := func(v record.UnitVersion) bool {
		isActive := v.Gone.IsZero() && v.State != record.Inactive
		isFurtherInstance := content.Member(v.Unit).Name == "" && slices.ContainsFunc(content.Units, func(m Member) bool {
			return layout.AreSiblings(m.Name, v.Unit) && m.Hash == v.Hash
		})
		return v.Application == e.Application && isActive && !isFurtherInstance && content.Member(v.Unit).Hash != v.Hash
	}
	hasHadOtherProgram := func(k record.KeptData) bool {
		return k.Releases[e.Application] > e.Number || slices.ContainsFunc(k.AsUpdate().Before, hasOtherFile)
	}
	for _, k := range g.Kept {
		switch u := k.AsUpdate(); {
		case u == nil || u.Application != e.Application || u.Release < e.Number:
		case u.Release > e.Number && hasHadOtherProgram(k):
		case !ok || u.Release < point.AsUpdate().Release:
			point, ok = k, true
		}
	}
	return point, ok
}
