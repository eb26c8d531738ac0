package engine

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// chronicleDelay lets the changes of single units gather, so that one command makes one release.
const chronicleDelay = 3 * time.Second

// chronicle keeps the histories of the applications true while its engine leads. If an application at rest differs
// from its present release, it records what runs. That happens after an upgrade of the cluster, and after a change of
// single units. It also drops the releases that need not stay. It reads the cache of the leader.
type chronicle struct {
	Config
	history *history
	wake    chan struct{} // capacity 1; has an element after a plan
	garbage chan struct{} // of the upkeep
}

func newChronicle(e *Engine, h *history, k *upkeep) *chronicle {
	return &chronicle{Config: e.cfg, history: h, wake: make(chan struct{}, 1), garbage: k.garbage}
}

// run returns when ctx ends.
func (c *chronicle) run(ctx context.Context) {
	secrets := make(chan struct{}, 1)
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() { c.records().WatchSecrets(ctx, func() { wait.Notify(secrets) }) })
	checked := map[record.ApplicationName]int{} // the release whose secrets are known to be the present ones
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		case <-secrets:
			clear(checked)
		}
		_ = wait.Sleep(ctx, chronicleDelay)
		cache := c.history.cache.Load()
		if cache == nil {
			continue
		}
		isReady, err := c.tend(ctx, cache, checked)
		if err != nil && ctx.Err() == nil {
			c.Logger.Warn("releases cannot be recorded, retrying", "err", err)
		}
		if !isReady || err != nil {
			_ = wait.Sleep(ctx, c.Interval)
			wait.Notify(c.wake)
		}
	}
}

// tend reports false while the level of the cluster is too low, because no cache reports a new level.
func (c *chronicle) tend(ctx context.Context, cache *recordstore.Cache, checked map[record.ApplicationName]int) (isReady bool, err error) {
	members := map[record.ApplicationName][]record.Unit{}
	for _, h := range cache.Histories() {
		members[h.Application] = nil
	}
	for _, u := range cache.Units() {
		if u.Application != "" && release.IsMember(u, u.Application) {
			members[u.Application] = append(members[u.Application], u)
		}
	}
	maps.DeleteFunc(checked, func(application record.ApplicationName, _ int) bool { return members[application] == nil })
	hasReleases := sync.OnceValues(func() (bool, error) { return c.records().HasReleases(ctx) })
	for application, units := range members {
		h := cache.History(application)
		present := h.Present()
		isBusy := func(u record.Unit) bool {
			return u.RollingOut() || u.Stored.InBatch || u.Move != nil && u.Move.Group.Undo != nil
		}
		mayDiffer := release.ContentOf(units).Files() != present.Files || release.SecretsOf(units...) != nil && checked[application] != present.Number
		if mayDiffer && !present.IsUnderWay() && !slices.ContainsFunc(units, isBusy) {
			if ok, err := hasReleases(); !ok {
				return false, err
			}
			failure := c.records().RecordRunning(ctx, application)
			if h = cache.History(application); failure == nil {
				checked[application] = h.Present().Number
			}
			err = errors.Join(err, failure)
		}
		if len(h.Trimmed(cache.VolumeGroups(), units != nil).Entries) < len(h.Entries) {
			err = errors.Join(err, c.records().TrimHistory(ctx, application))
			wait.Notify(c.garbage)
		}
	}
	return true, err
}
