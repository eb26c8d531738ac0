package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// Survival says what the loss of any one of its machines would do to an application. For each such machine:
//
//  1. The store must keep its quorum.
//  2. Each group of volumes there must have a copy that a fail-over can use, or else a backup.
//  3. The scheduler must find a place for all units of that machine at once, with the data at its new place.
//  4. The new machine of each unit must have confirmed its images and paths, or be able to copy the images.
//
// An instance without data needs no new place if another instance works elsewhere. The sites need a second
// proxy, and a second machine for each floating address.
type Survival struct {
	// Outcome is the worst among the Caveats, or SurvivesYes. It is empty if the application is stopped.
	Outcome Outcome
	// Caveats has the first of each kind, the worst first.
	Caveats []Caveat
}

// Outcome is a Survival in a few words.
type Outcome string

// The outcomes, the best first.
const (
	SurvivesYes         Outcome = "yes"     // it goes on by itself
	SurvivesUnknown     Outcome = "unknown" // nothing speaks against it, but something is unchecked
	SurvivesByCommand   Outcome = "by command"
	SurvivesFromBackup  Outcome = "from backup"
	SurvivesWithoutData Outcome = "without its data"
	SurvivesNo          Outcome = "no"
)

func (o Outcome) rank() int {
	return slices.Index([]Outcome{SurvivesYes, SurvivesUnknown, SurvivesByCommand, SurvivesFromBackup, SurvivesWithoutData, SurvivesNo}, o)
}

// LosesData reports whether the loss of a machine may cost writes. Even a current copy lacks the last ones.
func (s Survival) LosesData() bool {
	return slices.ContainsFunc(s.Caveats, func(c Caveat) bool { return caveatKinds[c.Kind].losesData })
}

// String returns a text such as "yes", "by command, loses last writes", or "-" for a stopped application.
func (s Survival) String() string {
	switch {
	case !s.LosesData() || s.Outcome.rank() > SurvivesByCommand.rank(): // the worse outcomes say it all
		return cmp.Or(string(s.Outcome), "-")
	case slices.ContainsFunc(s.Caveats, func(c Caveat) bool { return c.Kind == CaveatOldCopy }):
		return string(s.Outcome) + ", from an old copy"
	}
	return string(s.Outcome) + ", loses last writes"
}

// Caveat is one thing that the loss of a machine would break, cost or need.
type Caveat struct {
	Kind CaveatKind
	// Machine is the name of the lost machine, and Target that of the machine that would take over. Both may be "".
	Machine, Target string
	// Subject is a unit, a volume or an address, or "".
	Subject string
	// Detail is the text of the scheduler or of a machine. It may quote a unit file.
	Detail string
	// Command is what a user would have to run after the loss, or "".
	Command string
	// Time is that of the copy or the backup, if it lacks more than the last writes.
	Time time.Time
}

// CaveatKind identifies a Caveat. Later versions may add kinds.
type CaveatKind string

// The kinds of caveats.
const (
	CaveatOneMachine    CaveatKind = "one-machine"    // no second machine is in reach
	CaveatNoMachine     CaveatKind = "no-machine"     // the unit has no machine in reach now
	CaveatOnlyMember    CaveatKind = "only-member"    // no healthy member of the store would be left
	CaveatQuorum        CaveatKind = "quorum"         // too few would be left
	CaveatBound         CaveatKind = "bound"          // data without copies, or Pin=first, binds the unit
	CaveatNoFailover    CaveatKind = "no-failover"    // no copy and no backup can be used
	CaveatNoPlace       CaveatKind = "no-place"       // no other machine could run the unit
	CaveatOneEntrance   CaveatKind = "one-entrance"   // the proxy or a floating address has no second machine
	CaveatDataLeft      CaveatKind = "data-left"      // the unit would move without its volume
	CaveatRestore       CaveatKind = "restore"        // only a backup is left
	CaveatOldCopy       CaveatKind = "old-copy"       // the copy is behind, or gets no new snapshots
	CaveatManual        CaveatKind = "manual"         // the copy is current, but the units lack Failover=
	CaveatLastWrites    CaveatKind = "last-writes"    // the fail-over is automatic
	CaveatUnconfirmed   CaveatKind = "unconfirmed"    // no second machine has confirmed the images and paths
	CaveatPlainService  CaveatKind = "plain-service"  // no machine checks the programs of a service
	CaveatUnknownStore  CaveatKind = "unknown-store"  // ClusterView has no Voters
	CaveatTooManyLosses CaveatKind = "too-many-plans" // the cluster is too large for a plan of each loss
)

