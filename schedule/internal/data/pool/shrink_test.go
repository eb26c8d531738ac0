//go:build linux

package pool_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// shrink calls Shrink before and after its delay. Both times lie in the future, behind each pause.
func (m machine) shrink(ctx context.Context) error {
	later := time.Now().Add(time.Hour)
	if err := m.Shrink(ctx, later); err != nil {
		return err
	}
	return m.Shrink(ctx, later.Add(3*time.Minute))
}

func (m machine) imageSize() int64 { return stat(m.t, m.Dir+".img").Size }

// newEmptiedPool returns a pool that has held some GiB in files of 64 MiB. The files that match a pattern are deleted.
// A small file with real data follows each large one. Other programs have then taken the room on its disk.
func newEmptiedPool(t *testing.T, gib int, deleted string) machine {
	m := newSource(t, onExt4)
	ok(t, m.Grow(t.Context(), int64(gib)<<30))
	m.change(fmt.Sprintf(`for i in $(seq %d); do fallocate -l 64M large$i; head -c 100000 /dev/urandom >small$i; sync small$i; done
		rm %s; sync -f .`, gib*16, deleted))
	fill(t, filepath.Dir(m.Dir), 1<<30)
	return m
}

// wantShare requires that the pool has about half of the room.
func (m machine) wantShare() {
	m.t.Helper()
	if got, want := free(m.t, m.Dir), m.Room()/2; got < want*9/10 || got > want*11/10 {
		m.t.Errorf("got %d MiB free, want about %d", got>>20, want>>20)
	}
}

// wantIntact mounts the image again, and checks all of it.
func (m machine) wantIntact(sum string) {
	m.t.Helper()
	sh(m.t, filepath.Dir(m.Dir), "umount pool; btrfs check --check-data-csum pool.img")
	ok(m.t, m.Mount(m.t.Context(), false))
	if got := m.smallFiles(); got != sum {
		m.t.Errorf("got the sum %s, want %s", got, sum)
	}
}

func (m machine) smallFiles() string { return sh(m.t, m.Path("g/live"), "cat file small* | sha256sum") }

func TestAnEmptiedImageGivesItsSpaceBack(t *testing.T) {
	t.Parallel()
	m, ctx := newEmptiedPool(t, 10, "large*"), t.Context()
	holder := newMachine(t, onExt4)
	m.copyTo(holder, "g/1", "")
	large := m.imageSize()
	version := m.version("g/live")
	sum := m.smallFiles()

	ok(t, m.Shrink(ctx, time.Now()), m.Shrink(ctx, time.Now().Add(3*time.Minute)))
	if got := m.imageSize(); got != large {
		t.Errorf("soon after Grow: got %d bytes, want %d", got, large)
	}
	ok(t, m.Guard(ctx, func(int64) {}, m.shrink))
	if got := m.imageSize(); got != large {
		t.Errorf("during Guard: got %d bytes, want %d", got, large)
	}

	hostFree := free(t, filepath.Dir(m.Dir))
	begin := time.Now()
	ok(t, m.shrink(ctx))
	small := m.imageSize()
	t.Logf("the image went from %d to %d MB in %v", large/1e6, small/1e6, time.Since(begin))
	m.wantShare()
	if got := free(t, filepath.Dir(m.Dir)) - hostFree; got < large-small {
		t.Errorf("the host has got %d bytes back, want %d", got, large-small)
	}
	if got := m.version("g/live"); got != version {
		t.Errorf("got version %d, want %d", got, version)
	}
	ok(t, m.Grow(ctx, 0), m.shrink(ctx))
	if got := m.imageSize(); got != small {
		t.Errorf("an idle image went from %d to %d bytes", small, got)
	}
	m.change("echo more >>file")
	m.copyTo(holder, "g/2", "g/1")
	if got := m.touched("g/1", "g/2"); len(got) != 1 {
		t.Errorf("after the relocation: got the changed files %q, want one", got)
	}
	m.change("truncate -s 100000 file")
	m.wantIntact(sum)
	ok(t, m.Grow(ctx, 5<<30))
}

func TestAnImageWithSparseChunksShrinks(t *testing.T) {
	t.Parallel()
	m := newEmptiedPool(t, 10, "large*[1-9]")
	sum := m.smallFiles()
	ok(t, m.shrink(t.Context()))
	m.wantShare()
	m.wantIntact(sum)
}

// checkFrozenImage stops all writes to the image, and checks it as a power cut would leave it.
const checkFrozenImage = `fsfreeze --freeze .; trap 'fsfreeze --unfreeze .' EXIT
	super=$(btrfs inspect-internal dump-super pool.img)
	set -- ${super##*dev_item.total_bytes}
	[ $1 -le $(stat -c %s pool.img) ]
	btrfs check --readonly --force pool.img`

func TestTheImageIsWholeAtEachMomentOfAShrink(t *testing.T) {
	t.Parallel()
	m := newEmptiedPool(t, 6, "large*[1-9]")
	ended := make(chan error, 1)
	go func() { ended <- m.shrink(t.Context()) }()
	checks := 0
	for ; len(ended) == 0; checks++ {
		sh(t, filepath.Dir(m.Dir), checkFrozenImage)
		time.Sleep(10 * time.Millisecond)
	}
	ok(t, <-ended)
	t.Logf("%d checks passed until the image had %d MB", checks, m.imageSize()/1e6)
}

func TestAGrownImageDoesNotShrinkAgain(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	fill(t, m.Path("g/live"), 1<<30)
	ok(t, m.Grow(t.Context(), 256<<20))
	want := m.imageSize()
	ok(t, m.shrink(t.Context()))
	if got := m.imageSize(); got != want {
		t.Errorf("got %d bytes, want %d", got, want)
	}
}

