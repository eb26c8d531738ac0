//go:build linux

package quadlet_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
)

func TestAFollowedJournalIsInOrderOfTime(t *testing.T) {
	b := newBench(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	early, stop := iter.Pull2(b.Journal(ctx, "web.container", unit.JournalOptions{Follow: true}))
	defer stop()
	b.must(b.load("web.container", web))
	b.await(b, "web.container inactive")

	// read returns after the given number of lines from the container and its volume.
	read := func(next func() (unit.JournalEntry, error, bool), n int) (got string) {
		t.Helper()
		var last time.Time
		for n > 0 {
			line, err, ok := next()
			if !ok || err != nil || line.Time.Before(last) {
				t.Fatalf("after %q at %v: got %+v, error %v", got, last, line, err)
			}
			last = line.Time
			if line.Message == "made" || line.Message == "hello" {
				got += line.Message + " "
				n--
			}
		}
		return got
	}
	b.must(b.services.Start(ctx, "data-volume.service"))
	got := read(early, 1)
	b.must(b.Start(ctx, "web.container"))
	got += read(early, 1)
	late, stop := iter.Pull2(b.Journal(ctx, "web.container", unit.JournalOptions{Lines: 50, Follow: true}))
	defer stop()
	if got += read(late, 2); got != "made hello made hello " {
		t.Errorf("got %q, want the line of the volume and that of the container from each reader", got)
	}
}
