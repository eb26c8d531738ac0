package stored

import (
	"slices"

	"github.com/strakeproject/strake/unit"
)

// Provenance tells which links of a unit are from a version without ties and volume records. Such a link
// moves no running unit, and its data is where the unit runs.
type Provenance struct {
	// Tied is false if all links are old. Otherwise Old has the names of the old ones.
	Tied bool     `json:",omitempty"`
	Old  []string `json:",omitempty"`
	// State is true if unit.Profile.State counts among the links, see BindState.
	State bool `json:",omitempty"`
}

func (p Provenance) IsOld(name string) bool { return !p.Tied || slices.Contains(p.Old, name) }

// After returns the provenance after a change of the unit's file.
func (p Provenance) After(old, next unit.Links) Provenance {
	if !p.Tied && !SameLinks(old, next) {
		p = Provenance{Tied: true, Old: LinkNames(old), State: p.State}
	}
	return p
}

func LinkNames(l unit.Links) (names []string) {
	for _, link := range slices.Concat(l.Needs, l.Shares) {
		names = append(names, link.Name)
	}
	for _, v := range l.Volumes {
		names = append(names, v.Name)
	}
	return names
}

// SameLinks reports whether two files of a unit refer to the same units, networks and volumes.
func SameLinks(a, b unit.Links) bool {
	return slices.Equal(a.Needs, b.Needs) && slices.Equal(a.Shares, b.Shares) && slices.Equal(a.Volumes, b.Volumes)
}

// ProfileOf returns the profile that a unit of this provenance has with a file.
func (p Provenance) ProfileOf(name string, f *unit.File) unit.Profile {
	profile := unit.ProfileOf(name, f)
	if p.State {
		return profile.WithState()
	}
	return profile
}