func TestShrinkLeavesTheDiskOfAUserAlone(t *testing.T) {
	t.Parallel()
	own := newSource(t, onOwnDisk)
	hiding := newEmptiedPool(t, 3, "large*")
	size := hiding.imageSize()
	sh(t, filepath.Dir(hiding.Dir), "truncate -s 5G ../own; mkfs.btrfs -q -m single ../own; mount -o loop ../own pool")
	for _, m := range []machine{own, hiding} {
		want := free(t, m.Dir)
		ok(t, m.shrink(t.Context()))
		if got := free(t, m.Dir); got != want {
			t.Errorf("got %d free bytes, want %d", got, want)
		}
	}
	if got := hiding.imageSize(); got != size {
		t.Errorf("got a hidden image of %d bytes, want %d", got, size)
	}
}

// replaceResize puts a script before each call of btrfs that shrinks a file system. In it, $real is the real program.
func replaceResize(t *testing.T, script string) (dir string) {
	dir = t.TempDir()
	text := fmt.Sprintf("#!/bin/sh\nreal=%s\ncd %s\ncase \"$2 $3\" in resize\\ [0-9]*) %s;; esac\nexec $real \"$@\"\n",
		sh(t, dir, "command -v btrfs"), dir, script)
	ok(t, os.WriteFile(dir+"/btrfs", []byte(text), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return dir
}

func TestTheImageKeepsAllThatItsFileSystemHas(t *testing.T) {
	m, ctx := newEmptiedPool(t, 3, "large*"), t.Context()
	size := m.imageSize()
	sum := m.smallFiles()
	t.Run("a resize reports a false success", func(t *testing.T) {
		replaceResize(t, "[ ! -e once ] || exit 1; touch once; exit 0")
		wantError(t, m.shrink(ctx), "shrink the pool")
	})
	t.Run("a crash follows the resize", func(t *testing.T) {
		replaceResize(t, `$real "$@"; exit 1`)
		wantError(t, m.restarted().shrink(ctx), "shrink the pool")
	})
	if got := m.imageSize(); got != size {
		t.Errorf("got %d bytes, want %d", got, size)
	}
	m.wantIntact(sum)
	next := m.restarted()
	ok(t, next.Grow(ctx, 0), next.shrink(ctx))
	m.wantShare()
	m.wantIntact(sum)
}

func TestThePoolWorksDuringALongStep(t *testing.T) {
	for name, interrupt := range map[string]func(m machine){
		"room for new data": func(m machine) {
			ok(m.t, m.Grow(m.t.Context(), 1<<30))
		},
		"live data fills the pool": func(m machine) {
			fill(m.t, m.Path("g/live"), 600<<20)
		},
		"a send on an old kernel": func(m machine) {
			m.SetKernel("5.15.0")
			ok(m.t, m.Send(m.t.Context(), io.Discard, "g/1", ""))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, ctx := newEmptiedPool(t, 2, "large*"), t.Context()
			m.SetKernel("6.1.0")
			dir := replaceResize(t, "touch begun; exec sleep 600")
			ended := make(chan error, 1)
			go func() { ended <- m.shrink(ctx) }()
			for len(ended) == 0 && unix.Access(dir+"/begun", unix.F_OK) != nil {
				time.Sleep(10 * time.Millisecond)
			}
			m.copyTo(newMachine(t, onExt4), "g/1", "")
			m.wantOnly("g/1 g/live")
			ok(t, m.Grow(ctx, 256<<20))
			if len(ended) > 0 {
				t.Fatalf("the step has ended early, with %v", <-ended)
			}
			ok(t, os.Remove(filepath.Dir(m.Dir)+"/filler"))
			interrupt(m)
			select {
			case err := <-ended:
				ok(t, err)
			case <-time.After(time.Minute):
				t.Fatal("the step goes on")
			}
			if got := free(t, m.Dir); got < 2<<30 {
				t.Errorf("got %d free bytes, want 2 GiB", got)
			}
		})
	}
}

func TestGrowInterruptsARealRelocation(t *testing.T) {
	t.Parallel()
	m, ctx := newSource(t, onExt4), t.Context()
	ok(t, m.Grow(ctx, 6<<30))
	m.change("fallocate -l 9G large; head -c 400M /dev/zero >small; sync -f .; rm large; sync -f .")
	fill(t, filepath.Dir(m.Dir), 1<<30)
	sum := m.smallFiles()
	// The kernel counts the bytes of the chunk that it moves as reserved before it writes them.
	uuid := sh(t, m.Dir, "blkid --probe --output value --match-tag UUID ../pool.img")
	isMoving := func() bool {
		reserved, err := os.ReadFile("/sys/fs/btrfs/" + uuid + "/allocation/data/bytes_reserved")
		ok(t, err)
		return string(reserved) != "0\n"
	}
	ended := make(chan error, 1)
	go func() { ended <- m.shrink(ctx) }()
	for !isMoving() {
		if len(ended) > 0 {
			t.Fatalf("the shrink has ended without a relocation, with %v", <-ended)
		}
		time.Sleep(time.Millisecond)
	}
	begin := time.Now()
	ok(t, m.Grow(ctx, 9<<30), <-ended)
	t.Logf("Grow took %v", time.Since(begin))
	if got := free(t, m.Dir); got < 9<<30 {
		t.Errorf("got %d free bytes, want 9 GiB", got)
	}
	m.wantIntact(sum)
}
