//go:build linux

package pool_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReadersOfASnapshotThatIsBeingSentGetItsBytes(t *testing.T) {
	a, b, ctx := newSource(t, onExt4), newMachine(t, onExt4), t.Context()
	want := make([]byte, 8<<20)
	_, _ = rand.Read(want) // never fails
	f, err := os.Create(a.Path("g/live/file"))
	ok(t, err)
	for _, first := range []int{0, 8192} { // two turns, so that each block is an extent
		for at := first; at < len(want); at += 2 * 8192 {
			_, err := f.WriteAt(want[at:][:8192], int64(at))
			ok(t, err)
		}
		ok(t, f.Sync())
	}
	ok(t, f.Close(), a.Clone(ctx, "g/live", "g/1", true))
	original, err := os.Open(a.Path("g/1/file"))
	ok(t, err)
	defer original.Close()
	check := func(m machine, what string) {
		if got, err := os.ReadFile(m.Path("g/1/file")); !bytes.Equal(got, want) {
			t.Errorf("%s differs, and has %d blocks of zeros; error: %v", what, bytes.Count(got, make([]byte, 4096)), err)
		}
	}
	for range 5 {
		ok(t, unix.Fadvise(int(original.Fd()), 0, 0, unix.FADV_DONTNEED))
		var streams [3]bytes.Buffer
		var errs [3]error
		var all sync.WaitGroup
		for i := range streams {
			all.Go(func() {
				errs[i] = a.Send(ctx, writerFunc(func(p []byte) (int, error) {
					// Read where the sender is.
					at := min(streams[i].Len(), len(want))
					got := make([]byte, min(256<<10, len(want)-at))
					if at > 8192 {
						if _, err := original.ReadAt(got, int64(at)); err != nil || !bytes.HasPrefix(want[at:], got) {
							t.Errorf("the original differs after byte %d; error: %v", at, err)
						}
					}
					return streams[i].Write(p)
				}), "g/1", "")
			})
		}
		all.Wait()
		ok(t, errs[:]...)
		check(a, "the original")
		for i := range streams {
			ok(t, b.receive(&streams[i], "g/1"))
			check(b, "a copy")
			ok(t, b.Delete(ctx, "g/1"))
		}
	}
	a.wantOnly("g/1 g/live")
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestAnInterruptedSendLeavesNothing(t *testing.T) {
	a, ctx := newSource(t, onExt4), t.Context()
	a.change("head -c 4000000 /dev/urandom >file")
	ok(t, a.Clone(ctx, "g/live", "g/1", true))
	err := a.Send(ctx, writerFunc(func([]byte) (int, error) {
		if names, err := a.List(ctx); len(names) != 2 {
			t.Errorf("got the list %q and the error %v, want two subvolumes", names, err)
		}
		return 0, errors.New("the receiver is gone")
	}), "g/1", "")
	if err == nil || a.Send(ctx, io.Discard, "g/missing", "") == nil {
		t.Error("got no error")
	}
	a.wantOnly("g/1 g/live")
	if folders := sh(t, a.Dir, "ls -A"); folders != "g" {
		t.Errorf("got the folders %q, want only g", folders)
	}
}
