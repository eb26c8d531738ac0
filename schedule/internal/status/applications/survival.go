package applications

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// caveat is the typed form of an api.Caveat.
type caveat struct {
	Kind caveatKind
	// Machine is the name of the lost machine, and Target that of the machine that would take over. Both may be "".
	Machine, Target string
	// Subject is a unit, a volume or an address, or "".
	Subject         string
	Detail, Command string
	Time            time.Time
}

type caveatKind int

const (
	caveatOneMachine    caveatKind = iota + 1 // no second machine is in reach
	caveatNoMachine                           // the unit has no machine in reach now
	caveatFailingOver                         // the same, and an automatic fail-over is due
	caveatOnlyMember                          // no healthy member of the store would be left
	caveatQuorum                              // too few would be left
	caveatBound                               // data without copies, or Pin=first, binds the unit
	caveatNoFailover                          // no copy and no backup can be used
	caveatNoPlace                             // no other machine could run the unit
	caveatOneEntrance                         // the proxy or a floating address has no second machine
	caveatDataLeft                            // the unit would move without its volume
	caveatRestore                             // only a backup is left
	caveatOldCopy                             // the copy is behind, or gets no new snapshots
	caveatManual                              // the copy is current, but the units lack Failover=
	caveatLastWrites                          // the fail-over is automatic
	caveatUnconfirmed                         // no second machine has confirmed the images and paths
	caveatPlainService                        // no machine checks the programs of a service
	caveatSilent                              // the machine of a unit with Failover= has missed this request, but is not lost
	caveatUnknownStore                        // View has no Voters
	caveatTooManyLosses                       // the cluster is too large for a plan of each loss
)

// caveatKinds has the meaning of each kind. The arguments of its text are Machine, Target, Subject and Time.
var caveatKinds = map[caveatKind]struct {
	outcome   record.Outcome
	losesData bool
	text      string
}{
	caveatOneMachine:    {record.SurvivesNo, false, "just one machine is in reach"},
	caveatNoMachine:     {record.SurvivesNo, false, "%[3]s is on no machine in reach"},
	caveatOnlyMember:    {record.SurvivesNo, false, "%[1]s has the only healthy member of the store"},
	caveatBound:         {record.SurvivesNo, false, "%[3]s cannot leave %[1]s"},
	caveatNoFailover:    {record.SurvivesNo, true, "volume %[3]s could not leave %[1]s"},
	caveatNoPlace:       {record.SurvivesNo, false, "%[3]s would find no place without %[1]s"},
	caveatOneEntrance:   {record.SurvivesNo, false, "%[3]s depends on a single machine"},
	caveatDataLeft:      {record.SurvivesWithoutData, true, "%[3]s would leave its data on %[1]s"},
	caveatRestore:       {record.SurvivesFromBackup, true, "without %[1]s, volume %[3]s has only its backup from %[4]s"},
	caveatQuorum:        {record.SurvivesByCommand, false, "without %[1]s, the store would lose its quorum"},
	caveatOldCopy:       {record.SurvivesByCommand, true, "the copy of volume %[3]s on %[2]s lacks the writes after %[4]s"},
	caveatManual:        {record.SurvivesByCommand, true, "%[2]s has a current copy of volume %[3]s, but no unit has Failover="},
	caveatUnconfirmed:   {record.SurvivesUnknown, false, "%[2]s has not confirmed the images and paths of %[3]s"},
	caveatPlainService:  {record.SurvivesUnknown, false, "%[2]s would take %[3]s, but nothing has checked its program there"},
	caveatFailingOver:   {record.SurvivesUnknown, true, "%[3]s has lost its machine, and waits for its automatic fail-over"},
	caveatSilent:        {record.SurvivesUnknown, false, "%[1]s has not answered"},
	caveatUnknownStore:  {record.SurvivesUnknown, false, "the members of the store are unknown"},
	caveatTooManyLosses: {record.SurvivesUnknown, false, "the cluster is too large for a plan of each loss"},
	caveatLastWrites:    {record.SurvivesYes, true, "%[2]s would go on with its copy of volume %[3]s, without the writes since the last snapshot"},
}

