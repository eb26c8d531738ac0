package reboot_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
)

var errNoSpare = errors.New("no spare")

// lonely is a Workload that spares a machine only from a time on, and never beside another one.
type lonely struct{ from time.Time }

func (l lonely) Admit(_ context.Context, _ string, others []string) error {
	if time.Now().Before(l.from) || len(others) > 0 {
		return errNoSpare
	}
	return nil
}
func (lonely) Baseline(context.Context) (string, error)     { return "", nil }
func (lonely) Verify(context.Context, string, string) error { return nil }
func (lonely) IsHarm(error) bool                            { return false }

func TestALockAsksItsWorkload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), memory.New()
		defer store.Close()
		workload := lonely{time.Now().Add(time.Hour)}
		web, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: "web", Workload: workload})
		db, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: "db", Workload: workload})
		short, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := web.LockWait(short, "a"); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no spare") {
			t.Errorf("too early: got %v, want a timeout with its reason", err)
		}
		if err := web.LockWait(ctx, "a"); err != nil || time.Now().Before(workload.from) {
			t.Errorf("got %v at %v, want the slot from %v on", err, time.Now(), workload.from)
		}
		if err := web.Lock(ctx, "a"); !errors.Is(err, reboot.ErrHolderExists) {
			t.Errorf("again: got %v, want ErrHolderExists", err)
		}
		err := db.Lock(ctx, "b")
		if state, _ := db.Status(ctx); !errors.Is(err, errNoSpare) || len(state.Holders) > 0 {
			t.Errorf("beside another group: got %v and the holders %v, want a refusal", err, state.Holders)
		}
	})
}

func TestAMachineWaitsForItsOwnCheckWithEachStrategy(t *testing.T) {
	for _, strategy := range []reboot.Strategy{reboot.StrategyLock, reboot.StrategyReboot} {
		synctest.Test(t, func(t *testing.T) {
			ctx, down := context.WithCancel(t.Context())
			store := memory.New()
			defer store.Close()
			semaphore, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
			check, announcements := lonely{time.Now().Add(time.Hour)}, 0
			c, _ := reboot.NewCoordinator(reboot.CoordinatorConfig{
				Semaphore: semaphore, Strategy: strategy, Holder: "a", Source: demoMachine{}, Rebooter: rebootBy(down),
				Admit: func(ctx context.Context) error { return check.Admit(ctx, "", nil) },
				Announce: func(context.Context) error {
					if announcements++; announcements == 1 {
						check.from = time.Now().Add(time.Hour) // a peer fails during the announcement
					}
					return nil
				},
			})
			if err := c.Run(ctx); !errors.Is(err, context.Canceled) || time.Now().Before(check.from) || announcements != 2 {
				t.Errorf("%s: got %v at %v after %d announcements, want a reboot from %v on, after two", strategy, err, time.Now(), announcements, check.from)
			}
		})
	}
}

func TestAStuckMachineSaysWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		semaphore, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, HaltOnFailure: true})
		cfg := reboot.CoordinatorConfig{Semaphore: semaphore, Holder: "a", Source: demoMachine{}, Rebooter: rebootBy(func() {})}
		want := func(text string) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			c, err := reboot.NewCoordinator(cfg)
			if err == nil {
				err = c.Run(ctx)
			}
			if !strings.Contains(err.Error(), text) {
				t.Errorf("got %v, want an error with %q", err, text)
			}
		}
		if err := semaphore.Lock(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		want("semaphore is at 0")
		cfg.Admit = func(context.Context) error { return errNoSpare }
		want("not admitted: no spare")
		cfg.ReleaseUnhealthy = true
		want("contradicts HaltOnFailure")
	})
}

type rebootBy func()

func (f rebootBy) Reboot(context.Context) error { f(); return nil }
