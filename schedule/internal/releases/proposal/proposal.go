// Package proposal decides whether a cluster takes a change, and which files it then stores. It does no I/O.
//
// The server calls [Admit] for each write of a unit or a release, and a plan calls it for its preview. So the web page,
// an old client and a program get the same answer as fleetctl.
//
// Admit looks at the cluster as it would be afterwards. Each port, name of a site, written volume and secret then has
// one owner, and the older owner wins. A claim may pass from one unit to another within a proposal. A conflict that
// runs already stays, because an upgrade must not stop what works.
package proposal

import (
	"cmp"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Cluster is one snapshot of a cluster.
type Cluster struct {
	// Units has the stored units by name, each with its Application.
	Units map[string]record.Unit
	// Coming has the files that rollouts and releases under way are about to give to units. They have claims, too.
	Coming   []record.Unit
	Machines []record.Machine
	Volumes  []record.Volume
	Secrets  []string
	// Level and GuardsData are as in api.Status.
	Level      int
	GuardsData bool
}

// Proposal is a change of the units and secrets of a cluster.
type Proposal struct {
	Kind Kind
	// Application names the sender's folder, or is "". Continues has the former names of that folder.
	Application record.ApplicationName
	Continues   []record.ApplicationName
	// Put has the units to add or to replace, each with its next Application. The OwnApplication is set to take a
	// unit from another application.
	Put    []record.Unit
	Remove []string
	// Secrets names the secrets that get another value.
	Secrets []string
	// TakeOver takes the names of sites, the secrets and the unused data of other applications.
	TakeOver bool
}

// Kind says how much of a change a Proposal has.
type Kind int

// The kinds.
const (
	// Whole is a folder or a release. It must be able to run as it is.
	Whole Kind = iota
	// Single is one unit, as in fleet. Its secrets, its machines and the units that it needs may follow.
	Single
	// WayBack brings earlier files back. They stay as they were.
	WayBack
)

// Admitted is what a cluster stores for a Proposal.
type Admitted struct {
	// Put has the units of the proposal in their order, with their safe defaults.
	Put []record.Unit
	// Hosts are the sites that the units take from other applications.
	Hosts []unit.Frontend
	Notes []Note
}

// checks run in this order. Each one adds its refusals to the outcome.
var checks = []struct {
	run   func(*outcome)
	kinds []Kind
}{
	{checkSize, []Kind{Whole}},
	{checkApplications, []Kind{Whole, WayBack}},
	{checkLevel, []Kind{Whole, Single}},
	{checkFrontends, []Kind{Whole, Single, WayBack}},
	{checkPorts, []Kind{Whole, Single, WayBack}},
	{checkVolumes, []Kind{Whole, Single, WayBack}},
	{checkSecretOwners, []Kind{Whole, Single}},
	{checkNetworkNames, []Kind{Whole, Single, WayBack}},
	{checkAllowFrom, []Kind{Whole, Single}},
	{checkOpenedPorts, []Kind{Whole, Single}},
	{checkMachinesServe, []Kind{Whole, Single}},
	{checkMissingSecrets, []Kind{Whole}},
	{checkPools, []Kind{Whole}},
	{checkTies, []Kind{Whole}},
}

// Admit returns the files to store, or an error that joins a [*Refusal] for each reason against the proposal.
func Admit(c Cluster, p Proposal) (Admitted, error) {
	o := &outcome{Cluster: c, Proposal: p}
	if err := o.addDefaults(); err != nil {
		return Admitted{}, err
	}
	o.project()
	for _, check := range checks {
		if slices.Contains(check.kinds, p.Kind) {
			check.run(o)
		}
	}
	if o.refusals != nil {
		return Admitted{}, joinRefusals(o.refusals, p.Put)
	}
	return Admitted{Put: o.Put, Hosts: o.hosts, Notes: o.notes}, nil
}

// NeedsAll reports whether Admit compares a Single unit with the other units and the machines.
func NeedsAll(u record.Unit) bool {
	hasData := u.Application != "" && len(layout.DataWrittenBy(u)) > 0
	isReachable := u.Options.Routes != nil || u.Options.Ports != nil || u.Profile.Networks != nil
	return isReachable || hasData || broughtSecrets(u) != nil
}

// NeedsLevel reports whether Admit asks for the level of the cluster for a Single unit.
func NeedsLevel(u record.Unit) bool {
	return HasDefaults(u) || unit.CheckLevel(u.File, 0) != nil
}

// outcome is a cluster as it would be after a proposal, and what the checks say about that.
type outcome struct {
	Cluster
	Proposal

	// changed has the units of Put that get another file or another desired state.
	changed []record.Unit
	// after has all units afterwards, sorted by name. A unit outside the proposal also occurs with its coming file.
	after []record.Unit
	// wanted has the units that want each frontend afterwards.
	wanted map[unit.Frontend][]record.Unit
	// before has the stored units and the coming files, by name.
	before map[string][]record.Unit
	// isProposed has the names in Put and in Remove.
	isProposed map[string]bool

	hosts    []unit.Frontend
	notes    []Note
	refusals []*Refusal
}

// project sets the fields that describe the cluster before and after.
func (o *outcome) project() {
	o.isProposed = map[string]bool{}
	for _, name := range o.Remove {
		o.isProposed[name] = true
	}
	for _, u := range o.Put {
		o.isProposed[u.Name] = true
		if stored := o.Units[u.Name]; stored.Hash != u.Hash || stored.DesiredState != u.DesiredState {
			o.changed = append(o.changed, u)
		}
	}
	o.before = map[string][]record.Unit{}
	o.after = slices.Clone(o.Put)
	for _, u := range slices.Concat(slices.Collect(maps.Values(o.Units)), o.Coming) {
		o.before[u.Name] = append(o.before[u.Name], u)
		if !o.isProposed[u.Name] {
			o.after = append(o.after, u)
		}
	}
	slices.SortStableFunc(o.after, func(a, b record.Unit) int { return cmp.Compare(a.Name, b.Name) })
	o.wanted = byFrontend(o.after)
}

// isOwn reports whether two names mean one application.
func (o *outcome) isOwn(a, b record.ApplicationName) bool {
	isOfSender := func(name record.ApplicationName) bool {
		return name == o.Application || slices.Contains(o.Continues, name)
	}
	return a == b || isOfSender(a) && isOfSender(b)
}

// isForeign reports whether a unit is outside an application. Things without an application keep
// the rules of fleet, which has no owners.
func (o *outcome) isForeign(u record.Unit, application record.ApplicationName) bool {
	return application != "" && !o.isOwn(u.Application, application)
}