func (c caveat) describe() record.Caveat {
	kind := caveatKinds[c.Kind]
	// An indexed verb keeps Sprintf from reporting unused arguments.
	text := fmt.Sprintf(kind.text+"%.0[1]s", c.Machine, c.Target, c.Subject, c.Time.UTC().Format(time.DateTime+" UTC"))
	if c.Kind == caveatBound { // each visitor of the page may see where the data is
		text += ": " + c.Detail
		c.Detail = ""
	}
	return record.Caveat{Outcome: kind.outcome, LosesData: kind.losesData, Time: c.Time, Text: text, Detail: c.Detail, Command: c.Command}
}

// maxPlanned limits the product of machines and units up to which each loss gets a plan.
const maxPlanned = 100_000

// survivalOf says what the loss of any one of its machines would do to an application. For each such machine:
//
//  1. The store must keep its quorum.
//  2. Each group of volumes there must have a copy that a fail-over can use, or else a backup.
//  3. The scheduler must find a place for all units of that machine at once, with the data at its new place.
//  4. The new machine of each unit must have confirmed its images and paths, or be able to copy the images.
//
// An instance without data needs no new place if another instance works elsewhere. The sites need a second
// proxy, and a second machine for each floating address.
func (j *judge) survivalOf(a record.Application, units []record.UnitSummary) record.Survival {
	if a.Health.State == record.HealthStopped {
		return record.Survival{}
	}
	s := record.Survival{Outcome: record.SurvivesYes}
	seen := map[caveatKind]bool{}
	for _, c := range j.caveatsOf(a, units) {
		if !seen[c.Kind] {
			seen[c.Kind] = true
			s.Caveats = append(s.Caveats, c.describe())
		}
	}
	order := []record.Outcome{record.SurvivesNo, record.SurvivesWithoutData, record.SurvivesFromBackup, record.SurvivesByCommand, record.SurvivesUnknown, record.SurvivesYes}
	slices.SortStableFunc(s.Caveats, func(a, b record.Caveat) int { return slices.Index(order, a.Outcome) - slices.Index(order, b.Outcome) })
	if len(s.Caveats) > 0 {
		s.Outcome = s.Caveats[0].Outcome
	}
	return s
}

func (j *judge) caveatsOf(a record.Application, units []record.UnitSummary) (all []caveat) {
	if len(j.machinesWithout("")) < 2 {
		return []caveat{{Kind: caveatOneMachine}}
	}
	var machines []string
	for _, u := range units {
		if isStopped(u) {
			continue
		}
		for _, v := range u.Verdicts {
			switch {
			case j.isInReach(v.Machine):
				machines = distinct.Append(machines, v.Machine)
				all = append(all, j.caveatsOfUnit(u, v.Machine)...)
			case slices.Contains(j.Silent, v.Machine) && j.layout.IsUp(v.Machine) && j.hasFailover(u.Name):
				all = append(all, caveat{Kind: caveatSilent, Machine: j.Overview.MachineName(v.Machine)})
			case j.awaitsFailover(u.Name):
				all = append(all, caveat{Kind: caveatFailingOver, Subject: u.Name})
			case j.working[familyOf(u)] == nil || j.layout.Home(u.Name).Reason != "":
				all = append(all, caveat{Kind: caveatNoMachine, Subject: u.Name})
			}
		}
	}
	for _, id := range machines {
		all = append(all, j.caveatsOfStore(id)...)
	}
	if slices.ContainsFunc(a.Sites, hasHost) && len(j.working[j.proxy.Name]) < 2 {
		all = append(all, caveat{Kind: caveatOneEntrance, Subject: "HTTPS"})
	}
	for _, f := range j.entrancesOf(a) {
		if f.Addr.IsValid() && j.Voters != nil && len(j.AddressHolders[f.Addr]) < 2 {
			all = append(all, caveat{Kind: caveatOneEntrance, Subject: "the address " + f.Addr.String()})
		}
	}
	return all
}

