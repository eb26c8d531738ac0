package status_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parse(t *testing.T, text string) *unit.File {
	t.Helper()
	f, err := unit.Parse([]byte(text))
	ok(t, err)
	return f
}

// scene is web.service on m1, one of two machines. It begins without a fault.
type scene struct {
	web      record.Unit
	state    record.UnitState
	machines []record.Machine
}

func newScene(t *testing.T) *scene {
	web, err := record.Unit{Name: "web.service", Machine: "m1", DesiredState: record.Launched}.WithFile(parse(t, "[Service]\nExecStart=/bin/web\n"))
	ok(t, err)
	state := record.UnitState{
		Unit:    web.Name,
		Machine: "m1",
		State:   unit.State{Hash: web.Hash, Load: "loaded", Active: "active"},
		Run:     stored.Run{Known: true, Started: true},
	}
	return &scene{web, state, []record.Machine{{ID: "m1"}, {ID: "m2"}}}
}

func (s *scene) overview(now time.Time) status.Overview {
	return status.New(layout.New([]record.Unit{s.web}, s.machines, nil), []record.UnitState{s.state}, now)
}

func (s *scene) addMove(m record.Move) {
	m.Units = []string{s.web.Name}
	m.Hash = s.web.Hash.String()
	s.web.Moved = append(s.web.Moved, m)
}

// A reader without a login sees all except the Reason, so each value of a file must be there.
func TestAFindingHasTheWordsOfAFileOnlyInItsReason(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	const quote = "bad value: hunter2"
	for _, c := range []struct {
		code         record.FindingCode
		change       func(*scene)
		text, reason string
	}{
		{"unit-down", func(s *scene) {
			s.state.State.Active = "failed"
			s.state.State.Result = "exit-code"
		}, "web.service: failed on m1: exit-code", ""},
		{"unit-down", func(s *scene) {
			s.state.State.Load = "error"
			s.state.State.Error = quote
		}, "web.service: m1 cannot load it", quote},
		{"data-unreadable", func(s *scene) {
			s.state.State.Load = "error"
			s.state.State.Error = quote
			s.state.Run.Data = stored.DataFault{Volume: "rows", Code: "data-unreadable"}
		}, "web.service: waits for its data on m1", quote},
		{"unit-healed", func(s *scene) {
			s.addMove(record.Move{Cause: record.MoveHeal, Phase: record.MoveComplete, From: "m2", To: "m1"})
		}, "web.service kept failing on m2, and was moved to m1", ""},
		{"unit-keeps-failing", func(s *scene) {
			s.state.State.Active = "failed"
			s.addMove(record.Move{Cause: record.MoveHeal, Phase: record.MoveFailed, From: "m1", Rounds: 1, Message: quote})
		}, "web.service keeps failing, and is retried less and less often", quote},
		{"unit-keeps-failing", func(s *scene) {
			s.state.State.Active = "failed"
			s.addMove(record.Move{Cause: record.MoveHeal, Phase: record.MoveCancelled, From: "m2", Rounds: 1, Message: "the live data of rows is on m2"})
		}, "web.service keeps failing, and is retried less and less often", ""},
		{"unit-not-drained", func(s *scene) {
			s.machines[0].State = schedule.Draining
			s.addMove(record.Move{Cause: record.MoveDrain, Phase: record.MoveFailed, From: "m1", To: "m2", Message: quote})
		}, "web.service stays on m1", quote},
		{"unit-not-returned", func(s *scene) {
			s.addMove(record.Move{Cause: record.MoveReturn, Phase: record.MoveFailed, From: "m1", To: "m2", Message: quote})
		}, "web.service could not return to m2 after its drain", quote},
		{"rollout-failed", func(s *scene) {
			s.web.Rollout = &record.Rollout{State: record.RolloutFailed, Old: s.web.Hash, New: unit.Hash{1}, Failed: now, Message: quote}
		}, "web.service has its previous file", quote},
	} {
		s := newScene(t)
		c.change(s)
		all := s.overview(now).Findings()
		i := slices.IndexFunc(all, func(n record.Finding) bool { return n.Code == c.code })
		if i < 0 {
			t.Errorf("got %v, want the code %s", all, c.code)
			continue
		}
		summary := all[i]
		summary.Reason = ""
		if summary.Message() != c.text || all[i].Reason != c.reason {
			t.Errorf("%s: got %q with the reason %q, want %q with %q", c.code, summary.Message(), all[i].Reason, c.text, c.reason)
		}
	}
}

func TestAUnitThatWorksHasNoFinding(t *testing.T) {
	if got := newScene(t).overview(time.Now()).Findings(); got != nil {
		t.Errorf("got %v", got)
	}
}

func TestAPublicOverviewKeepsItsLayout(t *testing.T) {
	o := newScene(t).overview(time.Now())
	if got := status.Of(o.Overview).Layout; got != o.Layout {
		t.Errorf("got the layout %p, want %p", got, o.Layout)
	}
	handmade := record.Overview{Machines: o.Machines, Units: o.Units}
	if got := status.Of(handmade).Layout; got == nil || got.Members["web.service"] == nil {
		t.Errorf("got the layout %v, want one with web.service", got)
	}
}

func TestTheStatusNamesABackupInPlaceFromTheFuture(t *testing.T) {
	const oneDay = 24 * time.Hour
	for ahead, want := range map[time.Duration]bool{8 * oneDay: true, -oneDay: false} {
		v := record.Volume{Name: "/mnt/media", Machine: "m1"}
		v.Backup.Time = time.Now()
		v.Backup.Ahead = time.Now().Add(ahead)
		notices := status.New(layout.New(nil, []record.Machine{{ID: "m1"}}, []record.Volume{v}), nil, time.Now()).Notices
		if got := strings.Contains(fmt.Sprint(notices), "/mnt/media has a recovery point from the future"); got != want {
			t.Errorf("with a backup that is %v ahead: got %v, want the warning: %v", ahead, notices, want)
		}
	}
}
