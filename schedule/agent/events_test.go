package agent_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// change changes the state of a.service, as systemd does.
func (e *env) change(f func(*unit.State)) {
	e.runner.change("a.service", func(s *unit.State) {
		s.Since = time.Now()
		f(s)
	})
	synctest.Wait()
}

func (e *env) wantEvents(want ...string) {
	e.Helper()
	synctest.Wait()
	events, err := e.reg.Events(e.Context(), time.Time{})
	e.ok(err)
	var got []string
	for _, event := range events {
		got = append(got, event.Time.Format(time.TimeOnly)+" "+event.Text)
	}
	if got, want := strings.Join(got, "\n"), strings.Join(want, "\n"); got != want {
		e.Errorf("got the events\n%s\nwant\n%s", got, want)
	}
}

func TestACrashLoopHasAnEventAnHour(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		for range 900 {
			time.Sleep(5 * time.Second)
			e.change(func(s *unit.State) { s.Restarts++ })
		}
		time.Sleep(2 * time.Minute)
		e.wantEvents(
			"00:00:05 a.service has ended and was restarted on m1",
			"00:00:15 a.service crashes in a loop (3 restarts) on m1; 3 failures in a row",
			"01:00:15 a.service crashes in a loop (723 restarts) on m1; 723 failures in a row",
			"01:15:10 a.service works again on m1, after 900 failures",
		)
	})
}

func TestAFailureIsRecordedOnceAndAStopIsNone(t *testing.T) {
	withAgent(t, func(e *env) {
		e.scheduled("a.service", record.Launched)
		e.scheduled("b.service", record.Launched)
		time.Sleep(time.Second)
		e.ok(e.reg.SetDesiredState(e.Context(), "b.service", record.Loaded))
		e.change(func(s *unit.State) { s.Active, s.Result, s.ExitCode = "failed", "exit-code", 2 })
		time.Sleep(time.Second)
		e.stop()
		e.ok(<-e.ended)
		e.startAgent()
		time.Sleep(time.Minute)
		e.wantEvents("00:00:01 a.service has failed (exit-code) on m1; exit code 2")
	})
}

func TestAFrequentJobRecovers(t *testing.T) {
	withAgent(t, func(e *env) {
		e.create("a.service", record.Loaded, "[Service]\nType=oneshot\nExecStart=/bin/true\n")
		e.create("a.timer", record.Launched, "[Timer]\nOnCalendar=*:*:0/15\n")
		e.ok(errors.Join(e.reg.Schedule(e.Context(), "a.service", "m1"), e.reg.Schedule(e.Context(), "a.timer", "m1")))
		time.Sleep(time.Second)
		e.change(func(s *unit.State) { s.Active, s.Result, s.ExitCode = "failed", "exit-code", 2 })
		for range 8 {
			time.Sleep(14 * time.Second)
			e.change(func(s *unit.State) { s.Active, s.Sub, s.Result, s.ExitCode = "activating", "start", "success", 0 })
			time.Sleep(time.Second)
			e.change(func(s *unit.State) { s.Active, s.Sub = "inactive", "dead" })
		}
		e.wantEvents("00:00:01 a.service has failed (exit-code) on m1; exit code 2", "00:00:16 a.service works again on m1")
	})
}
