//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// quickRound ends the copies before a planned stop.
const quickRound = 2 * time.Second

// get passes the response of another Keeper to a function. The stream ends with the error of that Keeper.
func (k *Keeper) get(ctx context.Context, machine string, limit time.Duration, query url.Values, read func(*checkedReader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // the caller may hold a lock that the fail-over needs
		for cache := k.cache.Load(); cache != nil && wait.Sleep(ctx, time.Second) == nil; {
			if _, isUp := cache.Machine(machine); !isUp {
				cancel(errors.New(cache.MachineName(machine) + " is down"))
			}
		}
	}()
	return transfer.Get(ctx, k.Registry, k.Transport, machine, query.Encode(), limit, func(r io.Reader, response *http.Response) error {
		checked := &checkedReader{Reader: r, response: response}
		err := read(checked)
		if ctx.Err() == nil && checked.failure.Load() != nil { // the cause, not its effect
			return *checked.failure.Load()
		}
		return err
	})
}

type checkedReader struct {
	io.Reader
	response *http.Response
	failure  atomic.Pointer[error]
	isCut    atomic.Bool // the failure is of the connection, and not of the source
}

func (r *checkedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		if text, _ := url.QueryUnescape(r.response.Trailer.Get(errorTrailer)); text != "" {
			err = errors.New("on the source: " + text)
		}
	} else if err != nil {
		r.isCut.Store(true)
	}
	if err != nil && err != io.EOF {
		r.failure.Store(&err)
	}
	return n, err
}

// fetch copies a snapshot from a machine. If the difference fails twice, or the present copy is damaged, it copies
// the whole. The caller holds the lock.
func (k *Keeper) fetch(ctx context.Context, machine, name string, isDamaged bool, report func(int64)) (err error) {
	id := parse(name).group
	all, err := k.list(ctx, id)
	switch aside := id + "/work-" + epoch.Name(); {
	case err != nil:
		return err
	case all[name].name == "":
	case !isDamaged:
		_, err := k.Disk.Version(name)
		return err
	default: // a damaged copy is better than none
		if err := k.Disk.Rename(name, aside); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, k.Disk.Rename(aside, name))
			}
		}()
	}
	query := url.Values{"group": {id}, "send": {name}, "for": {k.self}}
	k.with(id, func(l *local) {
		if !isDamaged && l.failures%3 < 2 {
			query["have"] = slices.Collect(maps.Keys(all))
		}
	})
	return k.get(ctx, machine, silence.Limit, query, func(r *checkedReader) error {
		err := k.Disk.Receive(ctx, r, name, report)
		k.with(id, func(l *local) {
			switch {
			case err == nil:
				l.failures = 0
			case !r.isCut.Load(): // a cut link says nothing about the parent
				l.failures++
			}
		})
		return err
	})
}

// pull makes this machine a holder with the latest snapshot of a group, and returns that. If fresh is set, the source
// first takes one. The function runs while the snapshot cannot go away.
func (k *Keeper) pull(ctx context.Context, id string, fresh bool, report func(int64), use func(snapshot string) error) error {
	return k.current(ctx, id, func(g record.VolumeGroup) (err error) {
		if g.Machine == k.self || g.Epoch == "" {
			return errMoved
		}
		for _, v := range g.Volumes {
			err = cmp.Or(err, k.Disk.Expect(ctx, v))
		}
		name := g.Latest
		if err == nil && (fresh || name == "") {
			name, err = k.ask(ctx, g.Machine, silence.Limit, url.Values{"group": {id}, "take": {"1"}})
		}
		if err == nil && parse(name).epoch != g.Epoch {
			err = errMoved
		}
		if err == nil {
			err = k.fetch(ctx, g.Machine, name, k.hasDamage(g), report)
		}
		if err == nil {
			err = k.record(ctx, g, parse(name))
		}
		if err != nil {
			return err
		}
		return use(name)
	})
}

var errDamaged = errors.New("the copy differs from the source")

// record makes a snapshot the copy of this machine. It fails if the copy was found damaged after g was read: a
// difference inherits the damage.
func (k *Keeper) record(ctx context.Context, g record.VolumeGroup, s subvolume) error {
	var inherits bool
	wasDamaged := k.hasDamage(g)
	err := k.update(ctx, g, func(g *record.VolumeGroup) {
		inherits = k.hasDamage(*g) && !wasDamaged
		if !inherits {
			lacksVolumes := k.checkComplete(s.name, g.Volumes) != nil
			transition.Copied(g, record.Holder{Machine: k.self, Snapshot: s.name, Time: s.time, Releases: k.releasesOf(s.name), Filling: lacksVolumes})
		}
	})
	if inherits {
		return errDamaged
	}
	return err
}

func (k *Keeper) hasDamage(g record.VolumeGroup) bool {
	return g.Holder(k.self) != nil && g.Holder(k.self).Damaged
}

// checkComplete fails unless a subvolume has all volumes.
func (k *Keeper) checkComplete(name string, want []unit.Volume) error {
	has, err := k.Disk.Volumes(name)
	for _, v := range want {
		if err == nil && !slices.ContainsFunc(has, func(o unit.Volume) bool { return o.Name == v.Name }) {
			return fmt.Errorf("the data is from before %s has joined its group. Run fleetctl volume restore --to DIR and import the files, or forget that volume", v.Name)
		}
	}
	return err
}

// follow is the job of a holder.
func (k *Keeper) follow(ctx context.Context, g record.VolumeGroup) error {
	h := g.Holder(k.self)
	if h == nil || g.Latest == "" || g.Fault != "" {
		return nil
	}
	if g.Auto && h.Snapshot != "" && k.Disk.Spare() < 0 {
		return k.giveUpCopy(ctx, g)
	}
	if h.Snapshot == g.Latest && !h.Filling && h.Error == "" && h.Lacks.IsZero() {
		if _, err := k.Disk.Version(h.Snapshot); err == nil { // a pool can fail under idle data, too
			return nil
		}
	}
	var err error
	if g.Auto {
		err = k.pullIntoSpareRoom(ctx, g)
	} else {
		err = k.pull(ctx, g.ID, false, func(int64) {}, func(string) error { return nil })
	}
	if errors.Is(err, errNoSpareRoom) && h.Snapshot != "" { // the source would keep that snapshot for ever
		return k.giveUpCopy(ctx, g)
	}
	if err == nil || ctx.Err() != nil || errors.Is(err, errDamaged) {
		return err
	}
	return errors.Join(err, k.update(ctx, g, func(g *record.VolumeGroup) {
		transition.CopyFailed(g, k.self, textOf(err), errors.Is(err, syscall.EROFS), time.Now().UTC())
	}))
}
