package layout

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func (l *Layout) PlanRecovery(q record.Recovery) (m record.Move, err error) {
	if q.Source != nil {
		return l.planRestoreFrom(q)
	}
	g := l.Groups.Of(q.Volume, q.From)
	var rec record.Volume
	if i := slices.IndexFunc(l.VolumesByName[q.Volume], func(v record.Volume) bool { return v.Machine == q.From }); i >= 0 {
		rec = l.VolumesByName[q.Volume][i]
		g = l.Groups.For(rec)
	}
	isOutside := g.ID == "" && q.Dir == ""
	kept, keptIn, errKept := l.Groups.Kept(q.Kept)
	switch {
	case q.Cause != record.MoveRestore && (q.Cause != record.MoveFailover || q.RestoreOptions != record.RestoreOptions{}):
		return m, invalid.Errorf("a recovery is a restore, or a fail-over without further options")
	case q.Dir != "" && !strings.HasPrefix(q.Dir, "/"):
		return m, invalid.Errorf("%s is no absolute path", q.Dir)
	case q.Kept != "" && errKept != nil:
		return m, errKept
	case q.Undo && (kept.AsUpdate() == nil || keptIn != g.ID):
		return m, invalid.Errorf("an undo needs a point of volume %s from before an update, see: fleetctl volume points %[1]s", q.Volume)
	case q.Undo && q.Dir != "":
		return m, invalid.Errorf("an undo puts no files into a folder")
	case kept.IsMissing:
		return m, l.errMissing(kept)
	case q.Kept != "" && (kept.Snapshot == "" || l.CheckUp(kept.Machine) != nil):
		return m, invalid.Errorf("the kept data is on %s, which has not returned", l.MachineName(kept.Machine))
	case q.Kept != "" && cmp.Or(q.To, kept.Machine) != kept.Machine:
		return m, invalid.Errorf("the kept data is on %s, and can be restored only there", l.MachineName(kept.Machine))
	case q.Kept != "" && !slices.ContainsFunc(kept.Volumes, unit.Volume{Name: q.Volume}.Overlaps):
		return m, invalid.Errorf("the kept data %s has only %s", q.Kept, strings.Join(kept.Volumes, ", "))
	case q.Kept == "" && q.Cause == record.MoveRestore && l.Repository.Address == "":
		return m, invalid.Errorf("the cluster has no backups, see: strake backup --help")
	case isOutside && l.VolumesByName[q.Volume] == nil:
		return m, invalid.Errorf("no volume has the name %s, see: fleetctl volume list", q.Volume)
	case isOutside && rec.Name == "":
		return m, invalid.Errorf("volume %s has no record on a machine with the ID %q, see: fleetctl volume list", q.Volume, q.From)
	case isOutside && (q.Cause == record.MoveFailover || q.Kept != ""):
		return m, invalid.Errorf("volume %s is not in a pool, so only its backups can replace it, see: fleetctl volume points %[1]s", q.Volume)
	case isOutside && l.Coverage(rec) != CoveredInPlace:
		return m, invalid.WithFlagf("volume %s gets no backups. For earlier ones, use restore with {a directory|--to}", q.Volume)
	case isOutside && !rec.Binds():
		return m, invalid.WithFlagf("volume %s belongs to a global unit: use restore with {a directory|--to}, and then fleetctl volume import", q.Volume)
	case q.Dir != "":
		to := cmp.Or(q.To, kept.Machine, l.readerOfBackups(g, q.From))
		m = record.Move{Cause: record.MoveRestore, From: to, To: to, Volumes: []unit.Volume{{Name: q.Volume}}}
		m.Group.ID, err = cmp.Or(keptIn, g.ID, epoch.Name()), l.CheckUp(to)
		if g.ID == "" && to != q.From {
			m.Group.Of = q.From
		}
	default:
		m, err = l.PlanGroupMove(g, q.Cause, cmp.Or(q.To, kept.Machine))
		if errors.Is(err, ErrNoRoom) {
			err = invalid.Errorf("%w. %s, or add a machine", err, MendingOf(err))
		}
		if err == nil && m.Group.ID == "" && q.Kept != "" {
			err = invalid.WithFlagf("the units of volume %s have further volumes on %s, which the kept data lacks: use restore with {a directory|--to}", q.Volume, l.MachineName(q.From))
		}
		if err == nil && m.Group.ID == "" {
			m.Skipped = l.skippedVolumes(m)
		}
		if q.Cause == record.MoveRestore && m.Group.ID != "" {
			m.Group.Volume = q.Volume
		}
	}
	m.Group.RestoreOptions = q.RestoreOptions
	if q.Undo {
		m.Group.Undo = l.planUndo(g, kept.AsUpdate())
		m.Group.Time = kept.Time
	}
	if q.Undo && q.DryRun && m.Group.ID != "" { // the target of a real move reports them
		for _, v := range m.Volumes {
			if !slices.ContainsFunc(kept.Volumes, v.Overlaps) {
				m.Skipped = append(m.Skipped, v.Name)
			}
		}
	}
	return m, err
}

