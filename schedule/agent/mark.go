package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// marks compares the volumes of this machine with their records, and marks them. See package epoch. Its methods
// run in chores.
type marks struct {
	registry *recordstore.Registry
	marker   unit.Containers // may be nil
	pool     agentparts.Pool // may be nil
	machine  string
	alone    bool
	log      *slog.Logger

	mu wait.Mutex // held from the read of a record without an epoch until its write
	// unconfirmed has the marks whose record may still be written, by volume. A retry must use the same. Guarded by mu.
	unconfirmed map[string]string
}

// dataLook is the result of a look at the volumes of a unit.
type dataLook struct {
	epochs     map[string]string // by volume; immutable
	isComplete bool              // epochs has all that the records will ever have
	isCalm     bool              // no look is needed soon
	fault      stored.DataFault
	unattached stored.DataFault // result of attach
	isDoubtful bool             // the start of the unit may end the fault
}

// look reads the store only if the last look was incomplete, or a volume differs from it. After an error, the
// result is for the epochs of the last look.
func (m *marks) look(ctx context.Context, u record.Unit, s unit.State, last dataLook) (dataLook, error) {
	l := dataLook{epochs: last.epochs, isComplete: last.isComplete}
	if m.alone || last.isComplete && s.Name != "" && !m.isPruned(ctx, u, s, last) {
		if m.alone {
			_ = m.attach(ctx, u, s, &l) // only the store gives errors
		}
		m.compareAll(ctx, u, s, &l)
		if l.isCalm = l.fault.Volume == ""; m.alone || l.isCalm {
			return l, nil
		}
	}
	records, err := m.records(ctx)
	var groups record.VolumeGroups
	if err == nil && m.pool != nil {
		groups, err = m.registry.VolumeGroups(ctx)
	}
	if err != nil {
		m.compareAll(ctx, u, s, &l)
		return l, err
	}
	l = dataLook{epochs: livesOf(groups, u, m.machine), isComplete: true}
	if err := m.attach(ctx, u, s, &l); err != nil {
		if s.Name != "" { // it would start without the store
			m.compareAll(ctx, u, s, &l)
		}
		return l, err
	}
	var open []record.Volume
	for _, v := range u.Profile.Volumes {
		i := slices.IndexFunc(records, func(c record.Volume) bool { return c.Name == v.Name && !c.Forgotten })
		if i < 0 {
			l.isComplete = l.isComplete && v.ReadOnly
		} else if _, hasPlace := records[i].Place(); hasPlace && !epoch.IsLive(l.epochs[v.Name]) {
			l.epochs[v.Name] = records[i].Epoch
			if epoch.IsOpen(records[i].Epoch) && (s.IsActive() || !m.marker.MayMount(unit.Unit{Name: u.Name, File: u.File}, v)) {
				open = append(open, records[i])
			}
		}
	}
	m.compareAll(ctx, u, s, &l)
	for _, c := range open {
		if l.fault.Volume != "" && c.Epoch != epoch.Any { // compareAll may not have come to it
			continue
		}
		if mark, err := m.adopt(ctx, c.Name); err == nil {
			l.epochs[c.Name] = mark
		} else if !errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil {
			m.log.Warn("failed to mark a volume, retrying", "volume", c.Name, "err", err)
		}
	}
	for _, recorded := range l.epochs {
		l.isComplete = l.isComplete && !epoch.IsOpen(recorded)
	}
	l.isCalm = l.isComplete && l.fault.Volume == ""
	return l, nil
}

// isPruned reports whether Podman has forgotten a volume in the pool. Its files are there, but it needs an attach.
func (m *marks) isPruned(ctx context.Context, u record.Unit, s unit.State, l dataLook) bool {
	return s.IsDown() && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool {
		if !epoch.IsLive(l.epochs[v.Name]) {
			return false
		}
		_, _, err := m.marker.InspectVolume(ctx, v)
		return errors.Is(err, fs.ErrNotExist)
	})
}

// attach brings the live data of the pool to the places of a unit that does not run.
func (m *marks) attach(ctx context.Context, u record.Unit, s unit.State, l *dataLook) error {
	for _, v := range u.Profile.Volumes {
		if live := l.epochs[v.Name]; epoch.IsLive(live) && (s.Name == "" || s.IsDown()) && m.pool != nil {
			fault, err := m.pool.Attach(ctx, live, v, m.alone)
			if err != nil {
				return err
			}
			l.unattached = cmp.Or(l.unattached, poolFault(v, fault))
		}
	}
	return nil
}

func poolFault(v unit.Volume, err error) stored.DataFault {
	if err == nil {
		return stored.DataFault{}
	}
	if errors.Is(err, agentparts.ErrPoolBroken) {
		return stored.DataFault{Volume: v.Name, Code: code.DataUnwritable, Reason: "is in a broken pool"}
	}
	return stored.DataFault{Volume: v.Name, Code: code.DataNotInPool, Reason: "does not come from the pool: " + err.Error()}
}

// compareAll sets the fault of a look. A certain fault comes before a doubtful one.
func (m *marks) compareAll(ctx context.Context, u record.Unit, s unit.State, l *dataLook) {
	if l.fault, l.isDoubtful = l.unattached, false; l.fault.Volume != "" {
		return
	}
	for _, v := range u.Profile.Volumes {
		recorded, isKnown := l.epochs[v.Name]
		if !isKnown {
			continue
		}
		if fault := m.compare(ctx, v, recorded); fault.Volume != "" {
			l.fault = fault
			l.isDoubtful = !s.IsActive() && fault.MovedTo == "" && !epoch.IsLive(recorded) && m.marker.MayMount(unit.Unit{Name: u.Name, File: u.File}, v)
			if !l.isDoubtful {
				return
			}
		}
	}
}

