package recordstore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	oneDay = 24 * time.Hour
	// noAnswer stands for the error of a clock that cannot be read.
	noAnswer = time.Duration(-1)
)

// withClocks returns the registry of machine 0, in a cluster whose clocks have these errors. The caller may change them.
func withClocks(t *testing.T, offsets []time.Duration) *recordstore.Registry {
	store := openStore(t)
	for i := range offsets {
		_, err := store.Set(t.Context(), fmt.Sprint(recordstore.DefaultPrefix, "machines/", i, "/object"), fmt.Sprintf(`{"ID":"%d"}`, i), kv.SetOptions{})
		if err != nil {
			t.Fatal(err)
		}
	}
	return recordstore.New(store, recordstore.Config{
		Level: fixedLevel(kv.MaxLevel),
		Now:   func() time.Time { return time.Now().Add(offsets[0]) },
		ReadClock: func(_ context.Context, id string) (time.Time, error) {
			offset := offsets[id[0]-'0']
			if offset == noAnswer {
				return time.Time{}, errors.New("timeout")
			}
			return time.Now().Add(offset), nil
		},
	})
}

func TestATimeIsAgreedIfMostMachinesConfirmIt(t *testing.T) {
	for _, c := range []struct {
		offsets []time.Duration
		want    string
	}{
		{[]time.Duration{0}, "unanimous"},
		{[]time.Duration{0, 30 * time.Second}, "unanimous"},
		{[]time.Duration{0, oneDay}, "no"},
		{[]time.Duration{0, noAnswer}, "no"},
		{[]time.Duration{0, 0, oneDay}, "most"},
		{[]time.Duration{0, noAnswer, 0}, "most"},
		{[]time.Duration{oneDay, 0, 0}, "no"},
		{[]time.Duration{0, 0, -oneDay, -oneDay}, "no"},
	} {
		now, err := withClocks(t, c.offsets).AgreedTime(t.Context())
		got := "most"
		switch {
		case errors.Is(err, recordstore.ErrClocksDiffer):
			got = "no"
		case err != nil:
			t.Fatal(err)
		case now.IsUnanimous:
			got = "unanimous"
		}
		if got != c.want {
			t.Errorf("clocks with the errors %v: got %s, want %s", c.offsets, got, c.want)
		}
	}
}

func TestAnAgeNeedsAWitnessOrAMeasurement(t *testing.T) {
	for name, c := range map[string]struct {
		machines int
		jump     time.Duration
		want     time.Duration // for a stamp from ten days before the start, a day after the jump
	}{
		"one machine":                    {1, 0, oneDay},
		"one machine that jumps":         {1, 8 * oneDay, oneDay},
		"two machines":                   {2, 0, 11 * oneDay},
		"two machines that jump forward": {2, 8 * oneDay, oneDay},
		"two machines that jump back":    {2, -8 * oneDay, 3 * oneDay},
	} {
		synctest.Test(t, func(t *testing.T) {
			offsets := make([]time.Duration, c.machines)
			r, stamp := withClocks(t, offsets), time.Now().Add(-10*oneDay)
			for i := range offsets {
				offsets[i] = c.jump
			}
			r.Now()
			time.Sleep(oneDay)
			if now, err := r.AgreedTime(t.Context()); err != nil || now.Age(stamp) != c.want {
				t.Errorf("%s: got the age %v and %v, want %v", name, now.Age(stamp), err, c.want)
			}
		})
	}
}

func TestNoClockForgetsAFreshLoadedImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		offsets := make([]time.Duration, 3)
		ctx, r := t.Context(), withClocks(t, offsets)
		wantNames := func(want int, when string) {
			t.Helper()
			_, errCollect := r.Collect(ctx, nil)
			if all, err := r.LoadedImages(ctx); len(all) != want || errors.Join(errCollect, err) != nil {
				t.Fatalf("%s: got %d names, %v and %v, want %d", when, len(all), errCollect, err, want)
			}
		}
		if err := r.SetLoadedImage(ctx, record.LoadedImage{Name: "app", Image: ownImage, Time: time.Unix(0, 0)}); err != nil {
			t.Fatal(err)
		}
		wantNames(1, "with a stamp from 1970")
		offsets[0] = 8 * oneDay
		wantNames(1, "with a clock in the future")
		offsets[0] = 0
		time.Sleep(8 * oneDay)
		wantNames(0, "after eight days")
		if events, err := r.Events(ctx, time.Time{}); len(events) != 1 || !strings.Contains(events[0].Text, "image app is forgotten") {
			t.Errorf("got %v and %v, want the event of the deletion", events, err)
		}
	})
}

func TestEventsAreInTrueOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		offsets := []time.Duration{0}
		r := withClocks(t, offsets)
		for i, offset := range []time.Duration{0, 8 * oneDay, 0, -8 * oneDay, 30 * time.Second, -30 * time.Second, 0} {
			offsets[0] = offset
			recordEvent(t, r, record.Event{Text: fmt.Sprint(i)})
			time.Sleep(2 * time.Second)
		}
		lost := time.Now()
		time.Sleep(5 * time.Second)
		recordEvent(t, r, record.Event{Text: "moved"})
		recordEvent(t, r, record.Event{Text: "lost", Time: lost})
		events, err := r.Events(t.Context(), time.Time{})
		var got []string
		for _, e := range events {
			got = append(got, e.Text)
		}
		if want := "[0 1 2 3 4 5 6 lost moved]"; fmt.Sprint(got) != want {
			t.Errorf("got %v and %v, want %s", got, err, want)
		}
	})
}

func TestTheCountersOrderThePointsAndChooseTheCopy(t *testing.T) {
	at := func(days time.Duration) time.Time { return time.Unix(1_800_000_000, 0).Add(days * oneDay) }
	g := record.VolumeGroup{
		ID: "g", Machine: "m1", Epoch: "c", PastEpochs: []string{"a", "b"}, Volumes: []unit.Volume{{Name: "rows"}},
		Holders: []record.Holder{
			{Machine: "m2", Snapshot: "g/snap-b-90-0", Time: at(9)},
			{Machine: "m3", Snapshot: "g/snap-c-9-0", Time: at(8)},
			{Machine: "m4", Snapshot: "g/snap-c-10-0", Time: at(-8)},
		},
		Kept: []record.KeptData{
			{Machine: "m5", Name: "old", Snapshot: "g/kept-a-500-0", Time: at(20)},
			{Machine: "m6", Name: "b", Time: at(-20), LostAfter: at(0)},
		},
	}
	backups := []record.RecoveryPoint{{Kind: record.PointBackup, Snapshot: "g/snap-c-8-0", Time: at(30)}}
	var got []string
	for _, p := range g.RecoveryPoints(backups, func(string) bool { return true }) {
		got = append(got, string(p.Kind)+p.Machine)
	}
	if want := "[copym4 copym3 backup keptm6 copym2 keptm5]"; fmt.Sprint(got) != want {
		t.Errorf("got the points %v, want %s", got, want)
	}
	l := layout.New(nil, []record.Machine{{ID: "m2"}, {ID: "m3"}, {ID: "m4"}}, nil)
	if got, want := fmt.Sprint(l.RankTargets(g)), "[m4 m3 m2]"; got != want {
		t.Errorf("got the targets %s, want %s", got, want)
	}
}
