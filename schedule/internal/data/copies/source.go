//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/record"
)

// lateAfter is the time that a write may wait before its holder is behind.
const lateAfter = 2 * time.Minute

var errMoved = errors.New("the data has changed its place")

// faultError means that no unit can write the live data.
type faultError struct{ error }

func (e faultError) Unwrap() error { return e.error }

// open returns the version of the live data of a group. The caller holds its lock.
func (k *Keeper) open(ctx context.Context, g record.VolumeGroup) (version uint64, _ error) {
	if g.Machine != k.self || g.Epoch == "" {
		return 0, errMoved
	}
	if err := k.checkPool(); err != nil {
		return 0, faultError{err}
	}
	all, err := k.list(ctx, g.ID)
	if next := nextOf(g.ID, g.Epoch); all[next].name != "" {
		err = k.Disk.Rename(next, liveOf(g))
	} else if err == nil && all[liveOf(g)].name == "" {
		err = errors.New("the pool lacks its data")
	}
	if err != nil {
		return 0, faultError{err}
	}
	switch version, err = k.Disk.Version(liveOf(g)); {
	case errors.Is(err, syscall.EROFS): // before the next look of Watch
		return 0, faultError{agentparts.ErrPoolBroken}
	case err == nil && version < parse(g.Latest).version:
		return 0, faultError{errors.New("the pool has an old copy of its data")}
	}
	return version, err
}

// openWithMark is open for a snapshot, which needs the present mark.
func (k *Keeper) openWithMark(ctx context.Context, g record.VolumeGroup, isFresh bool) (version uint64, _ error) {
	version, err := k.open(ctx, g)
	if err != nil {
		return version, err
	}
	hasWritten, err := k.updateMark(ctx, g, isFresh)
	if err != nil || !hasWritten {
		return version, err
	}
	return k.open(ctx, g)
}

// snapshot makes a snapshot of live data, and returns its name. The caller holds the lock.
func (k *Keeper) snapshot(ctx context.Context, live, kind string) (name string, err error) {
	s := parse(live)
	work := s.group + "/work-" + epoch.Name()
	s.time = k.Registry.Now()
	if err := k.Disk.Clone(ctx, live, work, true); err != nil {
		return "", err
	}
	if s.version, err = k.Disk.Version(work); err != nil {
		return "", err
	}
	return s.as(kind), k.Disk.Rename(work, s.as(kind))
}

// take makes VolumeGroup.Latest a snapshot with all writes so far, and returns it. For unchanged data it writes nothing.
func (k *Keeper) take(ctx context.Context, id string) (latest string, err error) {
	return k.takeWithMark(ctx, id, true)
}

// takeWithMark is take with the option of updateMark.
func (k *Keeper) takeWithMark(ctx context.Context, id string, isFresh bool) (latest string, err error) {
	err = k.current(ctx, id, func(g record.VolumeGroup) error {
		begin := time.Now()
		stamp := k.Registry.Now()
		version, err := k.openWithMark(ctx, g, isFresh)
		all, _ := k.list(ctx, id) // open has the error
		if latest = g.Latest; err == nil && (all[latest].name == "" || all[latest].version != version) {
			if err = k.Disk.Describe(ctx, liveOf(g)); err == nil {
				latest, err = k.snapshot(ctx, liveOf(g), "snap")
			}
		}
		if errors.Is(err, errMoved) || ctx.Err() != nil {
			return cmp.Or(ctx.Err(), err)
		}
		if err != nil && k.lookAtPool(ctx).fault != nil { // this write has broken the pool
			err = faultError{agentparts.ErrPoolBroken}
		}
		// The new writes are from after the last look.
		since := stamp.Add(-k.Interval)
		k.with(id, func(l *local) {
			if g.Latest != "" && !l.checked.IsZero() {
				since = stamp.Add(l.checked.Sub(begin))
			}
		})
		_, isFault := errors.AsType[faultError](err)
		errRecord := k.update(ctx, g, func(g *record.VolumeGroup) {
			if err != nil {
				transition.SourceFailed(g, k.Machine.Endpoint, textOf(err), isFault)
			} else {
				transition.SnapshotTaken(g, k.Machine.Endpoint, latest, since)
			}
		})
		if errRecord == nil && (err == nil || isFault) {
			k.with(id, func(l *local) { l.checked = begin })
		}
		return cmp.Or(err, errRecord)
	})
	return latest, err
}

// snapshots returns the job that calls take once in each interval.
func (k *Keeper) snapshots() job {
	var next time.Time
	return func(ctx context.Context, g record.VolumeGroup) (err error) {
		// A snapshot in the first moments of an epoch would delay the start of the units.
		if next.IsZero() && g.Latest == "" {
			err = wait.Sleep(ctx, min(k.Interval, 3*time.Second))
		}
		if err == nil && (g.Latest == "" || g.Fault != "" || !time.Now().Before(next)) {
			next = time.Now().Add(wait.UntilBeat(k.Interval) - k.Interval/10)
			_, err = k.takeWithMark(ctx, g.ID, false)
		}
		return err
	}
}

