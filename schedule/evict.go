package schedule

import "slices"

// evictOrphans removes units from lost machines. It also removes placed units that should
// not run.
func (p *planner) evictOrphans() {
	for _, u := range p.orphans() {
		p.evict(u, u.orphanCode(), "")
	}
}

// orphanCode returns the reason why evictOrphans removes a unit.
func (u *unit) orphanCode() Code {
	switch {
	case !u.known:
		return CodeUnknown
	case !u.Active:
		return CodeInactive
	case u.Global:
		return CodeGlobal
	}
	return CodeMachineLost
}

// validateChanged validates the nodes that changed since the last plan.
func (p *planner) validateChanged() {
	for i := range p.changed.All {
		p.validate(p.nodes[i])
	}
}

// validate evicts the units that must not stay on a node. Then it determines which global
// units run on the node.
func (p *planner) validate(nd *node) {
	p.removeGlobals(nd)
	p.evictIf(nd, func(u *unit) (Code, string) {
		if u.accepts.nodes.Has(nd.index) {
			return "", ""
		}
		return firstMachineRule(&nd.Machine, u.Unit).code, ""
	})
	// Treat every active global unit as present. The loop below determines which of them
	// run here.
	p.evictWithoutPeer(nd, (*unit).active)
	p.evictClashing(nd)
	p.evictIf(nd, func(u *unit) (Code, string) {
		if i := slices.IndexFunc(u.replacedBy, func(v *unit) bool { return v.node == nd }); i >= 0 {
			return CodeReplaced, u.replacedBy[i].Name
		}
		return "", ""
	})
	p.evictWithoutPeer(nd, (*unit).active)
	p.evictExcess(nd)

	// Repeat until no unit is evicted: an eviction for one global unit can also make room for a
	// global unit that was refused earlier.
	for again := true; again; {
		p.removeGlobals(nd)
		again = false
		p.admitGlobals(nd, func(g *unit) bool {
			madeRoom := p.makeRoomForGlobal(nd, g)
			again = again || madeRoom
			return madeRoom
		})
		if p.evictWithoutPeer(nd, func(g *unit) bool { return g.on.Has(nd.index) }) {
			again = true
		}
	}
	p.changed.Remove(nd.index)
}

// evictIf calls cause() for each unit of a node, and evicts the unit if the result has a Code.
func (p *planner) evictIf(nd *node, cause func(*unit) (code Code, by string)) (evicted bool) {
	type eviction struct {
		*unit
		code Code
		by   string
	}
	var leave []eviction
	for _, u := range nd.units {
		if code, by := cause(u); code != "" {
			leave = append(leave, eviction{u, code, by})
		}
	}
	for _, e := range leave {
		p.evict(e.unit, e.code, e.by)
	}
	return len(leave) > 0
}

// evictWithoutPeer evicts each unit whose MachineOf names a unit that is not on the node. It
// repeats this, because other units may depend on an evicted one. The callback reports whether
// a global unit is on the node.
func (p *planner) evictWithoutPeer(nd *node, present func(*unit) bool) (evicted bool) {
	lacksPeer := func(u *unit) (Code, string) {
		for _, name := range u.peers {
			if v := p.units[name]; v == nil || v.node != nd && !(v.Global && present(v)) {
				return CodePeer, name
			}
		}
		return "", ""
	}
	for p.evictIf(nd, lacksPeer) {
		evicted = true
	}
	return evicted
}

// evictClashing evicts units that must not share a machine because of conflicts, ports or
// MaxPerMachine. Unit.staysBefore decides which of two units stays.
func (p *planner) evictClashing(nd *node) {
	clashes := func(u *unit) bool {
		if !u.hasRelations() {
			return false
		}
		p.countRelations(u, nd, -1)
		defer p.countRelations(u, nd, 1)
		return clash(p.state, u, nd) != nil
	}
	if !slices.ContainsFunc(nd.units, clashes) {
		return
	}
	units := slices.SortedFunc(slices.Values(nd.units), compareStay)
	for _, u := range units {
		p.countRelations(u, nd, -1)
	}
	var keep []*unit
	for _, u := range units {
		r := clash(p.state, u, nd)
		p.countRelations(u, nd, 1)
		if r == nil {
			keep = append(keep, u)
			continue
		}
		by := ""
		if i := slices.IndexFunc(keep, func(v *unit) bool {
			return r.code == CodeConflict && u.conflictsWith(v) || r.code == CodePort && u.sharesPort(v.Unit)
		}); i >= 0 {
			by = keep[i].Name
		}
		p.evict(u, r.code, by)
	}
}

// evictExcess evicts units until the requests on a node no longer exceed its capacity.
func (p *planner) evictExcess(nd *node) {
	short := p.shortage(nd, nil)
	if short == nil {
		return
	}
	leave, _ := makeRoom(short, p.colocated(nd), nil)
	asks := func(u *unit) bool {
		for r, n := range u.request {
			if n > 0 && short[r] > 0 {
				return true
			}
		}
		return false
	}
	for _, c := range leave {
		first := slices.IndexFunc(c.units, asks)
		for _, u := range c.units {
			if asks(u) {
				p.evict(u, CodeResource, "")
			} else {
				p.evict(u, CodePeer, c.units[first].Name)
			}
		}
	}
}

// admitGlobals determines which global units run on a node, in the order of their names. If a
// global unit lacks resources, admitGlobals calls the function makeRoom. The result must depend
// only on this machine and its units, because the agent repeats the decision locally with
// AdmitsGlobal.
func (s *state) admitGlobals(nd *node, makeRoom func(g *unit) bool) {
	for _, g := range s.globals {
		if g.accepts.nodes.Has(nd.index) && clash(s, g, nd) == nil && (nd.fits(g.request) || makeRoom(g)) {
			s.admitGlobal(g, nd)
		}
	}
}

// makeRoomForGlobal evicts units from a node to make room for a global unit. It never evicts a
// unit that has a higher priority or must not move. If it cannot free enough room, it evicts no
// unit and returns false.
func (p *planner) makeRoomForGlobal(nd *node, g *unit) bool {
	mustStay := func(u *unit) bool { return u.MachineID != "" || u.NotPreemptible || u.NotMovable }
	var from []*colocated
	for _, c := range p.colocated(nd) {
		if c.priority <= g.Priority && !slices.ContainsFunc(c.units, mustStay) {
			from = append(from, c)
		}
	}
	leave, ok := makeRoom(p.shortage(nd, []*unit{g}), from, nil)
	for _, c := range leave {
		for _, u := range c.units {
			p.evict(u, CodeGlobal, g.Name)
		}
	}
	return ok
}
