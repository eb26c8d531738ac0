//go:build linux

package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// Recovery is a plan to go on without the machines that do not answer. The survivors keep their keys and
// the cluster's secret. Writes that only the lost machines have are gone.
//
// The source runs the plan as a two-phase commit, so the caller may fail at any time:
//
//  1. Each survivor writes the plan to its disk, and stops its member. So it cannot form a quorum with a
//     lost machine that returns, and accept writes that the new store lacks.
//  2. The source copies its data to a new store, of which it is the only member.
//  3. The source marks its plan as committed. It makes the survivors the list of machines, and starts the
//     new store.
//  4. Each other survivor reads that list, moves its old data to store.before-recovery, and is a spare.
//
// If the source fails before step 3, all machines drop the plan as soon as the source says so. After that,
// they complete it. If the source is lost, too, another recovery replaces the plan.
type Recovery struct {
	// Source is the survivor with the most data.
	Source trust.Machine
	// Survivors includes Source.
	Survivors, Lost []trust.Machine
	// Damaged lists the survivors whose member does not start. Their data is not used, unless no other
	// survivor has any. Source is then one of them, see Salvages.
	Damaged []trust.Machine
}

// Salvages reports whether the only data is damaged. The new store then has what [member.Salvage] can read, and
// [Node.LastDamage] on the source names the losses. A recent backup may have more.
func (r Recovery) Salvages() bool { return slices.Contains(r.Damaged, r.Source) }

// Errors of a recovery. A retry fails again.
var (
	// ErrHasQuorum means that the store works. Use [Node.Remove].
	ErrHasQuorum = errors.New("the store has a quorum")
	// ErrNoData means that no survivor has a copy of the store. Use [Restore].
	ErrNoData = errors.New("no machine in reach has the database of a member")
	// ErrRemoved means that the other machines no longer trust this one. It must join as a new machine.
	ErrRemoved = errors.New("this machine was removed from the cluster")
)

const (
	// A recovery raises the version of the list of machines to a multiple of versionsPerEpoch. So its list
	// wins against all lists of the old store.
	versionsPerEpoch = 1 << 32
	// skippedIndexes exceeds the number of writes that the source may have missed, see SkipIndexes of package member.
	skippedIndexes  = 1_000_000_000
	recoveryTimeout = 10 * time.Minute
)

// epoch grows with each recovery.
func (n *Node) epoch() uint64 { return friend.Of(n.id).Version() / versionsPerEpoch }

// position is the epoch, the term and the index of a member's last log entry. It is zero without data.
type position [3]uint64

func (p position) after(other position) bool { return slices.Compare(p[:], other[:]) > 0 }

// recoveryRecord is the content of recovery.json. No member runs while the file exists.
type recoveryRecord struct {
	Recovery
	Epoch     uint64   // of the new store
	Position  position // of the stopped member
	Committed bool     // only on the source
	Losses    []string `json:",omitempty"` // of a committed plan that salvages
	LockedOut bool     // this machine is one of the lost ones; all other fields are empty

	// Replaced is the earlier plan on this machine. Its source may have committed it, so it holds again if
	// this plan is dropped.
	Replaced *recoveryRecord `json:",omitempty"`
	// Wiped lists the survivors that had a voter, and have no data.
	Wiped []trust.Machine `json:",omitempty"`

	// Only planRecovery sets these.
	corrupt []trust.Machine // the part of Damaged whose data is bad
	empty   []trust.Machine // the survivors without data, spares included
}

func (c Config) recordFile() string { return filepath.Join(c.Dir, "recovery.json") }

// readRecord returns nil if there is no record.
func (c Config) readRecord() (r *recoveryRecord, err error) {
	text, err := os.ReadFile(c.recordFile())
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", c.recordFile(), err)
	}
	return r, nil
}

func (c Config) writeRecord(r recoveryRecord) error {
	return atomicfile.WriteFunc(c.recordFile(), func(w io.Writer) error { return json.NewEncoder(w).Encode(r) }, atomicfile.Options{Mode: 0o600, Sync: true})
}

