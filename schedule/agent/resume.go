package agent

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// Resume renews what the last process of this machine has held: the lease of the machine with its published
// states, and the leases of the running units with AtMostOnce=. It starts and stops no unit, and returns when ctx ends.
//
// Run does this by itself. Call Resume only while you delay Run, and let it return first.
func (a plumbing) Resume(ctx context.Context) {
	var renewals sync.WaitGroup
	defer renewals.Wait()
	renewals.Go(func() { a.earlier.keep(ctx, a.publisher.isCaughtUp) })
	a.resumeLeases(ctx)
	a.leases.run(ctx)
	<-ctx.Done()
}

// earlierLimit is the longest time for which a starting agent renews the earlier lease. An agent that hangs in its
// start must lose its units.
const earlierLimit = 30 * time.Second

// earlierLease bridges a restart. A start takes dozens of round trips, and the states of the last process would
// expire meanwhile. So the agent saves the ID of its lease, and the next one renews that lease until it has
// published all states with a lease of its own. The old lease then expires, and with it the states that are left.
//
// A saved ID serves one start. So a program that crashes in each start does not keep its machine alive.
type earlierLease struct {
	store kv.Leaser // may be nil
	path  string    // empty if nothing is saved
	log   *slog.Logger

	taken sync.Once
	id    kv.LeaseID // set by take; 0 if there is none
	until time.Time  // set by take

	saved kv.LeaseID // owned by the heartbeat
}

func newEarlierLease(cfg Config) *earlierLease {
	e := &earlierLease{store: cfg.Host.Leases, log: cfg.Logger}
	if cfg.Host.Leases != nil && cfg.Host.StateFile != "" {
		e.path = cfg.Host.StateFile + ".lease"
	}
	return e
}

// keep renews the lease until isReplaced reports true, the lease or its time is over, or ctx ends.
func (e *earlierLease) keep(ctx context.Context, isReplaced func() bool) {
	e.taken.Do(e.take)
	ctx, cancel := context.WithDeadline(ctx, e.until)
	defer cancel()
	for e.id != 0 && ctx.Err() == nil && !isReplaced() {
		_, err := e.store.KeepAlive(ctx, e.id)
		if errors.Is(err, kv.ErrLeaseNotFound) {
			return
		}
		pause := renewInterval
		if err != nil {
			pause = claimInterval
		}
		_ = wait.Sleep(ctx, pause)
	}
}

// take reads the file, and deletes it.
func (e *earlierLease) take() {
	text, err := os.ReadFile(e.path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var id int64
	if err == nil {
		id, err = strconv.ParseInt(string(text), 16, 64)
	}
	if err = errors.Join(err, e.forget()); err != nil {
		e.log.Warn("ignoring the saved lease", "file", e.path, "err", err)
		return
	}
	e.id = kv.LeaseID(id)
	e.until = time.Now().Add(earlierLimit)
}

// save writes the ID for the next process. It tries once for each ID.
func (e *earlierLease) save(id kv.LeaseID) {
	if e.path == "" || id == e.saved {
		return
	}
	e.saved = id
	if err := atomicfile.Write(e.path, strings.NewReader(id.String()), atomicfile.Options{Mode: 0o600}); err != nil {
		e.log.Warn("failed to save the lease for the next start", "err", err)
	}
}

func (e *earlierLease) forget() error { return os.RemoveAll(e.path) }
