//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file reads the data for a restore from another application, see record.RestoreSource. For the present data:
//
//  1. Each machine of the source takes a snapshot of its groups, and a stamp of its volumes outside the pool.
//  2. The target copies each volume under its new name. If it takes a whole snapshot of its own pool, it clones that.
//  3. Each machine checks its stamp. Its snapshots go when the move has left the phase "preparing".
//
// No record of the source changes. From here on, the restore is like any other.

// Loans gives the files of one volume to another. transfer.Pooled implements and documents it.
type Loans interface {
	SendVolume(ctx context.Context, w io.Writer, snapshot string, v unit.Volume) error
	ReceiveVolume(ctx context.Context, r io.Reader, dir, volume string) error
	FillAs(ctx context.Context, dir, from string, to unit.Volume, fill transfer.Filler) error
	RenameVolumes(name string, next map[string]unit.Volume) error
}

// loan is the data of a source, on the machine of the target.
type loan struct {
	*Keeper
	m      record.Move
	time   time.Time         // of the oldest data
	fills  []transfer.Filler // for each pair
	stamps map[string]string // by machine, for the present data
	local  []string          // for each pair: the snapshot of this machine that has it, or ""
}

// restoreFrom makes the next epoch, or downloads the volumes beside their places. The new data has an empty mark: the
// jobs of the target have not run on it, and those of the source mean nothing here.
func (k *Keeper) restoreFrom(ctx context.Context, m record.Move, groups record.VolumeGroups, progress func(record.MoveProgress)) error {
	l := &loan{Keeper: k, m: m, stamps: map[string]string{}}
	if err := l.begin(ctx, groups, progress); err != nil {
		return err
	}
	source := m.Group.Source
	origin := "application " + string(source.Application)
	var before, now int64
	report := func(bytes int64) {
		now = max(now, before+bytes)
		progress(record.MoveProgress{Step: "reading the data of " + string(source.Application), Done: now})
	}
	report(0)
	if m.Group.ID != "" {
		return k.makeNext(ctx, m, origin, l.time, func(next string) error {
			if snapshot := l.wholeSnapshot(); snapshot != "" {
				return l.clone(ctx, snapshot, next)
			}
			err := k.subvolume(next)(ctx, report, func(ctx context.Context, dir string) (err error) {
				for i := 0; err == nil && i < len(l.fills); i++ {
					err = l.fill(ctx, i, dir)
				}
				return cmp.Or(err, k.Disk.WriteMark(next, []byte("{}")))
			})
			return cmp.Or(l.checkStamps(ctx), err)
		})
	}
	return k.locked(ctx, filesLock, func() (err error) {
		marks := map[string]record.Mark{}
		for i := 0; err == nil && i < len(l.fills); i++ {
			before = now
			marks[m.Volumes[i].Name] = record.Mark{}
			err = k.Disk.Fetch(ctx, m.Volumes[i], false, report, func(ctx context.Context, dir string) error { return l.fill(ctx, i, dir) })
		}
		if err := cmp.Or(l.checkStamps(ctx), err); err != nil {
			return err
		}
		return k.nameOrigin(ctx, m, origin, l.time, marks)
	})
}

// wholeSnapshot returns the snapshot of this machine whose volumes are exactly those of the pairs, or "".
func (l *loan) wholeSnapshot() string {
	if len(slices.Compact(slices.Clone(l.local))) != 1 || l.local[0] == "" {
		return ""
	}
	var has, wanted []string
	volumes, err := l.Disk.Volumes(l.local[0])
	for _, v := range volumes {
		has = append(has, v.Name)
	}
	for _, p := range l.m.Group.Source.Pairs {
		wanted = append(wanted, p.From)
	}
	slices.Sort(has)
	slices.Sort(wanted)
	if err != nil || !slices.Equal(has, wanted) { // the copy reports the error
		return ""
	}
	return l.local[0]
}

// clone makes the next epoch in a time that does not depend on the files.
func (l *loan) clone(ctx context.Context, snapshot, next string) error {
	defer l.pin(snapshot)()
	names := map[string]unit.Volume{}
	for i, p := range l.m.Group.Source.Pairs {
		names[p.From] = l.m.Volumes[i]
	}
	return l.locked(ctx, l.m.Group.ID, func() error {
		if err := l.Disk.Clone(ctx, snapshot, next, false); err != nil {
			return err
		}
		if err := l.Disk.RenameVolumes(next, names); err != nil {
			return err
		}
		if err := l.Disk.WriteMark(next, []byte("{}")); err != nil {
			return err
		}
		_, err := l.Disk.Version(next) // it flushes
		return err
	})
}

