//go:build unix

package alert_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// A timeline has a character for each minute: "." is well, "x" has a problem, and "?" hides it. With "X" and
// "_", the receiver is down. Each minute has a new Tracker, as after a restart.
func TestOneMessageBeginsAProblemAndOneEndsIt(t *testing.T) {
	for timeline, want := range map[string]string{
		"......":         "0 writes",
		"xx.xx.":         "4 writes",
		"xxxxxxxx....":   "2 problem, 10 resolved, 4 writes",
		"xxx.x..xx...":   "2 problem, 11 resolved, 8 writes",
		"xxx?????x...":   "2 problem, 11 resolved, 4 writes",
		"XXXXx...":       "4 problem, 7 resolved, 5 writes",
		"XXX_____.":      "8 problem, 8 resolved, 4 writes",
		"xxx...xxx..._.": "2 problem, 5 resolved, 8 problem, 11 resolved, 8 writes",
	} {
		synctest.Test(t, func(t *testing.T) {
			var got, state string
			writes := 0
			for minute, c := range timeline {
				tracker := alert.Tracker{
					After: 2 * time.Minute,
					Load:  func(context.Context) (string, error) { return state, nil },
					Save:  func(_ context.Context, s string) error { state, writes = s, writes+1; return nil },
					Send: func(_ context.Context, m alert.Message) error {
						if c == 'X' || c == '_' {
							return errors.New("down")
						}
						got += fmt.Sprint(minute, " ", m.Status, ", ")
						return nil
					},
				}
				check := alert.Check{Delay: tracker.After, IsHidden: func(code.ID) bool { return c == '?' }}
				if c == 'x' || c == 'X' {
					check.Problems = []record.Finding{{Code: code.UnitDown, Subject: "web.service", Text: fmt.Sprintf("web.service: crashes in a loop (%d restarts)", minute)}}
				}
				_, _ = tracker.Update(t.Context(), check)
				time.Sleep(time.Minute)
			}
			if got += fmt.Sprint(writes, " writes"); got != want {
				t.Errorf("%s: got %q, want %q", timeline, got, want)
			}
		})
	}
}

// The timelines are as above, but only the webhook is down.
func TestAReceiverThatIsDownRepeatsAndDelaysNothingAtTheOther(t *testing.T) {
	for timeline, want := range map[string]string{
		"XXXXXx...":        "map[command:[2 problem 8 resolved] webhook:[5 problem 8 resolved]]",
		"XXX______.":       "map[command:[2 problem 5 resolved] webhook:[9 problem 9 resolved]]",
		"xxx____XXXXx....": "map[command:[2 problem 5 resolved 9 problem 14 resolved] webhook:[2 problem 14 resolved]]",
	} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var state string
			got := map[string][]string{}
			for minute, c := range timeline {
				tracker := alert.Tracker{
					After: 2 * time.Minute,
					Load:  func(context.Context) (string, error) { return state, nil },
					Save:  func(_ context.Context, s string) error { state = s; return nil },
					Send: func(_ context.Context, m alert.Message) error {
						if m.To == "webhook" && (c == 'X' || c == '_') {
							return errors.New("down")
						}
						mu.Lock()
						defer mu.Unlock()
						got[m.To] = append(got[m.To], fmt.Sprint(minute, " ", m.Status))
						return nil
					},
				}
				check := alert.Check{Delay: tracker.After, Receivers: []string{"command", "webhook"}}
				if c == 'x' || c == 'X' {
					check.Problems = []record.Finding{{Code: code.UnitDown, Text: "web.service: failed"}}
				}
				_, _ = tracker.Update(t.Context(), check)
				time.Sleep(time.Minute)
			}
			if fmt.Sprint(got) != want || state != "{}" {
				t.Errorf("%s: got %v and the state %s, want %s and no state", timeline, got, state, want)
			}
		})
	}
}

