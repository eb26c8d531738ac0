package tree_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
)

func TestHistoryGoesBackAsFarAsItsLimitsSay(t *testing.T) {
	for _, c := range []struct {
		name        string
		limits      tree.Limits
		least, most uint64 // expected number of events kept, of 1000 events of 1 KB, one per second
	}{
		{"count", tree.Limits{Events: 100, Bytes: 1 << 30}, 100, 110},
		{"age", tree.Limits{Events: 10, Age: 300 * time.Second, Bytes: 1 << 30}, 300, 310},
		{"count beyond age", tree.Limits{Events: 200, Age: 100 * time.Second, Bytes: 1 << 30}, 200, 220},
		{"bytes", tree.Limits{Events: 900, Age: time.Hour, Bytes: 200 << 10}, 40, 200},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, err := tree.OpenLocalTree("", tree.Config{InMemory: true}.WithLimits(c.limits))
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				for range 1000 {
					time.Sleep(time.Second)
					mustSet(t, l, "/k", strings.Repeat("v", 500)) // the event also has the previous value
				}
				floor := oldest(t, l)
				if kept := 1000 - floor + 1; kept < c.least || kept > c.most {
					t.Errorf("%d events are kept, want %d to %d", kept, c.least, c.most)
				}
				w, err := l.Watch(t.Context(), "/k", kv.WatchOptions{From: floor})
				if err != nil {
					t.Fatal(err)
				}
				for ev, err := range w.Events {
					if err != nil || ev.Index != floor {
						t.Errorf("a watch from %d begins with event %d, %v", floor, ev.Index, err)
					}
					break
				}
			})
		})
	}
}

// oldest starts a watch at an event that was deleted from the history. It returns the
// oldest index that is still available, which it reads from the error.
func oldest(t *testing.T, l *tree.Local) (index uint64) {
	t.Helper()
	_, err := l.Watch(t.Context(), "/any", kv.WatchOptions{From: 1})
	e, ok := errors.AsType[*kv.Error](err)
	if !ok || e.Code != kv.CodeHistoryCleared || e.Index != l.Index() {
		t.Fatalf("a watch from 1 gives %v, want 401 at index %d", err, l.Index())
	}
	var asked uint64
	if n, err := fmt.Sscanf(e.Cause, "the requested history has been cleared [%d/%d]", &index, &asked); n != 2 || asked != 1 {
		t.Fatalf("cause is %q, %v", e.Cause, err)
	}
	if _, err := l.Watch(t.Context(), "/any", kv.WatchOptions{From: index - 1}); !errors.Is(err, kv.ErrHistoryCleared) {
		t.Errorf("a watch from %d, before the oldest, gives %v", index-1, err)
	}
	return index
}

func mustSet(t *testing.T, l *tree.Local, key, value string) {
	t.Helper()
	if _, err := l.Set(t.Context(), key, value, kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
}
