//go:build linux

package parts

import (
	"github.com/strakeproject/strake/unit"
)

// Confine must be called before Run and RunAlone have loaded a unit.
func (f *Set) Confine(c Confinement) {
	if f.services != nil {
		f.services.SetSlice(c.Slice)
	}
	f.confined.Store(&c)
}

func (f *Set) confinement() Confinement {
	if c := f.confined.Load(); c != nil {
		return *c
	}
	return Confinement{}
}

func (f *Set) barrier(u unit.Unit) string {
	if barrier := f.confinement().Barrier; barrier != nil {
		return barrier(u)
	}
	return ""
}