// judgements returns the job that sets Holder.Behind. It never touches the disk, and takes no lock.
func (k *Keeper) judgements() job {
	begun := time.Now()
	return func(ctx context.Context, g record.VolumeGroup) error {
		var checked time.Time
		k.with(g.ID, func(l *local) { checked = l.checked })
		isLate := func(t time.Time) bool { return !t.IsZero() && time.Since(t) >= lateAfter }
		isStuck := isLate(begun) && (checked.IsZero() || isLate(checked))
		isBehind := func(h record.Holder) bool {
			hasWaited := !h.Lacks.IsZero() && k.Registry.Now().Sub(h.Lacks).Abs() >= lateAfter // a clock may have jumped back
			// A source that boots without its data never looks for writes. It must not spoil the copies.
			isOverdue := hasWaited && !checked.IsZero()
			staysBehind := h.Behind && checked.Before(begun)
			return isStuck || isOverdue || staysBehind
		}
		isWrong := func(h record.Holder) bool { return h.Behind != isBehind(h) }
		if g.Fault != "" || !slices.ContainsFunc(g.Holders, isWrong) && (!isStuck || g.Stuck != "") {
			return nil
		}
		return k.update(ctx, g, func(g *record.VolumeGroup) { transition.HoldersJudged(g, isBehind, isStuck) })
	}
}

// Flush waits until the current holders that are up have all writes. Call it after the units have stopped.
func (k *Keeper) Flush(ctx context.Context) (err error) {
	cache := k.cache.Load()
	if cache == nil {
		return nil
	}
	for _, g := range cache.VolumeGroups() {
		if g.Machine == k.self && g.Holders != nil {
			_, failed := k.take(ctx, g.ID)
			err = errors.Join(err, failed)
		}
	}
	return errors.Join(err, wait.Until(ctx, func() error {
		for _, g := range cache.VolumeGroups() {
			for _, h := range g.Holders {
				if _, isUp := cache.Machine(h.Machine); isUp && g.Machine == k.self && h.IsCurrent() && h.Snapshot != g.Latest {
					return fmt.Errorf("%s lacks the last writes of volume %s", cache.MachineName(h.Machine), g.Volumes[0].Name)
				}
			}
		}
		return nil
	}))
}

// errorTrailer has the failure of a response that has begun.
const errorTrailer = "Strake-Error"

// ServeHTTP answers the Keepers of other machines. The caller authenticates them. The query has a group, and one of:
//
//	take=1                         the result of take
//	before=UNIT&file=HASH          nothing, after takePoint
//	sizes=PLACES                   the result of serveSizes; the group is empty
//	lend=BATCH&volume=NAME         a volume for a restore; without the name, the result of writeStamp; the group is empty
//	sum=NAME                       the sum of a snapshot, or nothing if this machine lacks it
//	send=NAME&have=NAME&for=ID     the snapshot, as a difference to one of those that the other machine has
func (k *Keeper) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Trailer", errorTrailer)
	w.WriteHeader(http.StatusOK)
	w.Header().Set(errorTrailer, url.QueryEscape(textOf(k.serve(r.Context(), w, r.URL.Query()))))
}

func (k *Keeper) serve(ctx context.Context, w io.Writer, query url.Values) error {
	id, name := query.Get("group"), query.Get("sum")+query.Get("send")
	if query.Has("take") {
		latest, err := k.take(ctx, id)
		fmt.Fprint(w, latest)
		return err
	}
	if query.Has("sizes") {
		return k.serveSizes(ctx, w, query.Get("sizes"))
	}
	if query.Has("lend") {
		return k.lend(ctx, w, query)
	}
	if query.Has("before") {
		err := k.takePoint(ctx, id, query.Get("before"), query.Get("file"))
		if _, isRefused := errors.AsType[refusedError](err); isRefused {
			fmt.Fprint(w, refusedAnswer)
		}
		return err
	}
	for _, name := range append(query["have"], name) {
		defer k.pin(name)()
	}
	var all map[string]subvolume
	err := k.locked(ctx, id, func() (err error) { all, err = k.list(ctx, id); return err }) // after a sweep that has missed the pins
	switch {
	case err != nil || all[name].name == "" && query.Has("sum"):
		return err
	case all[name].name == "":
		return errors.New("the pool lacks the snapshot")
	case query.Has("sum"):
		sum, err := k.Disk.Sum(ctx, name)
		fmt.Fprint(w, sum)
		return err
	}
	var parent subvolume
	for _, name := range query["have"] {
		if s := all[name]; s.kind == "snap" && (s.time.After(parent.time) || s.covers(parent)) {
			parent = s
		}
	}
	k.with(id, func(l *local) { l.sent[query.Get("for")] = name })
	return k.Disk.Send(ctx, w, name, parent.name)
}

// ask returns the answer of a machine to a short request.
func (k *Keeper) ask(ctx context.Context, machine string, silence time.Duration, query url.Values) (string, error) {
	var text strings.Builder
	if machine == k.self {
		err := k.serve(ctx, &text, query)
		return text.String(), err
	}
	err := k.get(ctx, machine, silence, query, func(r *checkedReader) error { _, err := io.Copy(&text, r); return err })
	return text.String(), err
}
