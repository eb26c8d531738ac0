package recordstore_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

func recordEvent(t *testing.T, r *recordstore.Registry, e record.Event) {
	t.Helper()
	if err := r.RecordEvent(t.Context(), e); err != nil {
		t.Fatal(err)
	}
}

func TestHistoryIsBoundedAndOneUnitCannotFillIt(t *testing.T) {
	r := recordstore.New(openStore(t), recordstore.Config{})
	recordEvent(t, r, record.Event{Unit: "quiet.service"})
	for range 400 {
		recordEvent(t, r, record.Event{Unit: "loud.service"})
	}
	if all, err := r.Events(t.Context(), time.Time{}); err != nil || len(all) != 101 || all[0].Unit != "quiet.service" {
		t.Fatalf("got %d events and %v, want the quiet unit and 100 of the loud one", len(all), err)
	}
	for i := range 2000 {
		recordEvent(t, r, record.Event{Unit: fmt.Sprint(i)})
	}
	if all, err := r.Events(t.Context(), time.Time{}); err != nil || len(all) != 2000 || all[0].Unit != "0" {
		t.Errorf("got %d events and %v, want the last 2000", len(all), err)
	}
}

func TestFollowerGetsEachEventOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, now := recordstore.New(openStore(t), recordstore.Config{}), time.Now()
		recordEvent(t, r, record.Event{Text: "too old", Time: now.Add(-time.Hour)})
		recordEvent(t, r, record.Event{Text: "second", Time: now.Add(time.Second), ID: "x"})
		recordEvent(t, r, record.Event{Text: "first"})
		var got []string
		go func() {
			for e := range r.FollowEvents(t.Context(), now) {
				got = append(got, e.Text)
			}
		}()
		synctest.Wait()
		recordEvent(t, r, record.Event{Text: "second again", ID: "x"})
		recordEvent(t, r, record.Event{Text: "late", Time: now.Add(-time.Hour)})
		synctest.Wait()
		if want := []string{"first", "second", "late"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