func (m *marks) compare(ctx context.Context, v unit.Volume, recorded string) stored.DataFault {
	if epoch.IsLive(recorded) && m.pool != nil {
		return poolFault(v, m.pool.Shows(ctx, recorded, v))
	}
	mark, err := m.read(ctx, v)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		if recorded == "" || recorded == epoch.Any {
			return stored.DataFault{}
		}
		return stored.DataFault{Volume: v.Name, Code: code.DataUnreadable, Reason: "cannot be read: " + err.Error(), Unreadable: true}
	}
	difference := epoch.Compare(recorded, mark, err == nil)
	if difference.Code == "" {
		return stored.DataFault{}
	}
	fault := stored.DataFault{Volume: v.Name, Code: difference.Code, Reason: difference.Reason}
	fault.GivenUp = difference.IsGivenUp
	if difference.MovedTo != "" {
		fault.MovedTo = m.registry.MachineName(ctx, difference.MovedTo)
	}
	return fault
}

func (m *marks) read(ctx context.Context, v unit.Volume) (string, error) {
	mark, err := m.marker.VolumeMark(ctx, v)
	if errors.Is(err, errors.ErrUnsupported) {
		return epoch.Unmarked, nil
	}
	return mark, err
}

// records returns the records of this machine.
func (m *marks) records(ctx context.Context) ([]record.Volume, error) {
	all, err := m.registry.Volumes(ctx)
	return slices.DeleteFunc(all, func(c record.Volume) bool { return c.Machine != m.machine }), err
}

// adopt gives a volume its epoch, unless the look of another unit was faster, and returns it.
func (m *marks) adopt(ctx context.Context, name string) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	records, err := m.records(ctx)
	i := slices.IndexFunc(records, func(c record.Volume) bool { return c.Name == name && !c.Forgotten })
	switch {
	case err != nil || i < 0:
		return "", cmp.Or(err, fs.ErrNotExist)
	case !epoch.IsOpen(records[i].Epoch):
		delete(m.unconfirmed, name)
		return records[i].Epoch, nil
	}
	removals, err := m.registry.Removals(ctx)
	if err != nil || slices.ContainsFunc(removals, func(r record.Removal) bool { return r.Erases(name, m.machine) }) {
		return "", cmp.Or(err, fs.ErrNotExist) // the files are those of a deleted application
	}
	place, _ := records[i].Place()
	m.unconfirmed[name] = cmp.Or(m.unconfirmed[name], epoch.New(time.Now()))
	mark, err := m.write(ctx, place, m.unconfirmed[name])
	if err == nil {
		delete(m.unconfirmed, name)
	}
	return mark, err
}

// write marks the files of a volume, and then records the mark.
func (m *marks) write(ctx context.Context, v unit.Volume, mark string) (string, error) {
	err := m.marker.MarkVolume(ctx, v, mark)
	if errors.Is(err, errors.ErrUnsupported) {
		mark, err = epoch.Unmarked, nil
	}
	if err != nil {
		return "", err
	}
	return mark, m.registry.SetEpoch(ctx, v.Name, m.machine, mark)
}

// eachTaken calls a function for each volume that a move takes from its source.
func (m *marks) eachTaken(ctx context.Context, move record.Move, do func(record.Volume, unit.Volume) error) error {
	var all []record.Volume
	if m.marker == nil || procedure.KindOf(move) != procedure.CopyFiles {
		return nil
	}
	err := persist(ctx, func() (err error) {
		all, err = m.registry.Volumes(ctx)
		return err
	})
	for _, c := range all {
		if place, hasPlace := c.Place(); err == nil && hasPlace && c.Machine == move.From && move.Takes(c.Name) {
			err = do(c, place)
		}
	}
	return err
}

// checkSource keeps a move from passing other files off as the data.
func (m *marks) checkSource(ctx context.Context, move record.Move) error {
	return m.eachTaken(ctx, move, func(c record.Volume, place unit.Volume) error {
		groups, err := m.registry.VolumeGroups(ctx)
		if err != nil {
			return err
		}
		if g := groups.Of(c.Name, m.machine); g.ID != "" {
			c.Epoch = epoch.Live(g.ID, g.Epoch)
		}
		if fault := m.compare(ctx, place, c.Epoch); fault.Volume != "" && !c.Forgotten {
			return fmt.Errorf("on the source: %s; see: fleetctl volume accept --help", fault)
		}
		return nil
	})
}

// markCopies gives new epochs to the volumes that have arrived.
func (m *marks) markCopies(ctx context.Context, move record.Move) error {
	return m.eachTaken(ctx, move, func(c record.Volume, place unit.Volume) error {
		if c.Forgotten {
			return nil
		}
		_, err := m.write(ctx, place, epoch.New(time.Now()))
		if errors.Is(err, fs.ErrNotExist) { // a part that has never been written
			err = m.registry.SetEpoch(ctx, c.Name, m.machine, "")
		}
		if err != nil {
			return fmt.Errorf("mark volume %s: %w", c.Name, err)
		}
		return nil
	})
}

// markLeft marks the copies that a move has left on this machine. A store from a backup may name them again.
func (m *marks) markLeft(ctx context.Context, move record.Move) error {
	return m.eachTaken(ctx, move, func(c record.Volume, place unit.Volume) error {
		mark, err := m.read(ctx, place)
		if err == nil && (c.Forgotten || move.Phase == record.MoveStarting) && mark != epoch.Unmarked && (mark == c.Epoch || mark == "" && epoch.IsOpen(c.Epoch)) {
			err = m.marker.MarkVolume(ctx, place, epoch.Left(move.To))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil {
			m.log.Warn("failed to mark an old copy", "volume", c.Name, "err", err)
		}
		return nil
	})
}