func (j *judge) hasFailover(name string) bool {
	return slices.ContainsFunc(j.layout.Groups, func(g record.VolumeGroup) bool { return g.Failover > 0 && slices.Contains(g.Units, name) })
}

// awaitsFailover reports whether the data of a unit is out of reach, and a copy will take over by itself.
func (j *judge) awaitsFailover(name string) bool {
	return slices.ContainsFunc(j.layout.Groups, func(g record.VolumeGroup) bool {
		return !j.layout.IsUp(g.Machine) && slices.Contains(g.Units, name) && j.lossOf(g.Machine).data[name].Kind == caveatLastWrites
	})
}

// machinesWithout returns the machines in reach, except one.
func (j *judge) machinesWithout(lost string) []record.Machine {
	return slices.DeleteFunc(slices.Clone(j.Overview.Machines), func(m record.Machine) bool {
		return m.ID == lost || slices.Contains(j.Silent, m.ID)
	})
}

func (j *judge) caveatsOfStore(lost string) []caveat {
	left := 0
	for _, v := range j.Voters {
		if v.IsHealthy && v.MachineID != lost && !slices.Contains(j.Silent, v.MachineID) {
			left++
		}
	}
	switch name := j.Overview.MachineName(lost); {
	case j.Voters == nil:
		return []caveat{{Kind: caveatUnknownStore}}
	case left == 0:
		return []caveat{{Kind: caveatOnlyMember, Machine: name}}
	case left <= len(j.Voters)/2:
		return []caveat{{Kind: caveatQuorum, Machine: name, Command: "strake recover"}}
	}
	return nil
}

func (j *judge) caveatsOfUnit(u record.UnitSummary, lost string) (all []caveat) {
	about := func(kind caveatKind, detail string) caveat {
		return caveat{Kind: kind, Machine: j.Overview.MachineName(lost), Subject: u.Name, Detail: detail}
	}
	hasSubstitute := slices.ContainsFunc(j.working[familyOf(u)], func(id string) bool { return id != lost })
	if u.Global() { // its data belongs to its machine
		hasOtherCopy := slices.ContainsFunc(u.Verdicts, func(v record.Verdict) bool { return v.OK && v.Machine != lost && j.isInReach(v.Machine) })
		if hasOtherCopy {
			return nil
		}
		return []caveat{about(caveatNoPlace, "it works on no other machine")}
	}

	l := j.lossOf(lost)
	data, isPooled := l.data[u.Name]
	home := j.layout.Home(u.Name)
	switch {
	case data.Kind == caveatNoFailover:
		return []caveat{data}
	case isPooled:
		all = append(all, data)
	case home.Reason != "":
		return []caveat{about(caveatBound, home.Reason)}
	}
	if home.Machine == "" && len(stored.PossibleData(u.Name, u.File)) > 0 {
		all = append(all, about(caveatDataLeft, ""))
	}
	if hasSubstitute && !isPooled {
		return all
	}

	if len(j.Overview.Machines)*len(j.Overview.Units) > maxPlanned {
		return append(all, caveat{Kind: caveatTooManyLosses})
	}
	j.plan(l)
	target := j.machine(l.targets[u.Name])
	c := caveat{Machine: j.Overview.MachineName(lost), Subject: u.Name}
	c.Target = target.Name()
	supply := u.Stored.Supplies[target.ID]
	switch {
	case target.ID == "":
		return append(all, about(caveatNoPlace, l.after.WhyUnplaced(u.Name)))
	case target.Conditions.BreaksUnits():
		c.Kind = caveatNoPlace
		c.Detail = target.Conditions.Findings(c.Target)[0].Text
	case supply.Lacks != "" && supply.Hash == u.Hash.String():
		c.Kind = caveatNoPlace
		c.Detail = "on " + c.Target + ": " + supply.Lacks
	case u.Profile.NeedsSupply() && !j.canSupply(u, target, lost):
		c.Kind = caveatUnconfirmed
	case !u.Profile.NeedsSupply() && runsProgram(u.Name):
		c.Kind = caveatPlainService
	default:
		return all
	}
	return append(all, c)
}

