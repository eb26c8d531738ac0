package issuer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// budget keeps the failed orders of a name within the limits of Let's Encrypt. That CA allows five failures at once,
// and forgives one every 12 minutes. It also blocks a name after 1,152 failures in a row, and forgives one of those a day.
//
// The budget is a leaky bucket. It leaks more slowly with each order, and at last once a day. That takes two years of
// constant requests, so the second limit is never reached either.
type budget struct {
	Orders int       `json:"orders,omitempty"` // since the last success
	Debt   float64   `json:"debt,omitempty"`   // the orders that were not yet forgiven at the time Last
	Last   time.Time `json:"last,omitzero"`    // the begin of the last order
}

// The largest debts. The issuer by itself leaves one order for a user.
const (
	maxDebtOfIssuer = 4
	maxDebtOfUser   = 5
)

// leakTime returns the time in which one order is forgiven. minute is Config.RetryDelay.
func (b budget) leakTime(minute time.Duration) float64 {
	return float64(minute) * float64(min(max(b.Orders, 13), 24*60))
}

// spend returns the budget after an order that begins now.
func (b budget) spend(now time.Time, minute time.Duration) budget {
	forgiven := float64(max(now.Sub(b.Last), 0)) / b.leakTime(minute)
	return budget{Orders: b.Orders + 1, Debt: max(b.Debt-forgiven, 0) + 1, Last: now}
}

// earliest returns the time from which one more order stays within a debt.
func (b budget) earliest(maxDebt float64, minute time.Duration) time.Time {
	return b.Last.Add(time.Duration(max(b.Debt+1-maxDebt, 0) * b.leakTime(minute)))
}

// earliest returns the first time from the given one at which the CA and the budget allow an order.
func (i *Issuer) earliest(a attempt, from time.Time, maxDebt float64) time.Time {
	return slices.MaxFunc([]time.Time{from, a.RetryAfter, a.Budget.earliest(maxDebt, i.cfg.RetryDelay)}, time.Time.Compare)
}

// EndPauses lets the issuer repeat the failed orders of some hosts, or of all if hosts is nil. The orders begin at once,
// or else as soon as the limits of the CA allow it. It works on any machine, and uses the fields Store, Key, RetryDelay
// and Now of cfg.
func EndPauses(ctx context.Context, cfg Config, hosts []string) error {
	i := New(cfg)
	attempts, err := i.attempts(ctx, kv.GetOptions{Quorum: true})
	errs := []error{err}
	for name, a := range attempts {
		if hosts == nil || slices.ContainsFunc(hosts, func(host string) bool { return strings.EqualFold(host, name) }) {
			errs = append(errs, i.endPause(ctx, name, a, maxDebtOfUser))
		}
	}
	return errors.Join(errs...)
}

// endPause moves the next try of a name forward. It leaves a running order alone, which must store its result.
func (i *Issuer) endPause(ctx context.Context, name string, a attempt, maxDebt float64) error {
	now := i.cfg.Now()
	next := i.earliest(a, now, maxDebt)
	isRunning := a.IsRunning && now.Before(a.Budget.Last.Add(orderTimeout))
	if isRunning || !next.Before(a.NextTry) {
		return nil
	}
	a.NextTry = next
	if _, err := i.putAttempt(ctx, name, a); ignoreConflict(err) != nil {
		return fmt.Errorf("store the next try for the certificate of %s: %w", name, err)
	}
	return nil
}

// followAttempts wakes Run when a record changes, so that it sees the end of a pause.
func (i *Issuer) followAttempts(ctx context.Context) {
	for _, err := range kv.Follow(ctx, i.cfg.Store, i.cfg.Key) {
		if err == nil { // Run reports a store that fails
			wait.Notify(i.changed)
		}
	}
}

// followAddresses ends the pause of each name that gets other addresses. A new site often has the name of an old one.
func (i *Issuer) followAddresses(ctx context.Context) {
	for wait.Sleep(ctx, i.cfg.RetryDelay) == nil {
		attempts, _ := i.attempts(ctx, kv.GetOptions{}) // Run reports a store that fails
		var lookups errgroup.Group
		lookups.SetLimit(parallelLookups)
		for name, a := range attempts {
			lookups.Go(func() error {
				if !a.hasMovedTo(i.addresses(ctx, name)) {
					return nil
				}
				return i.endPause(ctx, name, a, maxDebtOfIssuer)
			})
		}
		if err := lookups.Wait(); err != nil && ctx.Err() == nil {
			i.cfg.Logger.Warn("failed to end the pause of an order", "error", err)
		}
	}
}

const (
	parallelLookups = 8
	lookupTimeout   = 5 * time.Second
)

// addresses returns the sorted addresses of a name as one text, "none" if it has none, and "" if they are unknown.
func (i *Issuer) addresses(ctx context.Context, name string) string {
	if i.cfg.LookupHost == nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	all, err := i.cfg.LookupHost(ctx, name+".") // the dot keeps the search domains out
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound {
		return "none"
	}
	if err != nil {
		return ""
	}
	return strings.Join(slices.Sorted(slices.Values(all)), " ")
}

// hasMovedTo reports whether a result of Issuer.addresses differs from that before the last order.
func (a attempt) hasMovedTo(addresses string) bool {
	return addresses != "" && addresses != a.Addresses
}
