package registry

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/epoch"
	"github.com/strakeproject/strake/unit"
)

// PoolFact is the fact of a machine that can keep a pool, and ResticFact of one that can make backups.
const PoolFact, ResticFact = "btrfs", "restic"

// PoolLacksFact names the thing that a machine without PoolFact lacks, such as "loop devices".
const PoolLacksFact = "pool-lacks"

// PoolLack returns a sentence that says why the machine can keep no pool, or "" if it can.
func (m Machine) PoolLack() string {
	if m.Facts[PoolFact] != "" {
		return ""
	}
	const unknown = "btrfs-progs, btrfs in the kernel, or loop devices" // an older release does not tell
	return m.Name() + " lacks " + cmp.Or(m.Facts[PoolLacksFact], unknown)
}

// GroupMove is the part of a Move that is about a VolumeGroup. The target makes the next epoch from a snapshot:
//
//	            preparing                 stopping                copying
//	planned     copy until it is quick    yes                     copy the last snapshot
//	fail-over   nothing                   if the source is up     take the leases of the units
//	restore     read the data             if the source is up     likewise
//
// If the trial of a planned move fails, it goes from starting to stopping again, with From and To exchanged.
type GroupMove struct {
	ID string `json:"id"`
	// Epoch is the next one. The engine sets it.
	Epoch string `json:"epoch,omitempty"`
	// Snapshot and Time describe the data that the target has chosen.
	Snapshot string    `json:"snapshot,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	// Automatic is true for a fail-over that no user has asked for.
	Automatic bool `json:"automatic,omitempty"`
	// Back is the failure of the trial, on the way back.
	Back string `json:"back,omitempty"`
	// Of is the ID of the machine whose volume a restore puts into a folder, if that volume is outside the pool.
	Of string `json:"of,omitempty"`
	// Lost names the files that a restore could not read.
	Lost string `json:"lost,omitempty"`
	// Undo is set if a restore also brings back the units. It must not be modified.
	Undo *Undo `json:"undo,omitempty"`
	RestoreOptions
}

// RestoreOptions select the data of a restore. The zero value is the latest backup.
type RestoreOptions struct {
	// At selects the last backup up to a time, and Kept the name of a KeptData.
	At   time.Time `json:"at,omitzero"`
	Kept string    `json:"kept,omitempty"`
	// Dir gets the files on the target, and no volume changes. It must be missing or empty.
	Dir string `json:"dir,omitempty"`
	// Partial accepts a backup of which some files are missing or damaged, see GroupMove.Lost. Without it such a restore
	// fails, and changes no volume. Dir gets the other files all the same.
	Partial bool `json:"partial,omitempty"`
}

// Recovery asks for a fail-over or a restore of the group of a volume.
type Recovery struct {
	Cause MoveCause `json:"cause"` // MoveFailover or MoveRestore
	// From is the ID of the machine that has the volume by its record. Default of To: the best machine.
	Volume string `json:"volume"`
	From   string `json:"from"`
	To     string `json:"to,omitempty"`
	// DryRun only plans the move, and sets Move.Risks.
	DryRun bool `json:"dryRun,omitempty"`
	// Undo lets the restore of a point from before an update bring back the units, too. Kept names the point.
	Undo bool `json:"undo,omitempty"`
	RestoreOptions
}

// IsRecovery reports whether the move gives up the data of its source, which may be down.
func (m Move) IsRecovery() bool { return m.Cause == MoveFailover || m.Cause == MoveRestore }

// RequestRecovery asks the engine for a move, and returns it. Without Failover=, the caller must know that a
// lost source is off. An [*InvalidError] tells why the move is not possible.
func (r *Registry) RequestRecovery(ctx context.Context, q Recovery) (Move, error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return Move{}, err
	}
	l := c.Layout()
	m, err := l.planRecovery(q)
	if err != nil {
		return m, err
	}
	if m.Group.ID == "" {
		if err := r.checkLevelWith(ctx, allowsRestoreAsFiles); err != nil {
			return m, err
		}
	}
	for _, o := range c.Moves() {
		sharesVolume := slices.ContainsFunc(m.Volumes, func(v unit.Volume) bool { return o.Carries(v.Name) })
		hasSameData := o.Group.ID == m.Group.ID
		if m.Group.ID == "" || o.Group.ID == "" {
			hasSameData = sharesVolume
		}
		if !o.Finished() && hasSameData {
			return m, l.busyWith(o)
		}
	}
	if q.DryRun {
		volumes := slices.Concat(slices.Collect(maps.Values(l.volumes))...)
		m.Risks = RecoveryRisks(m, l.groups, volumes, l.isUp)
		m.Risks = l.repository.relevantRisks(m.Risks)
		return m, nil
	}
	m.Batch = rand.Text()
	return m, r.AddMove(ctx, m)
}

func allowsRestoreAsFiles(clusterLevel int) error {
	if clusterLevel < level.SafeDefaults {
		return fmt.Errorf("a restore outside the pool needs cluster level %d, and the cluster has %d: upgrade all machines first", level.SafeDefaults, clusterLevel)
	}
	return nil
}

func (l *Layout) planRecovery(q Recovery) (m Move, err error) {
	g := l.groups.Of(q.Volume, q.From)
	var record Volume
	if i := slices.IndexFunc(l.volumes[q.Volume], func(v Volume) bool { return v.Machine == q.From }); i >= 0 {
		record = l.volumes[q.Volume][i]
		g = l.groups.For(record)
	}
	isOutside := g.ID == "" && q.Dir == ""
	kept, keptIn, errKept := l.groups.Kept(q.Kept)
	switch {
	case q.Cause != MoveRestore && (q.Cause != MoveFailover || q.RestoreOptions != RestoreOptions{}):
		return m, invalidf("a recovery is a restore, or a fail-over without further options")
	case q.Dir != "" && !strings.HasPrefix(q.Dir, "/"):
		return m, invalidf("%s is no absolute path", q.Dir)
	case q.Kept != "" && errKept != nil:
		return m, errKept
	case q.Undo && (kept.Update == nil || keptIn != g.ID):
		return m, invalidf("an undo needs a point of volume %s from before an update, see: fleetctl volume points %[1]s", q.Volume)
	case q.Undo && q.Dir != "":
		return m, invalidf("an undo puts no files into a folder")
	case q.Kept != "" && (kept.Snapshot == "" || l.checkUp(kept.Machine) != nil):
		return m, invalidf("the kept data is on %s, which has not returned", l.MachineName(kept.Machine))
	case q.Kept != "" && cmp.Or(q.To, kept.Machine) != kept.Machine:
		return m, invalidf("the kept data is on %s, and can be restored only there", l.MachineName(kept.Machine))
	case q.Kept != "" && !slices.ContainsFunc(kept.Volumes, unit.Volume{Name: q.Volume}.Overlaps):
		return m, invalidf("the kept data %s has only %s", q.Kept, strings.Join(kept.Volumes, ", "))
	case q.Kept == "" && q.Cause == MoveRestore && l.repository.Address == "":
		return m, invalidf("the cluster has no backups, see: strake backup --help")
	case isOutside && l.volumes[q.Volume] == nil:
		return m, invalidf("no volume has the name %s, see: fleetctl volume list", q.Volume)
	case isOutside && record.Name == "":
		return m, invalidf("volume %s has no record on a machine with the ID %q, see: fleetctl volume list", q.Volume, q.From)
	case isOutside && (q.Cause == MoveFailover || q.Kept != ""):
		return m, invalidf("volume %s is not in a pool, so only its backups can replace it, see: fleetctl volume points %[1]s", q.Volume)
	case isOutside && l.Coverage(record) != CoveredInPlace:
		return m, invalidf("volume %s gets no backups. For earlier ones, use restore with --to", q.Volume)
	case isOutside && !record.binds():
		return m, invalidf("volume %s belongs to a global unit: use restore with --to, and then fleetctl volume import", q.Volume)
	case q.Dir != "":
		to := cmp.Or(q.To, kept.Machine, l.readerOfBackups(g, q.From))
		m = Move{Cause: MoveRestore, From: to, To: to, Volumes: []unit.Volume{{Name: q.Volume}}}
		m.Group.ID, err = cmp.Or(keptIn, g.ID, epoch.Name()), l.checkUp(to)
		if g.ID == "" && to != q.From {
			m.Group.Of = q.From
		}
	default:
		m, err = l.PlanGroupMove(g, q.Cause, cmp.Or(q.To, kept.Machine))
		if errors.Is(err, ErrNoRoom) {
			err = invalidf("%w. %s, or add a machine", err, mendingOf(err))
		}
		if err == nil && m.Group.ID == "" && q.Kept != "" {
			err = invalidf("the units of volume %s have further volumes on %s, which the kept data lacks: use restore with --to", q.Volume, l.MachineName(q.From))
		}
		if err == nil && m.Group.ID == "" {
			m.Skipped = l.skippedVolumes(m)
		}
	}
	m.Group.RestoreOptions = q.RestoreOptions
	if q.Undo {
		m.Group.Undo = l.planUndo(g, kept.Update)
		m.Group.Time = kept.Time
	}
	return m, err
}

// readerOfBackups returns the machine that puts a backup into a folder: that of the volume, or while it is down,
// the best other one that can.
func (l *Layout) readerOfBackups(g VolumeGroup, from string) string {
	if l.isUp(from) {
		return from
	}
	for _, id := range l.RankTargets(g) {
		facts := l.machines[id].Facts
		if (g.ID == "" || facts[PoolFact] != "") && facts[ResticFact] != "" {
			return id
		}
	}
	return from
}

// PlanGroupMove returns the move of a group to a machine, or to the best one if to is empty. An [*InvalidError]
// tells why there is none. A restore also takes a result of [VolumeGroups.For] without an ID.
func (l *Layout) PlanGroupMove(g VolumeGroup, cause MoveCause, to string) (Move, error) {
	m, err := l.gatherGroup(g)
	m.Cause = cause
	switch down := l.checkUp(g.Machine); {
	case err != nil:
		return m, err
	case down != nil && !m.IsRecovery():
		return m, invalidf("%v, see: fleetctl volume failover --help", down)
	case down == nil && cause == MoveFailover && g.Fault == "":
		return m, invalidf("%s is up, and has the data. To lose no writes, see: fleetctl volume move --help", l.MachineName(g.Machine))
	}
	targets := l.RankTargets(g)
	tried := l.lastFailure(m).Tried
	rank := func(id string) int { // the last one that has failed comes last, but before an older copy
		if h := g.Holder(id); cause == MoveFailover && (h == nil || !h.IsCurrent()) {
			return len(tried)
		}
		return slices.Index(tried, id)
	}
	slices.SortStableFunc(targets, func(a, b string) int { return rank(a) - rank(b) })
	if to != "" {
		targets = []string{to}
	} else if cause == MoveRestore && l.checkUp(g.Machine) == nil {
		targets = slices.Insert(targets, 0, g.Machine)
	}
	for _, m.To = range targets {
		m.Group.ID = g.ID
		if cause == MoveRestore {
			m = l.asFiles(m)
		}
		obstacle := cmp.Or(l.checkVolumeMove(m), l.checkOwnerIDs(m))
		if h := g.Holder(m.To); cause == MoveFailover && (h == nil || h.Snapshot == "") {
			obstacle = invalidf("%s has no copy of %s", l.MachineName(m.To), g.subject())
		} else if obstacle == nil && to == "" {
			obstacle = l.checkRoom(m)
		}
		if obstacle == nil {
			m.Tried = slices.DeleteFunc(slices.Clone(tried), func(id string) bool { return id == m.To })
			return m, nil
		}
		err = cmp.Or(err, obstacle)
	}
	return m, cmp.Or(err, invalidf("no other machine is up"))
}

// lastFailure returns the last move with the same units, cause and source if it has failed, or the zero value.
func (l *Layout) lastFailure(m Move) Move {
	for _, name := range m.Units {
		if u := l.members[name]; u != nil && m.Cause != MoveRestore { // a restore fails on its data, not on its machine
			if last := u.LastMove(m.Cause); last.Phase == MoveFailed && last.From == m.From {
				return last
			}
		}
	}
	return Move{}
}

// gatherGroup is gatherVolumes for a group.
func (l *Layout) gatherGroup(g VolumeGroup) (Move, error) {
	if len(g.Volumes) == 0 {
		return Move{}, invalidf("the volumes have left the pool")
	}
	return l.gatherVolumes(g.Volumes[0].Name, g.Machine, "")
}

// checkPool is the part of checkVolumeMove for a group.
func (l *Layout) checkPool(m Move) error {
	for _, v := range m.Volumes {
		g := l.groups.Of(v.Name, m.From)
		travelsAsFiles := g.Auto && m.Group.ID == ""
		if g.ID != m.Group.ID && m.From != m.To && !travelsAsFiles {
			return invalidf("volume %s is not in one pool with %s. If its units only read it, give the other machines its files, and forget it", v.Name, m.Volumes[0].Name)
		}
	}
	if m.Group.ID != "" && l.machines[m.To].Facts[PoolFact] == "" {
		return invalidf("%s", l.machines[m.To].PoolLack())
	}
	return nil
}

// ErrNoRoom means that other units have the ports or resources of a machine, or conflict with the new ones.
var ErrNoRoom = errors.New("no room")

// checkRoom fails if the target could not start the units of a move now.
func (l *Layout) checkRoom(m Move) error {
	seen := map[*group]bool{nil: true}
	for _, name := range m.Units {
		switch u := l.members[name]; {
		case u == nil || m.To == m.From:
		case u.group != nil && u.lacks(m.To) != "":
			return invalidf("%s cannot start %s: %s", l.MachineName(m.To), name, u.lacks(m.To))
		case !seen[u.group] && !l.fits(u.group, m.To):
			return invalidf("%s has %w for %s", l.MachineName(m.To), ErrNoRoom, l.whyNoFit(u.group, m.To))
		default:
			seen[u.group] = true
		}
	}
	return nil
}

// RankTargets returns the other machines that are up: the holders of a group with the best copy first, and then the
// machines that are fit and hold the fewest copies.
func (l *Layout) RankTargets(g VolumeGroup) []string {
	ranks := map[string][]int64{}
	for id, m := range l.machines {
		rank := []int64{2, 0, int64(m.State), int64(len(m.Conditions)), 0}
		if h := g.Holder(id); h != nil && h.IsCurrent() {
			rank[0], rank[1] = 0, g.newerCopies(*h)
		} else if h != nil {
			rank[0], rank[1] = 1, g.newerCopies(*h)
		}
		for _, o := range l.groups {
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
// the machine all the same, so that a copy there is of use.
func (l *Layout) CheckHolder(g VolumeGroup, machine string) (isAllowed bool, _ error) {
	m, err := l.gatherGroup(g)
	m.To = machine
	m = l.asFiles(m)
	isAllowed = l.machines[machine].Facts[PoolFact] != "" &&
		!slices.ContainsFunc(m.Units, func(name string) bool { return l.members[name] != nil && !l.allowed(l.members[name])[machine] })
	return isAllowed, cmp.Or(err, l.checkVolumeMove(m), l.checkOwnerIDs(m), l.checkRoom(m))
}

// GroupDrains returns a move for each group with copies that can leave a draining machine. The scheduler
// reports their units as blocked.
func (l *Layout) GroupDrains() (all []Move) {
	for _, g := range l.groups {
		if g.Copies < 2 || l.machines[g.Machine].State != schedule.Draining {
			continue
		}
		m, err := l.PlanGroupMove(g, MoveDrain, "")
		isHere, stays := false, false
		for _, name := range m.Units {
			if u := l.members[name]; u != nil && u.Machine == g.Machine {
				isHere, stays = true, stays || u.Schedulable().NotMovable
			}
		}
		if err == nil && isHere && !stays {
			all = append(all, m)
		}
	}
	return all
}

// switchGroup begins the epoch of a starting move.
func (r *Registry) switchGroup(ctx context.Context, l *Layout, m Move) error {
	return r.UpdateVolumeGroup(ctx, m.Group.ID, func(g *VolumeGroup) error {
		if _, err := r.CurrentMove(ctx, m); err != nil || g.Epoch == m.Group.Epoch {
			return err
		}
		g.switchTo(m, l.machines[m.To].Endpoint, r.Now())
		return nil
	})
}
