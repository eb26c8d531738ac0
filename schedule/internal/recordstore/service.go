package recordstore

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// Endpoints returns the copies that clients should use now. The cache needs Scope.States.
//
// A unit that is not served counts while it is active and works, until the cluster decides to stop or to
// move it. For the instances of a served unit, see [stored.Serving].
func (c *Cache) Endpoints() (all []layout.Endpoint) {
	c.mu.Lock()
	defer c.mu.Unlock()
	served := map[string][]layout.Endpoint{}
	for _, u := range c.allUnits(func(string, error) {}) {
		for _, e := range layout.CopiesOf(u, c.states(u.Name), c.machines) {
			isWanted := u.DesiredState == record.Launched && (u.Global() || u.Machine == e.Machine.ID)
			if e.State.Run.Serving != "" {
				all, served[record.SiteOwner(u.Name)] = append(all, e), append(served[record.SiteOwner(u.Name)], e)
			} else if isWanted && record.Judge(u, e.State, "").OK {
				all = append(all, e)
			}
		}
	}
	least := map[string]int{}
	for owner, copies := range served {
		least[owner] = layout.LeastReluctance(copies)
	}
	return slices.DeleteFunc(all, func(e layout.Endpoint) bool {
		return e.State.Run.Serving != "" && e.Reluctance() > least[record.SiteOwner(e.Unit.Name)]
	})
}

// Services returns the frontends of the units, sorted. The cache needs Scope.States.
func (c *Cache) Services() []record.Service {
	c.mu.Lock()
	defer c.mu.Unlock()
	return layout.Services(c.allUnits(func(string, error) {}), c.machines, c.states)
}