// caveatKinds has the meaning of each kind. The arguments of its text are Machine, Target, Subject and Time.
var caveatKinds = map[CaveatKind]struct {
	outcome   Outcome
	losesData bool
	text      string
}{
	CaveatOneMachine:    {SurvivesNo, false, "just one machine is in reach"},
	CaveatNoMachine:     {SurvivesNo, false, "%[3]s is on no machine in reach"},
	CaveatOnlyMember:    {SurvivesNo, false, "%[1]s has the only healthy member of the store"},
	CaveatBound:         {SurvivesNo, false, "%[3]s cannot leave %[1]s"},
	CaveatNoFailover:    {SurvivesNo, true, "volume %[3]s could not leave %[1]s"},
	CaveatNoPlace:       {SurvivesNo, false, "%[3]s would find no place without %[1]s"},
	CaveatOneEntrance:   {SurvivesNo, false, "%[3]s depends on a single machine"},
	CaveatDataLeft:      {SurvivesWithoutData, true, "%[3]s would leave its data on %[1]s"},
	CaveatRestore:       {SurvivesFromBackup, true, "without %[1]s, volume %[3]s has only its backup from %[4]s"},
	CaveatQuorum:        {SurvivesByCommand, false, "without %[1]s, the store has no quorum"},
	CaveatOldCopy:       {SurvivesByCommand, true, "the copy of volume %[3]s on %[2]s lacks the writes after %[4]s"},
	CaveatManual:        {SurvivesByCommand, true, "%[2]s has a current copy of volume %[3]s, but no unit has Failover="},
	CaveatUnconfirmed:   {SurvivesUnknown, false, "%[2]s has not confirmed the images and paths of %[3]s"},
	CaveatPlainService:  {SurvivesUnknown, false, "%[2]s would take %[3]s, but nothing has checked its program there"},
	CaveatUnknownStore:  {SurvivesUnknown, false, "the members of the store are unknown"},
	CaveatTooManyLosses: {SurvivesUnknown, false, "the cluster is too large for a plan of each loss"},
	CaveatLastWrites:    {SurvivesYes, true, "%[2]s would go on with its copy of volume %[3]s, without the writes since the last snapshot"},
}

// String returns a sentence without a full stop.
func (c Caveat) String() string {
	// An indexed verb keeps Sprintf from reporting unused arguments.
	format := cmp.Or(caveatKinds[c.Kind].text, string(c.Kind)) + "%.0[1]s"
	text := fmt.Sprintf(format, c.Machine, c.Target, c.Subject, c.Time.UTC().Format(time.DateTime+" UTC"))
	if c.Detail != "" {
		text += ": " + c.Detail
	}
	if c.Command != "" {
		text += `; after the loss it needs "` + c.Command + `"`
	}
	return text
}

// maxPlanned limits the product of machines and units up to which each loss gets a plan.
const maxPlanned = 100_000

func (j *judge) survivalOf(a Application, units []registry.UnitSummary) Survival {
	if a.Health.State == HealthStopped {
		return Survival{}
	}
	s := Survival{Outcome: SurvivesYes}
	for _, c := range j.caveatsOf(a, units) {
		if !slices.ContainsFunc(s.Caveats, func(other Caveat) bool { return other.Kind == c.Kind }) {
			s.Caveats = append(s.Caveats, c)
		}
	}
	slices.SortStableFunc(s.Caveats, func(a, b Caveat) int { return caveatKinds[b.Kind].outcome.rank() - caveatKinds[a.Kind].outcome.rank() })
	if len(s.Caveats) > 0 {
		s.Outcome = caveatKinds[s.Caveats[0].Kind].outcome
	}
	return s
}

