package api_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// logbook has the journals of machines whose clocks are behind the local one by lag.
type logbook struct {
	mu     sync.Mutex
	lag    time.Duration
	lines  map[api.UnitLog][]unit.JournalEntry
	down   map[string]bool
	places chan api.LogPlaces
	got    []string
}

func newLogbook() *logbook {
	return &logbook{lines: map[api.UnitLog][]unit.JournalEntry{}, down: map[string]bool{}, places: make(chan api.LogPlaces, 1)}
}

func web(machine string) api.UnitLog { return api.UnitLog{Unit: "web.service", MachineID: machine} }

// write adds lines with one time.
func (b *logbook) write(l api.UnitLog, messages string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for m := range strings.FieldsSeq(messages) {
		b.lines[l] = append(b.lines[l], unit.JournalEntry{Time: time.Now().Add(-b.lag), PID: 1, Message: m})
	}
}

func (b *logbook) setDown(machine string, isDown bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.down[machine] = isDown
}

func (b *logbook) read(l api.UnitLog) (_ []unit.JournalEntry, isDown bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.lines[l], b.down[l.MachineID]
}

func (b *logbook) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		for next := -1; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			lines, isDown := b.read(api.UnitLog{Unit: name, MachineID: machine})
			if isDown {
				yield(unit.JournalEntry{}, errors.New("down"))
				return
			}
			if next < 0 && opts.Lines > 0 {
				next = len(lines) - opts.Lines
			}
			for next = max(next, 0); next < len(lines); next++ {
				if !yield(lines[next], nil) {
					return
				}
			}
			if !opts.Follow {
				return
			}
		}
	}
}

func (b *logbook) watch(ctx context.Context) iter.Seq2[api.LogPlaces, error] {
	return func(yield func(api.LogPlaces, error) bool) {
		for {
			select {
			case <-ctx.Done():
				return
			case p := <-b.places:
				if !yield(p, nil) {
					return
				}
			}
		}
	}
}

func (b *logbook) follow(t *testing.T, first api.LogPlaces, opts unit.JournalOptions) {
	b.places <- first
	var following sync.WaitGroup
	t.Cleanup(following.Wait)
	following.Go(func() {
		for l, err := range api.FollowJournals(t.Context(), b, b.watch, opts) {
			if err != nil {
				l.Entry.Message = fmt.Sprintf("(%s %v)", l.Log.MachineID, err)
			}
			b.mu.Lock()
			b.got = append(b.got, l.Entry.Message)
			b.mu.Unlock()
		}
	})
}

// want checks the lines since its last call.
func (b *logbook) want(t *testing.T, want string) {
	t.Helper()
	time.Sleep(20 * time.Second)
	b.mu.Lock()
	defer b.mu.Unlock()
	if got := strings.Join(b.got, " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	b.got = nil
}

func on(logs ...api.UnitLog) api.LogPlaces { return api.LogPlaces{Present: logs} }

func TestAFollowedJournalHasEachLineOnceThroughMovesAndAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLogbook()
		b.write(web("m2"), "a b")
		time.Sleep(time.Second)
		b.write(web("m1"), "c d")
		b.follow(t, api.LogPlaces{Present: []api.UnitLog{web("m1")}, Earlier: []api.UnitLog{web("m2")}}, unit.JournalOptions{Lines: 3})
		b.want(t, "b c d")

		// The unit logs on its new machine before the watch knows of the move.
		b.write(web("m1"), "same same")
		time.Sleep(time.Second)
		b.write(web("m2"), strings.Repeat("e ", 12))
		time.Sleep(time.Second)
		b.places <- on(web("m2"))
		b.want(t, "same same"+strings.Repeat(" e", 12))

		b.places <- on(web("m2"), web("m1")) // a rollout starts first
		b.write(web("m1"), "f")
		time.Sleep(time.Millisecond)
		b.write(web("m2"), "g")
		b.want(t, "f g")
		b.places <- on(web("m1"))
		b.want(t, "")

		b.setDown("m1", true)
		b.write(web("m1"), "unsent")
		b.want(t, "(m1 down)")
		b.write(web("m3"), "h")
		b.places <- on(web("m3"))
		b.want(t, "h")
		b.setDown("m1", false)
		b.want(t, "unsent")

		b.write(web("m4"), "brief")
		b.places <- api.LogPlaces{Present: []api.UnitLog{web("m3")}, Earlier: []api.UnitLog{web("m4")}}
		b.want(t, "brief")
	})
}

func TestAFollowedSearchNeedsNoRightClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLogbook()
		b.lag = 10 * time.Minute
		b.write(web("m1"), "error0 x")
		time.Sleep(time.Second)
		b.write(web("m1"), "y z")
		b.follow(t, on(web("m1")), unit.JournalOptions{Lines: 2, Grep: "error"})
		b.want(t, "")
		b.write(web("m1"), "error1 x")
		b.want(t, "error1")
	})
}

func TestALineOfACommonServiceComesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, db := newLogbook(), api.UnitLog{Unit: "db.service", MachineID: "m1"}
		b.write(web("m1"), "network")
		b.write(db, "network")
		b.follow(t, on(web("m1"), db), unit.JournalOptions{Lines: 5})
		b.want(t, "network")
	})
}

func TestFollowingEndsIfNoJournalCanBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLogbook()
		b.setDown("m1", true)
		b.places <- on(web("m1"))
		var got []string
		for l, err := range api.FollowJournals(t.Context(), b, b.watch, unit.JournalOptions{}) {
			got = append(got, fmt.Sprint(l.Log.MachineID, " ", err))
		}
		if want := []string{"m1 down"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