// fill puts the volume of a pair into a folder. The move has the volumes in the order of the pairs.
func (l *loan) fill(ctx context.Context, i int, dir string) error {
	from := l.m.Group.Source.Pairs[i].From
	if err := l.Disk.FillAs(ctx, dir, from, l.m.Volumes[i], l.fills[i]); err != nil {
		return fmt.Errorf("volume %s: %w", from, err)
	}
	return nil
}

// begin chooses the data. It does step 1.
func (l *loan) begin(ctx context.Context, groups record.VolumeGroups, progress func(record.MoveProgress)) error {
	pairs := l.m.Group.Source.Pairs
	switch o := l.m.Group.RestoreOptions; {
	case o.Kept != "":
		kept, _, err := groups.Kept(o.Kept)
		l.time = kept.Time
		for _, p := range pairs {
			l.fills = append(l.fills, l.borrow(kept.Machine, p.From))
			if kept.Machine == l.self {
				l.local = append(l.local, kept.Snapshot)
			}
		}
		return err
	case !o.At.IsZero():
		progress(record.MoveProgress{Step: stepLooking})
		return l.findBackups(ctx, groups)
	}
	l.time = l.Registry.Now()
	for _, p := range pairs {
		l.fills = append(l.fills, l.borrow(p.Machine, p.From))
		snapshot := ""
		if g := groups.Of(p.From, l.self); p.Machine == l.self && g.ID != "" {
			snapshot = lentOf(g.ID, l.m)
		}
		l.local = append(l.local, snapshot)
		if _, isAsked := l.stamps[p.Machine]; isAsked {
			continue
		}
		stamp, err := l.ask(ctx, p.Machine, silence.Limit, url.Values{"group": {""}, "lend": {l.m.Batch}})
		if err != nil {
			return err
		}
		l.stamps[p.Machine] = stamp
	}
	return nil
}

// findBackups takes one backup for all volumes of a group, even if a later one arrives meanwhile.
func (l *loan) findBackups(ctx context.Context, groups record.VolumeGroups) error {
	records, errRecords := l.Registry.Volumes(ctx)
	repository, _, err := l.repository(ctx)
	if err := cmp.Or(errRecords, err); err != nil {
		return err
	}
	times := map[string]time.Time{} // by the ID of a group
	for _, p := range l.m.Group.Source.Pairs {
		v, _ := record.FindVolume(records, p.From, p.Machine) // without it, no backup is found
		g := groups.For(v)
		q := record.Move{Volumes: []unit.Volume{{Name: p.From}}}
		q.Group.At = cmp.Or(times[g.ID], l.m.Group.At)
		backup, _, err := l.findBackup(ctx, q, g)
		if err != nil {
			return fmt.Errorf("volume %s: %w", p.From, err)
		}
		if g.ID != "" {
			times[g.ID] = backup.Time
		}
		if l.time.IsZero() || backup.Time.Before(l.time) {
			l.time = backup.Time
		}
		l.fills = append(l.fills, func(ctx context.Context, dir string) error {
			err := repository.Restore(ctx, backup.Part(transfer.Folder(p.From)), dir, func(restic.Step) {})
			if loss, isLoss := errors.AsType[*restic.LossError](err); isLoss {
				return fmt.Errorf("%v. To take an earlier backup, repeat fleetctl application restore with an earlier --at", describeLoss(loss))
			}
			return err
		})
	}
	return nil
}

// borrow returns the Filler for step 2.
func (l *loan) borrow(machine, volume string) transfer.Filler {
	query := url.Values{"group": {""}, "lend": {l.m.Batch}, "volume": {volume}}
	return func(ctx context.Context, dir string) error {
		if machine != l.self {
			return l.get(ctx, machine, silence.Limit, query, func(r *checkedReader) error { return l.Disk.ReceiveVolume(ctx, r, dir, volume) })
		}
		r, w := io.Pipe()
		defer r.Close()
		go func() { w.CloseWithError(l.serve(ctx, w, query)) }()
		return l.Disk.ReceiveVolume(ctx, r, dir, volume)
	}
}