func TestAnAlertThatNamesNoReceiverCountsForAll(t *testing.T) {
	const stateOf040 = `{"a": {"code": "unit-down", "what": "a", "since": "2020-01-01T00:00:00Z", "due": true, "sent": true}}`
	var sent atomic.Int32
	tracker := alert.Tracker{
		Load: func(context.Context) (string, error) { return stateOf040, nil },
		Save: func(context.Context, string) error { return nil },
		Send: func(context.Context, alert.Message) error { sent.Add(1); return nil },
	}
	open := []record.Finding{{Code: code.UnitDown, Text: "a"}}
	for _, step := range []struct {
		problems []record.Finding
		want     int32
	}{{open, 0}, {nil, 2}} {
		_, err := tracker.Update(t.Context(), alert.Check{Problems: step.problems, Receivers: []string{"command", "webhook"}})
		if err != nil || sent.Load() != step.want {
			t.Errorf("the problems %v: got %d messages and %v, want %d", step.problems, sent.Load(), err, step.want)
		}
	}
}

func TestAWarningIsSentOnceAndHasNoEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got, state string
		for hour, c := range "wwww.ww.....w" {
			tracker := alert.Tracker{
				After: 3 * time.Hour, Warns: true,
				Load: func(context.Context) (string, error) { return state, nil },
				Save: func(_ context.Context, s string) error { state = s; return nil },
				Send: func(_ context.Context, m alert.Message) error { got += m.Status + " " + m.Text + "\n"; return nil },
			}
			var check alert.Check
			if c == 'w' {
				check.Problems = []record.Finding{{Code: code.DiskFilling, Text: fmt.Sprint("the disk fills: hour ", hour)}}
			}
			if _, err := tracker.Update(t.Context(), check); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Hour)
		}
		if want := "warning Warning: the disk fills: hour 0\nwarning Warning: the disk fills: hour 12\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestAStoreThatTakesNoWritesRepeatsNoMessage(t *testing.T) {
	sent := 0
	tracker := alert.Tracker{
		Load: func(context.Context) (string, error) { return "", nil },
		Save: func(context.Context, string) error { return errors.New("disk full") },
		Send: func(context.Context, alert.Message) error { sent++; return nil },
	}
	for range 3 {
		if _, err := tracker.Update(t.Context(), alert.Check{Problems: []record.Finding{{Text: "a"}}}); err == nil || sent != 1 {
			t.Fatalf("got %d messages and %v, want 1 and the error", sent, err)
		}
	}
}

func TestTextIsDataAndAnErrorHidesTheURL(t *testing.T) {
	var status atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "out")
	r := alert.Receiver{URL: server.URL + "/secret", Command: `{ echo "$STRAKE_ALERT_CODES $STRAKE_ALERT_TEXT"; head -c 8; } >>` + file}
	m := alert.NewMessage(alert.StatusProblem, record.Finding{Code: code.UnitDown, Text: "'$(echo a)\"\x00\x1b[2J\nmore"})
	for _, step := range []struct {
		status int32
		want   string
	}{{500, "webhook failed: status 500"}, {204, "<nil>"}} {
		status.Store(step.status)
		if got := fmt.Sprint(r.Send(t.Context(), m)); got != step.want {
			t.Errorf("status %d: got %s, want %s", step.status, got, step.want)
		}
	}
	want := strings.Repeat("unit-down Problem: '$(echo a)\"  [2J\n"+`{"text":`, 2)
	if got, _ := os.ReadFile(file); string(got) != want {
		t.Errorf("the command got %q, want %q", got, want)
	}

	server.Close()
	r.Command = "echo no mail >&2; sleep 60 & wait"
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	got := fmt.Sprint(r.Send(ctx, alert.NewMessage(alert.StatusTest)))
	if !strings.Contains(got, "refused") || !strings.Contains(got, "timeout: command failed") || strings.Contains(got, "secret") {
		t.Errorf("got %q, want both failures, without the path of the URL", got)
	}
}

func TestAWebhookThatHangsDoesNotDelayTheCommand(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out")
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		for _, err := os.Stat(file); err != nil && t.Context().Err() == nil; _, err = os.Stat(file) {
			time.Sleep(10 * time.Millisecond)
		}
	}))
	t.Cleanup(server.Close)
	r := alert.Receiver{URL: server.URL, Command: "touch " + file}
	if err := r.Send(t.Context(), alert.NewMessage(alert.StatusTest)); err != nil {
		t.Errorf("a webhook that answers only after the command: %v", err)
	}
}
