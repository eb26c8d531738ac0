//go:build linux

package fleet

import (
	"github.com/strakeproject/strake/schedule/internal/nodeparts"
	"github.com/strakeproject/strake/unit"
)

// Confine must be called before Run and RunAlone have loaded a unit.
func (f plumbing) Confine(c nodeparts.Confinement) {
	if f.services != nil {
		f.services.SetSlice(c.Slice)
	}
	f.confined.Store(&c)
}

func (f *Fleet) confinement() nodeparts.Confinement {
	if c := f.confined.Load(); c != nil {
		return *c
	}
	return nodeparts.Confinement{}
}

func (f *Fleet) barrier(u unit.Unit) string {
	if barrier := f.confinement().Barrier; barrier != nil {
		return barrier(u)
	}
	return ""
}
