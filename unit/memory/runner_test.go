package memory_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

const service = "[Service]\nExecStart=/bin/app\n"

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func load(t *testing.T, r *memory.Runner, name, text string) unit.Unit {
	t.Helper()
	file, err := unit.Parse([]byte(text))
	ok(t, err)
	u := unit.Unit{Name: name, File: file}
	ok(t, r.Load(t.Context(), u))
	return u
}

// wantStates compares Active, Sub and Started of all units, and returns the first state.
func wantStates(t *testing.T, r *memory.Runner, want string) unit.State {
	t.Helper()
	states, err := r.States(t.Context())
	ok(t, err)
	var lines []string
	for _, s := range states {
		lines = append(lines, fmt.Sprintf("%s %s %t", s.Active, s.Sub, s.Started))
	}
	if got := strings.Join(lines, "; "); got != want {
		t.Fatalf("got %q, want %q; the states are %+v", got, want, states)
	}
	return states[0]
}

func TestEachKindOfUnitStartsAndStops(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"a.service", service, "active running true"},
		{"job.service", service + "Type=oneshot", "inactive dead true"},
		{"setup.service", service + "Type=oneshot\nRemainAfterExit=yes", "active exited true"},
		{"a.timer", "[Timer]\nOnCalendar=daily", "active waiting true"},
		{"a.socket", "[Socket]\nListenStream=80", "active listening true"},
		{"a.container", "[Container]\nImage=a", "active running true"},
		{"a.volume", "[Volume]\nLabel=a=b", "active exited true"},
	} {
		r := memory.New()
		load(t, r, c.name, c.text)
		wantStates(t, r, "inactive dead false")
		ok(t, r.Start(t.Context(), c.name))
		wantStates(t, r, c.want)
		ok(t, r.Stop(t.Context(), c.name))
		wantStates(t, r, "inactive dead false")
	}
}

func TestLoadAndStartLeaveARunningUnitRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := memory.New()
		load(t, r, "a.service", service)
		ok(t, r.Start(t.Context(), "a.service"))
		want := wantStates(t, r, "active running true")
		time.Sleep(time.Minute)
		want.Hash = load(t, r, "a.service", service+"User=ann").File.Hash()
		ok(t, r.Start(t.Context(), "a.service"))
		if got := wantStates(t, r, "active running true"); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestAnErrorNamesItsUnitAndTheOthersGoOn(t *testing.T) {
	r := memory.New()
	u := load(t, r, "a.service", service)
	for _, err := range []error{
		r.Stop(t.Context(), "x.service"),
		r.Start(t.Context(), "x.service", "a.service"),
		r.SetStates(unit.State{Name: "x.service"}),
	} {
		e, isTyped := errors.AsType[*unit.RunError](err)
		if !isTyped || e.Unit != "x.service" || !errors.Is(err, unit.ErrNotLoaded) {
			t.Errorf("got %v, want ErrNotLoaded for x.service", err)
		}
	}
	err := r.Load(t.Context(), unit.Unit{Name: "no name", File: u.File})
	if _, isInvalid := errors.AsType[*unit.NameError](err); !isInvalid {
		t.Errorf("got %v, want a NameError", err)
	}
	ok(t, r.Unload(t.Context(), "x.service"))
	wantStates(t, r, "active running true")
}

func TestAUnitFailsUntilTheFaultEnds(t *testing.T) {
	r := memory.New()
	load(t, r, "a.service", service)
	load(t, r, "b.service", service)
	ok(t, r.Start(t.Context(), "a.service", "b.service"))
	r.FailIf(func(u unit.Unit) bool { return u.Name == "a.service" })
	wantStates(t, r, "failed failed true; active running true")
	ok(t, r.Start(t.Context(), "a.service"))
	r.FailIf(nil)
	wantStates(t, r, "failed failed true; active running true")
	ok(t, r.Start(t.Context(), "a.service"))
	wantStates(t, r, "active running true; active running true")
}

func TestAContainerNeedsItsSecret(t *testing.T) {
	r := memory.New()
	u := load(t, r, "a.container", "[Container]\nImage=a\nSecret=key,type=env")
	ok(t, r.Prepare(t.Context(), u, nil))
	ok(t, r.Start(t.Context(), u.Name))
	wantStates(t, r, "failed failed true")
	ok(t, r.Prepare(t.Context(), u, map[string][]byte{"key": nil}))
	ok(t, r.Start(t.Context(), u.Name))
	wantStates(t, r, "active running true")
}

func TestWatchAndJournalFollowTheChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := memory.New()
		load(t, r, "a.service", service)
		ok(t, r.Start(t.Context(), "a.service"))
		ok(t, r.Stop(t.Context(), "a.service"))
		var states, lines []string
		go func() {
			for s := range r.Watch(t.Context()) {
				states = append(states, s.Load+" "+s.Active)
			}
		}()
		go func() {
			for e, err := range r.Journal(t.Context(), "a.service", unit.JournalOptions{Lines: 1, Follow: true}) {
				if err != nil && t.Context().Err() == nil {
					t.Error(err)
				}
				lines = append(lines, e.Message)
			}
		}()
		synctest.Wait()
		ok(t, r.Start(t.Context(), "a.service"))
		synctest.Wait()
		s := wantStates(t, r, "active running true")
		s.Active = "reloading"
		ok(t, r.SetStates(s))
		synctest.Wait()
		ok(t, r.Unload(t.Context(), "a.service"))
		synctest.Wait()
		if got, want := strings.Join(states, ", "), "loaded inactive, loaded active, loaded reloading, not-found inactive"; got != want {
			t.Errorf("got the states %q, want %q", got, want)
		}
		if got, want := strings.Join(lines, " "), "Stopped a.service. Started a.service. Stopped a.service."; got != want {
			t.Errorf("got the lines %q, want %q", got, want)
		}
	})
}
