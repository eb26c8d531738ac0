//go:build linux

package fleet

import "github.com/strakeproject/strake/unit"

// Confinement sets the units of a machine apart, so that a firewall can tell their connections. The zero value
// changes nothing.
type Confinement struct {
	// Slice is that of [systemd.Runner.SetSlice], and also gets the commands of HealthCheck=. It needs the default Runner.
	Slice string
	// BuildBridge is the Bridge of the options of a build.
	BuildBridge string
	// Barrier is that of [agent.Config].
	Barrier func(unit.Unit) string
}

// Confine must be called before Run and RunAlone have loaded a unit.
func (f *Fleet) Confine(c Confinement) {
	if f.services != nil {
		f.services.SetSlice(c.Slice)
	}
	f.confined.Store(&c)
}

func (f *Fleet) confinement() Confinement {
	if c := f.confined.Load(); c != nil {
		return *c
	}
	return Confinement{}
}

func (f *Fleet) barrier(u unit.Unit) string {
	if barrier := f.confinement().Barrier; barrier != nil {
		return barrier(u)
	}
	return ""
}