func (l *Layout) errMissing(k record.KeptData) error {
	return invalid.Errorf("the pool of %s has lost %s, see: fleetctl volume points %s", l.MachineName(k.Machine), k.Name, cmp.Or(k.Volumes...))
}

// readerOfBackups returns the machine that puts a backup into a folder: that of the volume, or while it is down,
// the best other one that can.
func (l *Layout) readerOfBackups(g record.VolumeGroup, from string) string {
	if l.IsUp(from) {
		return from
	}
	for _, id := range l.RankTargets(g) {
		facts := l.Machines[id].Facts
		if (g.ID == "" || facts[label.PoolFact] != "") && facts[label.ResticFact] != "" {
			return id
		}
	}
	return from
}

// PlanGroupMove returns the move of a group to a machine, or to the best one if to is empty. An [*InvalidError]
// tells why there is none. A restore also takes a result of [record.VolumeGroups.For] without an ID.
func (l *Layout) PlanGroupMove(g record.VolumeGroup, cause record.MoveCause, to string) (record.Move, error) {
	m, err := l.gatherGroup(g)
	m.Cause = cause
	switch down := l.CheckUp(g.Machine); {
	case err != nil:
		return m, err
	case down != nil && !m.IsRecovery():
		return m, invalid.Errorf("%v, see: fleetctl volume failover --help", down)
	case down == nil && cause == record.MoveFailover && g.Fault == "":
		return m, invalid.Errorf("%s is up, and has the data. To lose no writes, see: fleetctl volume move --help", l.MachineName(g.Machine))
	}
	targets := l.RankTargets(g)
	tried := l.LastFailure(m).Tried
	rank := func(id string) int { // the last one that has failed comes last, but before an older copy
		if h := g.Holder(id); cause == record.MoveFailover && (h == nil || !h.IsCurrent()) {
			return len(tried)
		}
		return slices.Index(tried, id)
	}
	slices.SortStableFunc(targets, func(a, b string) int {
		return cmp.Or(rank(a)-rank(b), l.reluctance(a)-l.reluctance(b))
	})
	if to != "" {
		targets = []string{to}
	} else if cause == record.MoveRestore && l.CheckUp(g.Machine) == nil {
		targets = slices.Insert(targets, 0, g.Machine)
	}
	for _, m.To = range targets {
		m.Group.ID = g.ID
		if cause == record.MoveRestore {
			m = l.AsFiles(m)
		}
		obstacle := cmp.Or(l.CheckVolumeMove(m), l.checkOwnerIDs(m))
		if h := g.Holder(m.To); cause == record.MoveFailover && (h == nil || h.Snapshot == "") {
			obstacle = l.errNoCopy(g, m.To)
		} else if obstacle == nil && to == "" {
			obstacle = l.checkRoom(m)
		}
		if obstacle == nil {
			m.Tried = slices.DeleteFunc(slices.Clone(tried), func(id string) bool { return id == m.To })
			return m, nil
		}
		err = cmp.Or(err, obstacle)
	}
	return m, cmp.Or(err, invalid.Errorf("no other machine is up"))
}

func (l *Layout) errNoCopy(g record.VolumeGroup, machine string) error {
	if len(g.Holders) == 0 {
		return invalid.Errorf("no other machine has a copy of %s", g.Subject())
	}
	return invalid.Errorf("%s has no copy of %s", l.MachineName(machine), g.Subject())
}

// reluctance is 0 for a machine that takes units. A cordon counts less than a fault that would break them.
func (l *Layout) reluctance(id string) int {
	switch m := l.Machines[id]; {
	case m.Conditions.BreaksUnits():
		return 2
	case m.State != schedule.Open:
		return 1
	}
	return 0
}

// LastFailure returns the last move with the same units, cause and source if it has failed, or the zero value.
func (l *Layout) LastFailure(m record.Move) record.Move {
	for _, name := range m.Units {
		if u := l.Members[name]; u != nil && m.Cause != record.MoveRestore { // a restore fails on its data, not on its machine
			if last := u.LastMove(m.Cause); last.Phase == record.MoveFailed && last.From == m.From {
				return last
			}
		}
	}
	return record.Move{}
}

// gatherGroup is gatherVolumes for a group.
func (l *Layout) gatherGroup(g record.VolumeGroup) (record.Move, error) {
	if len(g.Volumes) == 0 {
		return record.Move{}, invalid.Errorf("the volumes have left the pool")
	}
	return l.GatherVolumes(g.Volumes[0].Name, g.Machine, "")
}