// runsProgram reports whether a unit may need files of its machine. A timer, a volume or a network does not.
func runsProgram(name string) bool {
	return !slices.Contains([]string{".timer", ".socket", ".path", ".target", ".volume", ".network", ".pod"}, unit.Name(name).Suffix())
}

// canSupply reports whether a machine has all that a unit needs, or can copy it from a machine that is left.
func (j *judge) canSupply(u record.UnitSummary, target record.Machine, lost string) bool {
	if u.IsSupplied(target.ID) {
		return true
	}
	needsOnlyImages := len(u.Profile.Paths) == 0 && u.Profile.Owner == ""
	return needsOnlyImages && slices.ContainsFunc(slices.Collect(maps.Keys(u.Stored.Supplies)), func(id string) bool {
		isSource := id != lost && j.isInReach(id) && u.IsSupplied(id)
		return isSource && j.machine(id).Facts["arch"] == target.Facts["arch"]
	})
}

// loss is the cluster after the loss of one machine.
type loss struct {
	machine string
	data    map[string]caveat // by the units that must stay beside a pool of the machine
	volumes []record.Volume   // those of the pool are at their new places
	forced  []record.Move     // the fail-overs to machines that take no units

	// plan sets the other fields.
	after   *layout.Layout
	targets map[string]string // the new machines by unit
}

func (j *judge) lossOf(machine string) *loss {
	if l := j.losses[machine]; l != nil {
		return l
	}
	l := &loss{machine: machine, data: map[string]caveat{}, volumes: slices.Clone(j.Volumes)}
	j.losses[machine] = l
	for _, g := range j.layout.Groups {
		if g.Machine != machine || len(g.Volumes) == 0 {
			continue
		}
		move, fate := j.recoveryOf(g)
		for _, name := range slices.Concat(g.Units, move.Units) {
			l.data[name] = fate
		}
		usesCopy := fate.Kind != caveatNoFailover && fate.Kind != caveatRestore
		if usesCopy && layout.IgnoresCordon(move) && j.machine(move.To).State != schedule.Open {
			l.forced = append(l.forced, move)
		}
		for i, v := range l.volumes {
			if fate.Kind != caveatNoFailover && v.Machine == machine && g.Has(v.Name) {
				l.volumes[i].Machine = move.To
			}
		}
	}
	for i, v := range j.Volumes {
		if v.Machine != machine || v.Backup.ID == "" || j.layout.Coverage(v) != layout.CoveredInPlace {
			continue
		}
		move, fate := j.recoveryOf(j.layout.Groups.For(v))
		if fate.Kind != caveatRestore {
			continue
		}
		l.volumes[i].Machine = move.To
		for _, name := range move.Units {
			if _, isKnown := l.data[name]; !isKnown {
				l.data[name] = fate
			}
		}
	}
	return l
}

