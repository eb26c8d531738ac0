package deploy

import (
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Order says how a running unit gets its new file. It is zero unless the unit keeps running, or is the only instance of a
// site or an exposed port. A machine without room for both versions stops the old one first, whatever the plan says.
type Order struct {
	// KeepsRunning is true if only the way of the clients changes.
	KeepsRunning bool
	First        unit.UpdateOrder
	// Reason is a sentence about the unit, such as "it has the volume shop_uploads".
	Reason string
}

// String returns a line such as "stop-first, because it has the volume shop_uploads", or "".
func (o Order) String() string {
	switch {
	case o.KeepsRunning:
		return "no restart, because only its routing changes"
	case o.First == "":
		return ""
	}
	return string(o.First) + ", because " + o.Reason
}

// chooseOrders sets Change.Order. The units are those of the folder.
func (p *Plan) chooseOrders(c cluster, units []record.Unit, status api.Status) {
	l := layout.New(units, nil, nil)
	for i, change := range p.Changes {
		at := slices.IndexFunc(units, func(u record.Unit) bool { return u.Name == change.Unit })
		if change.Verb != record.Replace {
			continue
		}
		old, next := c.stored(change.Unit), units[at]
		isSibling := func(u record.Unit) bool {
			runs := u.DesiredState == record.Launched && c.units[u.Name].DesiredState == record.Launched
			return u.Name != next.Name && record.SiteOwner(u.Name) == record.SiteOwner(next.Name) && runs
		}
		switch {
		case planned.OnlyReroutes(next.Name, old.File, next.File):
			p.Changes[i].Order.KeepsRunning = true
		case old.Options.Routes == nil, old.Global(), !status.Units[next.Name].Verdict.OK, slices.ContainsFunc(units, isSibling):
		default:
			group := slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return !slices.Contains(l.Group(next.Name), u.Name) })
			p.Changes[i].Order = orderOf(old, next, group, units, status)
		}
	}
}

// orderOf follows the engine, as far as the files tell.
func orderOf(old, next record.Unit, group, all []record.Unit, status api.Status) Order {
	if reason := planned.WhyOneRun(all, old, next); reason != "" {
		return Order{First: unit.StopFirst, Reason: reason}
	}
	obstacle := planned.WhyOneMachine(all, slices.Concat(group, []record.Unit{old, next}))
	if obstacle == "" && len(status.Machines) < 2 {
		obstacle = "the cluster has one machine"
	}
	isContainer := unit.Name(next.Name).Suffix() == ".container"
	if obstacle != "" && isContainer {
		obstacle = ""
		if err := standin.Check(old, next); err != nil {
			obstacle = err.Error()
		}
	}
	switch {
	case obstacle != "":
		return Order{First: unit.StopFirst, Reason: obstacle}
	case next.Options.UpdateOrder == unit.StartFirst:
		return Order{First: unit.StartFirst, Reason: "its file says so"}
	}
	return Order{First: unit.StartFirst, Reason: "it writes no volume"}
}