func (j *judge) caveatsOf(a Application, units []registry.UnitSummary) (all []Caveat) {
	if len(j.machinesWithout("")) < 2 {
		return []Caveat{{Kind: CaveatOneMachine}}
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
			case j.working[familyOf(u)] == nil || j.layout.Home(u.Name).Reason != "":
				all = append(all, Caveat{Kind: CaveatNoMachine, Subject: u.Name})
			}
		}
	}
	for _, id := range machines {
		all = append(all, j.caveatsOfStore(id)...)
	}
	if slices.ContainsFunc(a.Sites, hasHost) && len(j.working[j.proxy.Name]) < 2 {
		all = append(all, Caveat{Kind: CaveatOneEntrance, Subject: "HTTPS"})
	}
	for _, f := range j.entrancesOf(a) {
		if f.Addr.IsValid() && j.Voters != nil && len(j.AddressHolders[f.Addr]) < 2 {
			all = append(all, Caveat{Kind: CaveatOneEntrance, Subject: "the address " + f.Addr.String()})
		}
	}
	return all
}

// machinesWithout returns the machines in reach, except one.
func (j *judge) machinesWithout(lost string) []registry.Machine {
	return slices.DeleteFunc(slices.Clone(j.Overview.Machines), func(m registry.Machine) bool {
		return m.ID == lost || slices.Contains(j.Silent, m.ID)
	})
}

func (j *judge) caveatsOfStore(lost string) []Caveat {
	left := 0
	for _, v := range j.Voters {
		if v.IsHealthy && v.MachineID != lost && !slices.Contains(j.Silent, v.MachineID) {
			left++
		}
	}
	switch name := j.Overview.MachineName(lost); {
	case j.Voters == nil:
		return []Caveat{{Kind: CaveatUnknownStore}}
	case left == 0:
		return []Caveat{{Kind: CaveatOnlyMember, Machine: name}}
	case left <= len(j.Voters)/2:
		return []Caveat{{Kind: CaveatQuorum, Machine: name, Command: "strake recover"}}
	}
	return nil
}