// recoveryOf returns the best way on for a group without its source.
func (j *judge) recoveryOf(g record.VolumeGroup) (record.Move, caveat) {
	c := caveat{Machine: j.Overview.MachineName(g.Machine), Subject: wording.GroupName(g.Volumes)}
	isStale := !g.TakesSnapshots()
	g.Fault = "supposed"
	move, obstacle := j.layout.PlanGroupMove(g, record.MoveFailover, "")
	points := j.layout.RecoveryPoints(g, nil)
	if obstacle == nil {
		i := slices.IndexFunc(points, func(p record.RecoveryPoint) bool { return p.Kind == record.PointCopy && p.Machine == move.To })
		c.Target = j.Overview.MachineName(move.To)
		if !j.isInReach(move.To) {
			points[i].Obstacle = "that machine has not answered"
		}
		if points[i].Obstacle == "" {
			switch {
			case isStale || !g.Holder(move.To).IsCurrent():
				c.Kind = caveatOldCopy
				c.Time = points[i].Time
			case g.Failover == 0:
				c.Kind = caveatManual
			default:
				c.Kind = caveatLastWrites
				return move, c
			}
			c.Command = points[i].Command(j.Overview.MachineName)
			return move, c
		}
		obstacle = fmt.Errorf("the copy on %s is not ready: %s", c.Target, points[i].Obstacle)
	}

	c.Detail = obstacle.Error()
	for _, h := range g.Holders {
		if h.Filling && h.Error == "" && j.isInReach(h.Machine) && j.layout.Groups.WithID(g.ID).Fault == "" {
			c.Detail += "; a new copy is on its way to " + j.Overview.MachineName(h.Machine)
		}
	}
	i := slices.IndexFunc(points, func(p record.RecoveryPoint) bool { return p.Kind == record.PointBackup && p.Obstacle == "" })
	isRestorable := i >= 0 && g.Backup.TestError == "" && j.layout.Repository.Address != ""
	for _, id := range j.layout.RankTargets(g) {
		_, unfit := j.layout.CheckHolder(g, id)
		canRestore := unfit == nil && j.isInReach(id) && j.machine(id).Facts[label.ResticFact] != ""
		if isRestorable && canRestore {
			move.To = id
			c.Kind = caveatRestore
			c.Target = j.Overview.MachineName(id)
			c.Time = points[i].Time
			c.Command = points[i].Command(j.Overview.MachineName)
			return move, c
		}
	}
	c.Kind = caveatNoFailover
	return move, c
}

// plan lets the scheduler place the units of the lost machine, unless it has done so.
func (j *judge) plan(l *loss) {
	if l.after != nil {
		return
	}
	var units []record.Unit
	for _, u := range j.Overview.Units {
		if u.File == nil { // its entry is unreadable
			continue
		}
		u.Move = nil // the loss would end it
		if u.Machine != l.machine && j.isInReach(u.Machine) {
			u.Stored.Supplies = nil // the unit stays, and its supplies would take half of the time
		}
		units = append(units, u.Unit)
	}
	forced := j.placeForced(l, units)
	l.after = layout.New(units, j.machinesWithout(l.machine), l.volumes)
	l.targets = targetsIn(l.after)
	maps.Copy(l.targets, forced)
}

// placeForced puts the units of l.forced on their targets, as far as they all fit, and returns these by unit.
// For all other units the cordon holds.
func (j *judge) placeForced(l *loss, units []record.Unit) map[string]string {
	if len(l.forced) == 0 {
		return nil
	}
	machines := j.machinesWithout(l.machine)
	for i, machine := range machines {
		if slices.ContainsFunc(l.forced, func(m record.Move) bool { return m.To == machine.ID }) {
			machines[i].State = schedule.Open
		}
	}
	targets := targetsIn(layout.New(units, machines, l.volumes))
	placed := map[string]string{}
	for i, u := range units {
		to := targets[u.Name]
		if slices.ContainsFunc(l.forced, func(m record.Move) bool { return m.To == to && slices.Contains(m.Units, u.Name) }) {
			units[i].Machine = to
			placed[u.Name] = to
		}
	}
	return placed
}

// targetsIn returns the machines that the scheduler would give to the units that need a new one.
func targetsIn(l *layout.Layout) map[string]string {
	plan, _ := schedule.Compute(l.Cluster(), schedule.Options{}) // the registry has only valid entries
	targets := map[string]string{}
	for _, step := range plan.Steps {
		targets[step.Unit] = step.To
	}
	return targets
}
