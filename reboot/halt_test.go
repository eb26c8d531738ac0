package reboot_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
)

var errHarm = errors.New("web has gone back")

// site has three machines in three groups, which need a reboot. It is a Workload that can spare one of them.
type site struct {
	*testing.T
	store kv.Store
	fault string // of the first reboot

	mu      sync.Mutex
	reboots []string
	away    int
	once    sync.Once
}

func (s *site) Admit(_ context.Context, _ string, others []string) error {
	time.Sleep(time.Millisecond) // all machines pass the first call together
	if others != nil {
		return errors.New("quorum")
	}
	return nil
}

func (s *site) Baseline(context.Context) (string, error) { return "web", nil }
func (s *site) IsHarm(err error) bool                    { return errors.Is(err, errHarm) }

func (s *site) Verify(ctx context.Context, holder, baseline string) error {
	if s.suffers(holder, "broken") || s.suffers(holder, "slow") && time.Now().UTC().Minute() < 5 {
		<-ctx.Done()
		return errors.New(baseline + " has failed")
	}
	return nil
}

func (s *site) suffers(name, fault string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fault == fault && len(s.reboots) > 0 && s.reboots[0] == name
}

func (s *site) failOnce(now bool) (err error) {
	if now {
		s.once.Do(func() { err = errHarm })
	}
	return err
}

func (s *site) live(name string) {
	sem, _ := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: s.store, Group: name, TTL: time.Hour, HaltOnFailure: true, Workload: s})
	for update := time.Second; s.Context().Err() == nil && !s.suffers(name, "dead"); {
		boot, off := context.WithCancel(s.Context())
		c, _ := reboot.NewCoordinator(reboot.CoordinatorConfig{
			Semaphore: sem, Holder: name, Source: takes(update),
			Undrain: func(context.Context) error { return s.failOnce(s.suffers(name, "undrain")) },
			Drain: func(ctx context.Context) error {
				if s.failOnce(s.fault == "operator") != nil {
					return reboot.HaltAll(ctx, s.store, reboot.Halt{Reason: "holidays"})
				}
				return s.failOnce(s.fault == "drain")
			},
			Rebooter: hook(func(context.Context) error {
				s.mu.Lock()
				defer s.mu.Unlock()
				if s.away++; s.away > 1 {
					s.Errorf("%s reboots together with one of %v", name, s.reboots)
				}
				time.AfterFunc(time.Minute, func() { s.mu.Lock(); s.away--; s.mu.Unlock() })
				s.reboots, update = append(s.reboots, name), 100*time.Hour
				off()
				return nil
			}),
		})
		_ = c.Run(boot)
		off()
		_ = takes(time.Minute)(s.Context())
	}
}

func (s *site) want(reboots int, reason string) {
	s.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if h, err := reboot.Halted(s.Context(), s.store); err != nil || len(s.reboots) != reboots || !strings.HasSuffix(fmt.Sprint(h), reason) {
		s.Errorf("got reboots %v and halt %v, %v; want %d and %q", s.reboots, h, err, reboots, reason)
	}
}

func TestAFailedRebootHaltsAllGroupsUntilResume(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		fault, reason string
		reboots       int
	}{
		{"none", "<nil>", 3},
		{"broken", "web has failed", 1},
		{"slow", "web has failed", 1},
		{"dead", "before its slot expired", 1},
		{"undrain", "unhealthy after its reboot: web has gone back", 1},
		{"drain", "drain failed: web has gone back", 0},
		{"operator", "holidays", 0},
	} {
		t.Run(c.fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &site{T: t, store: newStore(t), fault: c.fault}
				var machines sync.WaitGroup
				t.Cleanup(machines.Wait)
				for _, name := range []string{"a", "b", "c"} {
					machines.Go(func() { s.live(name) })
				}
				time.Sleep(90 * time.Minute)
				s.want(c.reboots, c.reason)
				ok(t, reboot.Resume(t.Context(), s.store))
				time.Sleep(30 * time.Minute)
				s.want(3, "<nil>")
			})
		})
	}
}

func TestTheHaltOfAnExpiredSlotOutlastsTheSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, s := t.Context(), &site{T: t, store: newStore(t)}
		sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: s.store, Group: "db", TTL: time.Hour, HaltOnFailure: true})
		ok(t, errors.Join(err, sem.Lock(ctx, "late")))
		time.Sleep(2 * time.Hour)
		s.want(0, "slot expired")
		ok(t, sem.Unlock(ctx, "late"))
		time.Sleep(1000 * time.Hour)
		if err := expiring(t, s.store).Lock(ctx, "next"); !errors.Is(err, reboot.ErrHalted) {
			t.Errorf("Lock = %v, want %v", err, reboot.ErrHalted)
		}
	})
}

func TestLocksmithFindsNoFreeSlotDuringAHalt(t *testing.T) {
	ctx, store := t.Context(), newStore(t)
	sem := newSemaphore(t, store)
	want := func(err error, value string) {
		t.Helper()
		if ev, _ := store.Get(ctx, root+"/semaphore", kv.GetOptions{}); err != nil || ev.Node.Value != value {
			t.Errorf("got %s, %v, want %s", ev.Node.Value, err, value)
		}
	}
	ok(t, sem.Lock(ctx, "z"))
	want(reboot.HaltAll(ctx, store, reboot.Halt{Reason: "bad kernel"}), `{"semaphore":-1,"max":1,"holders":["reboots-halted","z"]}`)
	_, err := sem.SetMax(ctx, 3)
	want(errors.Join(err, sem.Unlock(ctx, "z")), `{"semaphore":0,"max":3,"holders":["reboots-halted"]}`)
	want(reboot.Resume(ctx, store), `{"semaphore":3,"max":3,"holders":[]}`)
}