func (j *judge) caveatsOfUnit(u registry.UnitSummary, lost string) (all []Caveat) {
	about := func(kind CaveatKind, detail string) Caveat {
		return Caveat{Kind: kind, Machine: j.Overview.MachineName(lost), Subject: u.Name, Detail: detail}
	}
	hasSubstitute := slices.ContainsFunc(j.working[familyOf(u)], func(id string) bool { return id != lost })
	if u.Global() { // its data belongs to its machine
		hasOtherCopy := slices.ContainsFunc(u.Verdicts, func(v registry.Verdict) bool { return v.OK && v.Machine != lost && j.isInReach(v.Machine) })
		if hasOtherCopy {
			return nil
		}
		return []Caveat{about(CaveatNoPlace, "it works on no other machine")}
	}

	l := j.lossOf(lost)
	data, isPooled := l.data[u.Name]
	home := j.layout.Home(u.Name)
	switch {
	case data.Kind == CaveatNoFailover:
		return []Caveat{data}
	case isPooled:
		all = append(all, data)
	case home.Reason != "":
		return []Caveat{about(CaveatBound, home.Reason)}
	}
	if home.Machine == "" && len(unit.PossibleData(u.Name, u.File)) > 0 {
		all = append(all, about(CaveatDataLeft, ""))
	}
	if hasSubstitute && !isPooled {
		return all
	}

	if len(j.Overview.Machines)*len(j.Overview.Units) > maxPlanned {
		return append(all, Caveat{Kind: CaveatTooManyLosses})
	}
	j.plan(l)
	target := j.machine(l.targets[u.Name])
	c := about("", "")
	c.Target = target.Name()
	supply := u.Supplies[target.ID]
	switch {
	case target.ID == "":
		return append(all, about(CaveatNoPlace, l.after.WhyUnplaced(u.Name)))
	case target.Conditions.BreaksUnits():
		c.Kind = CaveatNoPlace
		c.Detail = target.Conditions.Findings(c.Target)[0].Text
	case supply.Lacks != "" && supply.Hash == u.Hash.String():
		c.Kind = CaveatNoPlace
		c.Detail = "on " + c.Target + ": " + supply.Lacks
	case u.Profile.NeedsSupply() && !j.canSupply(u, target, lost):
		c.Kind = CaveatUnconfirmed
	case !u.Profile.NeedsSupply() && runsProgram(u.Name):
		c.Kind = CaveatPlainService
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
func (j *judge) canSupply(u registry.UnitSummary, target registry.Machine, lost string) bool {
	if u.IsSupplied(target.ID) {
		return true
	}
	needsOnlyImages := len(u.Profile.Paths) == 0 && u.Profile.Owner == ""
	return needsOnlyImages && slices.ContainsFunc(slices.Collect(maps.Keys(u.Supplies)), func(id string) bool {
		isSource := id != lost && j.isInReach(id) && u.IsSupplied(id)
		return isSource && j.machine(id).Facts["arch"] == target.Facts["arch"]
	})
}

// loss is the cluster after the loss of one machine.
type loss struct {
	machine string
	data    map[string]Caveat // by the units that must stay beside a pool of the machine
	volumes []registry.Volume // those of the pool are at their new places

	// plan sets the other fields.
	after   *registry.Layout
	targets map[string]string // the new machines by unit
}

func (j *judge) lossOf(machine string) *loss {
	if l := j.losses[machine]; l != nil {
		return l
	}
	l := &loss{machine: machine, data: map[string]Caveat{}, volumes: slices.Clone(j.Volumes)}
	j.losses[machine] = l
	for _, g := range j.layout.VolumeGroups() {
		if g.Machine != machine || len(g.Volumes) == 0 {
			continue
		}
		move, caveat := j.recoveryOf(g)
		for _, name := range slices.Concat(g.Units, move.Units) {
			l.data[name] = caveat
		}
		for i, v := range l.volumes {
			if caveat.Kind != CaveatNoFailover && v.Machine == machine && g.Has(v.Name) {
				l.volumes[i].Machine = move.To
			}
		}
	}
	return l
}

// recoveryOf returns the best way on for a group without its source.
func (j *judge) recoveryOf(g registry.VolumeGroup) (registry.Move, Caveat) {
	c := Caveat{Machine: j.Overview.MachineName(g.Machine), Subject: g.Volumes[0].Name}
	isStale := g.Stuck+g.Fault != ""
	g.Fault = "supposed"
	move, obstacle := j.layout.PlanGroupMove(g, registry.MoveFailover, "")
	points := j.layout.RecoveryPoints(g, nil)
	if obstacle == nil {
		i := slices.IndexFunc(points, func(p registry.RecoveryPoint) bool { return p.Kind == registry.PointCopy && p.Machine == move.To })
		c.Target = j.Overview.MachineName(move.To)
		if points[i].Obstacle == "" {
			switch {
			case isStale || !g.Holder(move.To).IsCurrent():
				c.Kind = CaveatOldCopy
				c.Time = points[i].Time
			case g.Failover == 0:
				c.Kind = CaveatManual
			default:
				c.Kind = CaveatLastWrites
				return move, c
			}
			c.Command = points[i].Command(j.Overview.MachineName)
			return move, c
		}
		obstacle = fmt.Errorf("the copy on %s is not ready: %s", c.Target, points[i].Obstacle)
	}

	i := slices.IndexFunc(points, func(p registry.RecoveryPoint) bool { return p.Kind == registry.PointBackup && p.Obstacle == "" })
	isRestorable := i >= 0 && g.Backup.TestError == "" && j.layout.Repository().Address != ""
	for _, id := range j.layout.RankTargets(g) {
		_, unfit := j.layout.CheckHolder(g, id)
		canRestore := unfit == nil && j.isInReach(id) && j.machine(id).Facts[registry.ResticFact] != ""
		if isRestorable && canRestore {
			move.To = id
			c.Kind = CaveatRestore
			c.Target = j.Overview.MachineName(id)
			c.Time = points[i].Time
			c.Command = points[i].Command(j.Overview.MachineName)
			return move, c
		}
	}
	c.Kind = CaveatNoFailover
	c.Detail = obstacle.Error()
	return move, c
}

// plan lets the scheduler place the units of the lost machine, unless it has done so.
func (j *judge) plan(l *loss) {
	if l.after != nil {
		return
	}
	var units []registry.Unit
	for _, u := range j.Overview.Units {
		if u.File == nil { // its entry is unreadable
			continue
		}
		u.Move = nil // the loss would end it
		if u.Machine != l.machine && j.isInReach(u.Machine) {
			u.Supplies = nil // the unit stays, and its supplies would take half of the time
		}
		units = append(units, u.Unit)
	}
	l.after = registry.NewLayout(units, j.machinesWithout(l.machine), l.volumes)
	plan, _ := schedule.Compute(l.after.Cluster(), schedule.Options{}) // the registry has only valid entries
	l.targets = map[string]string{}
	for _, step := range plan.Steps {
		l.targets[step.Unit] = step.To
	}
}