// deleteRecord orders the deletion after the renames before it, and before the start of a member.
func (c Config) deleteRecord() error {
	if err := atomicfile.SyncDir(c.Dir); err != nil {
		return err
	}
	return errors.Join(os.Remove(c.recordFile()), atomicfile.SyncDir(c.Dir))
}

// PlanRecovery asks all machines, and changes nothing. It fails with ErrHasQuorum, ErrNoData or ErrRemoved.
func (n *Node) PlanRecovery(ctx context.Context) (Recovery, error) {
	r, err := n.planRecovery(ctx, n.id.Machines())
	return r.Recovery, err
}

func (n *Node) planRecovery(ctx context.Context, machines []trust.Machine) (r recoveryRecord, err error) {
	if n.cfg.RecoveryPort == 0 {
		return r, errors.New("cluster config: RecoveryPort is missing")
	}
	states, errs := make([]machineState, len(machines)), make([]error, len(machines))
	var asking sync.WaitGroup
	for i, m := range machines {
		asking.Go(func() { states[i], errs[i] = n.ask(ctx, m, askSurvey, recoveryRecord{}) })
	}
	asking.Wait()
	isRevoked := func(m trust.Machine) bool { // while this machine was down
		return m != n.id.Self() && slices.ContainsFunc(states, func(s machineState) bool {
			return s.Version > friend.Of(n.id).Version() && !s.Untrusted && !slices.Contains(s.Machines, m)
		})
	}
	var bestDamaged trust.Machine
	var readable position // of bestDamaged
	for i, m := range machines {
		s, err := states[i], errs[i]
		switch {
		case errors.Is(err, errNoAnswer) && m != n.id.Self(), isRevoked(m):
			r.Lost = append(r.Lost, m)
			continue
		case err != nil:
			return r, err
		case s.HasQuorum:
			return r, fmt.Errorf("%w, which %s reaches", ErrHasQuorum, m.Name)
		case s.Version > friend.Of(n.id).Version() && slices.ContainsFunc(s.Machines, func(m trust.Machine) bool { return !slices.Contains(machines, m) }):
			return r, fmt.Errorf("%s has a newer list of machines: start the recovery there", m.Name)
		case s.Damaged:
			r.Damaged = append(r.Damaged, m)
			if s.Readable != (position{}) {
				r.corrupt = append(r.corrupt, m)
			}
			if s.Readable.after(readable) {
				bestDamaged = m
				readable = s.Readable
			}
		case s.Position == position{}:
			r.empty = append(r.empty, m)
		case s.Position.after(r.Position):
			r.Source, r.Position = m, s.Position
		}
		r.Survivors, r.Epoch = append(r.Survivors, m), max(r.Epoch, s.Version/versionsPerEpoch+1, s.PlannedEpoch+1)
	}
	if r.Position == (position{}) {
		r.Source = bestDamaged
	}
	if r.Source == (trust.Machine{}) {
		return r, cmp.Or(ctx.Err(), ErrNoData)
	}
	return r, ctx.Err()
}