// checkPool is the part of checkVolumeMove for a group.
func (l *Layout) checkPool(m record.Move) error {
	for _, v := range m.Volumes {
		g := l.Groups.Of(v.Name, m.From)
		travelsAsFiles := g.Auto && m.Group.ID == ""
		if g.ID != m.Group.ID && m.From != m.To && !travelsAsFiles {
			return invalid.Errorf("volume %s is not in one pool with %s. To go on without its files, or with files that you copy yourself: fleetctl volume forget %s",
				v.Name, m.Volumes[0].Name, wording.ShellWord(v.Name))
		}
	}
	if m.Group.ID != "" && l.Machines[m.To].Facts[label.PoolFact] == "" {
		return invalid.Errorf("%s", PoolLack(l.Machines[m.To]))
	}
	return nil
}

// ErrNoRoom means that other units have the ports or resources of a machine, or conflict with the new ones.
var ErrNoRoom = errors.New("no room")

// checkRoom fails if the target could not start the units of a move now.
func (l *Layout) checkRoom(m record.Move) error {
	seen := map[*group]bool{nil: true}
	for _, name := range m.Units {
		switch u := l.Members[name]; {
		case u == nil || m.To == m.From:
		case u.Group != nil && Lacks(u.Unit, m.To) != "":
			return invalid.Errorf("%s cannot start %s: %s", l.MachineName(m.To), name, Lacks(u.Unit, m.To))
		case !seen[u.Group]:
			seen[u.Group] = true
			if c := l.withGroup(u.Group, m.To, IgnoresCordon(m)); !l.placesAll(c, u.Group) {
				return invalid.Errorf("%s has %w for %s", l.MachineName(m.To), ErrNoRoom, whyNoFit(c, u.Group))
			}
		}
	}
	return nil
}

// RankTargets returns the other machines that are up: the holders of a group with the best copy first, and then the
// machines that are fit and hold the fewest copies.
func (l *Layout) RankTargets(g record.VolumeGroup) []string {
	ranks := map[string][]int64{}
	for id, m := range l.Machines {
		rank := []int64{2, 0, int64(m.State), int64(len(m.Conditions)), 0}
		if h := g.Holder(id); h != nil && h.IsCurrent() {
			rank[0], rank[1] = 0, g.NewerCopies(*h)
		} else if h != nil {
			rank[0], rank[1] = 1, g.NewerCopies(*h)
		}
		for _, o := range l.Groups {
			if o.Machine == id || o.Holder(id) != nil {
				rank[4]++
			}
		}
		ranks[id] = rank
	}
	delete(ranks, g.Machine)
	return slices.SortedFunc(maps.Keys(ranks), func(a, b string) int { return cmp.Or(slices.Compare(ranks[a], ranks[b]), cmp.Compare(a, b)) })
}

// CheckHolder returns why the units of a group could not go to a machine now. The flag is true if the rules allow
// the machine all the same, so that a copy there is of use. A default copy may go to each machine with a pool.
func (l *Layout) CheckHolder(g record.VolumeGroup, machine string) (isAllowed bool, _ error) {
	m, err := l.gatherGroup(g)
	m.To = machine
	m = l.AsFiles(m)
	isBarred := func(name string) bool { return l.Members[name] != nil && !l.allowed(l.Members[name])[machine] }
	isAllowed = l.Machines[machine].Facts[label.PoolFact] != "" && (g.Auto || !slices.ContainsFunc(m.Units, isBarred))
	return isAllowed, cmp.Or(err, l.CheckVolumeMove(m), l.checkOwnerIDs(m), l.checkRoom(m))
}

// GroupDrains returns a move for each group with copies that can leave a draining machine. The scheduler
// reports their units as blocked.
func (l *Layout) GroupDrains() (all []record.Move) {
	for _, g := range l.Groups {
		if g.Copies < 2 || l.Machines[g.Machine].State != schedule.Draining {
			continue
		}
		m, err := l.PlanGroupMove(g, record.MoveDrain, "")
		isHere, stays := false, false
		for _, name := range m.Units {
			if u := l.Members[name]; u != nil && u.Machine == g.Machine {
				isHere, stays = true, stays || u.Schedulable().NotMovable
			}
		}
		if err == nil && isHere && !stays {
			all = append(all, m)
		}
	}
	return all
}

// RecoveryPoints is [record.VolumeGroup.RecoveryPoints] with the machines of the layout.
func (l *Layout) RecoveryPoints(g record.VolumeGroup, backups []record.RecoveryPoint) []record.RecoveryPoint {
	return g.RecoveryPoints(backups, l.IsUp)
}

func (l *Layout) IsUp(machine string) bool { return l.CheckUp(machine) == nil }

func MendingOf(obstacle error) string {
	if errors.Is(obstacle, ErrNoRoom) {
		return "Move or unload the units that are in the way"
	}
	if e, ok := errors.AsType[exclusionError](obstacle); ok { // no rollout can change the rules while the data is out of reach
		return fmt.Sprintf("The unit must go until you apply it without that rule; its data stays. So run \"fleetctl destroy %s\"", e.unit)
	}
	return "Mend this"
}