// checkStamps does step 3. Its error also explains a copy that a write has ended.
func (l *loan) checkStamps(ctx context.Context) error {
	for machine, stamp := range l.stamps {
		if stamp == "" {
			continue
		}
		if _, err := l.ask(ctx, machine, silence.Limit, url.Values{"group": {""}, "lend": {l.m.Batch}, "stamp": {stamp}}); err != nil {
			return err
		}
	}
	return nil
}

// isLent reports whether a move still reads a subvolume.
func isLent(s subvolume, m record.Move) bool {
	return m.Group.Source != nil && m.Phase == record.MovePreparing && s.name == lentOf(s.group, m)
}

func lentOf(id string, m record.Move) string { return id + "/work-" + strings.ToLower(m.Batch) }

// lend is the part of the source. A request names a move, and gets only the volumes of its pairs.
func (k *Keeper) lend(ctx context.Context, w io.Writer, query url.Values) error {
	moves, errMoves := k.Registry.Moves(ctx)
	groups, errGroups := k.Registry.VolumeGroups(ctx)
	records, errRecords := k.Registry.Volumes(ctx)
	if err := cmp.Or(errMoves, errGroups, errRecords); err != nil {
		return err
	}
	i := slices.IndexFunc(moves, func(m record.Move) bool {
		return m.Batch == query.Get("lend") && m.Phase == record.MovePreparing && m.Group.Source != nil
	})
	if i < 0 {
		return errors.New("no restore is reading this data")
	}
	m := moves[i]
	var inPlace []record.Volume
	for _, p := range m.Group.Source.Pairs {
		v, exists := record.FindVolume(records, p.From, k.self)
		g := groups.Of(p.From, k.self)
		var err error
		switch isAsked := query.Get("volume") == p.From; {
		case query.Has("volume") && !isAsked:
		case isAsked && m.Group.Kept != "":
			kept, _, err := groups.Kept(m.Group.Kept)
			if err != nil {
				return err
			}
			defer k.pin(kept.Snapshot)()
			return k.Disk.SendVolume(ctx, w, kept.Snapshot, unit.Volume{Name: p.From})
		case p.Machine != k.self:
		case !exists || v.Forgotten:
			return fmt.Errorf("volume %s: %w", p.From, errMoved)
		case isAsked && g.ID != "":
			return k.Disk.SendVolume(ctx, w, lentOf(g.ID, m), placeOf(v))
		case isAsked:
			return k.Disk.SendVolume(ctx, w, "", placeOf(v))
		case g.ID != "":
			err = k.snapshotFor(ctx, g.ID, m)
		default:
			inPlace = append(inPlace, v)
		}
		if err != nil {
			return fmt.Errorf("volume %s: %w", p.From, err)
		}
	}
	if query.Has("volume") {
		return errors.New("the restore does not read this volume here")
	}
	return k.writeStamp(ctx, w, inPlace, query.Get("stamp"))
}

// snapshotFor takes the one snapshot of a group that a move reads.
func (k *Keeper) snapshotFor(ctx context.Context, id string, m record.Move) error {
	return k.current(ctx, id, func(g record.VolumeGroup) error {
		all, err := k.list(ctx, id)
		if err != nil || all[lentOf(id, m)].name != "" {
			return err
		}
		if _, err := k.open(ctx, g); err != nil {
			return err
		}
		return k.Disk.Clone(ctx, liveOf(g), lentOf(id, m), true)
	})
}

// writeStamp writes a text that changes with the files of some volumes. It fails if that differs from an earlier one.
func (k *Keeper) writeStamp(ctx context.Context, w io.Writer, volumes []record.Volume, earlier string) error {
	var all, names []string
	var hasChanged bool
	for _, v := range volumes {
		stamp, err := k.Disk.Stamp(ctx, placeOf(v), v.Epoch)
		if err != nil && !errors.Is(err, filetree.ErrChanged) {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		hasChanged = hasChanged || err != nil
		all = append(all, stamp)
		names = append(names, v.Name)
	}
	stamp := strings.Join(all, ",")
	differs := earlier != "" && earlier != stamp
	if hasChanged || differs {
		const text = "the files of %s have changed while they were read, and only the pool has snapshots: apply their unit with Copies=1, or take a backup with fleetctl application restore --at TIME"
		return fmt.Errorf(text, cmp.Or(strings.Join(names, ", "), "the source"))
	}
	_, err := io.WriteString(w, stamp)
	return err
}