// Recover runs a result of PlanRecovery, and returns when the new store answers. It changes nothing if a
// machine has come or gone since then. If ctx ends, the machines complete or drop the plan by themselves.
func (n *Node) Recover(ctx context.Context, plan Recovery) error {
	if !slices.Contains(plan.Survivors, plan.Source) || !slices.Contains(plan.Survivors, n.id.Self()) {
		return errors.New("the plan is not a result of PlanRecovery on this machine")
	}
	if _, err := n.ask(ctx, plan.Source, askLead, recoveryRecord{Recovery: plan}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return wait.Until(ctx, func() error { return n.refreshFrom(ctx, plan.Source) })
}

// refreshFrom makes the client use only the given machines, and reads the list of machines.
func (n *Node) refreshFrom(ctx context.Context, machines ...trust.Machine) error {
	return errors.Join(n.client.SetEndpoints(n.endpoints(machines...)[:len(machines)]), n.id.Refresh(ctx, n.client))
}

// lead runs a plan on its source, up to the commit.
func (c *controller) lead(ctx context.Context, plan Recovery) error {
	if !c.recovering.CompareAndSwap(false, true) {
		return errors.New("another recovery is running")
	}
	defer c.recovering.Store(false)
	changed := errors.New("the machines have changed since the plan was made: try again")
	r, err := c.planRecovery(ctx, slices.Concat(plan.Survivors, plan.Lost))
	if err != nil {
		return err
	}
	if r.Source != c.id.Self() || !slices.Equal(r.Survivors, plan.Survivors) || !slices.Equal(r.Damaged, plan.Damaged) {
		return changed
	}
	r.Wiped = c.votersAmong(r.empty)
	for _, m := range r.Survivors {
		if s, err := c.ask(ctx, m, askPause, r); err != nil {
			return err
		} else if s.Position.after(r.Position) {
			return changed
		}
	}
	return c.interrupt(ctx, func() error {
		if own, err := c.cfg.readRecord(); err != nil || own == nil || own.Source != r.Source {
			return cmp.Or(err, changed)
		}
		if r.Losses, err = c.copyStore(ctx, r.Salvages()); err != nil {
			return fmt.Errorf("copy the store: %w", err)
		}
		r.Committed = true
		if err := c.cfg.writeRecord(r); err != nil {
			return err
		}
		return c.resumeRecovery(ctx)
	})
}

// pause is step 1.
func (c *controller) pause(ctx context.Context, r recoveryRecord) error {
	return c.interrupt(ctx, func() error {
		old, err := c.cfg.readRecord()
		if err != nil {
			return err
		}
		if old != nil && (old.Committed || old.Source != r.Source && slices.Contains(r.Survivors, old.Source)) {
			return fmt.Errorf("another recovery is running on %s", old.Source.Name)
		}
		s, err := c.state()
		if err != nil {
			return err
		}
		c.stopMember()
		r.Position, r.Replaced = s.Position, old
		return c.cfg.writeRecord(r)
	})
}

func (c *controller) newStore() member.Config {
	cfg := c.cfg.member(c.id.Self())
	cfg.DataDir, cfg.HoldLevel = cfg.DataDir+".recovered", c.holdStoreLevel
	return cfg
}

// editNewStore runs the new store without listeners.
func (c *controller) editNewStore(ctx context.Context, edit func(kv.Store) error) error {
	m, err := member.Open(ctx, c.newStore())
	if err != nil {
		return err
	}
	return errors.Join(edit(m), m.Close(context.WithoutCancel(ctx)))
}

// copyStore is step 2. It returns the losses of a salvage.
func (c *controller) copyStore(ctx context.Context, salvages bool) (losses []string, err error) {
	cfg := c.newStore()
	if err := os.RemoveAll(cfg.DataDir); err != nil {
		return nil, err
	}
	if salvages {
		losses, err = member.Salvage(ctx, c.cfg.dataDir(), cfg)
	} else if err = member.CopyDir(ctx, c.cfg.dataDir(), cfg); err == nil {
		err = friend.Of(new(member.Member)).SkipIndexes(ctx, cfg, skippedIndexes)
	}
	if err != nil {
		return nil, err
	}
	return losses, c.editNewStore(ctx, func(store kv.Store) error {
		if len(losses) == 0 {
			return c.id.Refresh(ctx, store) // fails for an empty learner
		}
		_, err := store.Create(ctx, sizeKey, salvagedSize, kv.CreateOptions{})
		if errors.Is(err, kv.ErrKeyExists) {
			return nil
		}
		return err
	})
}

// salvagedSize is the wanted number of members of a salvaged store that has lost its size.
const salvagedSize = "3"

// resumeRecovery completes or drops the plan on the disk. It returns nil if a member may run.
func (c *controller) resumeRecovery(ctx context.Context) error {
	r, err := c.cfg.readRecord()
	if r == nil {
		return err
	}
	c.stopMember()
	before := c.cfg.dataDir() + ".before-recovery"
	switch {
	case r.LockedOut:
		return ErrRemoved
	case r.Committed:
		err = c.switchStore(ctx, r, before)
	case c.epoch() >= r.Epoch || c.refreshFrom(ctx, r.Survivors...) == nil && c.epoch() >= r.Epoch:
		err = c.keepOldStore(r, before)
	default:
		s, unknown := c.ask(ctx, r.Source, askState, recoveryRecord{})
		if unknown != nil || s.Recovering || s.Version/versionsPerEpoch >= r.Epoch {
			return fmt.Errorf("no quorum: waiting for the recovery on %s", r.Source.Name)
		}
		return c.dropPlan(ctx, r)
	}
	if err == nil { // an open connection to a lost machine would still reach the old store
		err = c.client.SetEndpoints(c.endpoints(r.Source))
	}
	if err != nil {
		return fmt.Errorf("complete the recovery: %w", err)
	}
	return c.cfg.deleteRecord()
}

// keepOldStore moves the data away, and records it if it is bad.
func (c *controller) keepOldStore(r *recoveryRecord, before string) error {
	reason := c.Damaged()
	if r.Salvages() && r.Source == c.id.Self() {
		return c.setAside(before, Damage{Reason: cmp.Or(reason, raftstore.ErrCorrupt).Error(), Salvaged: true, Losses: r.Losses})
	}
	if slices.Contains(r.Wiped, c.id.Self()) {
		reason = raftstore.ErrOtherStorage
	}
	if reason != nil {
		return c.setAside(before, Damage{Reason: reason.Error()})
	}
	c.noteDeletedData()
	return c.moveData(before)
}

// dropPlan returns to the state before step 1.
func (c *controller) dropPlan(ctx context.Context, r *recoveryRecord) error {
	if err := os.RemoveAll(c.newStore().DataDir); err != nil {
		return err
	}
	if r.Replaced == nil {
		c.cfg.Logger.Warn("the recovery has failed, continuing with the old store")
		return c.cfg.deleteRecord()
	}
	if err := c.cfg.writeRecord(*r.Replaced); err != nil {
		return err
	}
	return c.resumeRecovery(ctx)
}

// switchStore is the rest of step 3. It can be repeated after a crash at any point.
func (c *controller) switchStore(ctx context.Context, r *recoveryRecord, before string) error {
	dir := c.newStore().DataDir
	if pending, err := member.Exists(dir); err != nil || !pending {
		return err
	}
	err := c.editNewStore(ctx, func(store kv.Store) error {
		return friend.Of(c.id).Replace(ctx, store, r.Survivors, r.Epoch*versionsPerEpoch)
	})
	if err == nil {
		err = c.keepOldStore(r, before)
	}
	if err != nil {
		return err
	}
	c.cfg.Logger.Warn("store recovered from the data of this machine", "survivors", len(r.Survivors), "lost", len(r.Lost))
	return os.Rename(dir, c.cfg.dataDir())
}

// watchForRecovery locks this machine out if the others have recovered without it. A quorum is no proof
// against that: the lost machines may return together. But a recovery follows a long silence, so with a quorum
// a machine that has answered gets the next question only after a while.
func (c *controller) watchForRecovery(ctx context.Context) {
	var mu sync.Mutex
	answered := map[trust.Machine]time.Time{} // guarded by mu while the questions run
	for first := true; c.cfg.RecoveryPort != 0; first = false {
		machines := slices.Clone(c.id.Machines())
		maps.DeleteFunc(answered, func(_ trust.Machine, at time.Time) bool { return time.Since(at) >= 30*c.interval() })
		if !first && !c.cutOff.Load() {
			machines = slices.DeleteFunc(machines, func(m trust.Machine) bool { return !answered[m].IsZero() })
			rand.Shuffle(len(machines), func(i, j int) { machines[i], machines[j] = machines[j], machines[i] })
			machines = machines[:min(len(machines), 5)]
		}
		survivors := firstOf(ctx, 1, machines, func(ctx context.Context, m trust.Machine) bool {
			s, err := c.ask(ctx, m, askState, recoveryRecord{})
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				answered[m] = time.Now()
			}
			return errors.Is(err, ErrRemoved) && s.Version/versionsPerEpoch > c.epoch()
		})
		if len(survivors) > 0 {
			err := c.interrupt(ctx, func() error { c.stopMember(); return c.cfg.writeRecord(recoveryRecord{LockedOut: true}) })
			if c.cfg.Logger.Error("the cluster has recovered without this machine", "survivor", survivors[0].Name, "err", cmp.Or(err, ErrRemoved)); err == nil {
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-wait.Beat(5 * c.interval()):
		}
	}
}
