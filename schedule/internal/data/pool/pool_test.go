//go:build linux

package pool_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
)

func TestMain(m *testing.M) { labtest.RunWithOwnMounts(m) }

func ok(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got the error %v, want %q", err, want)
	}
}

func sh(t *testing.T, dir, script string) string {
	t.Helper()
	var out strings.Builder
	if err := (command.Stream{Dir: dir, Out: &out}).Run(t.Context(), 20*time.Minute, "sh", "-ec", script); err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return strings.TrimSpace(out.String())
}

// These scripts put a file system on the image "disk". The pool is host/pool.
const (
	onExt4      = "mkfs.ext4 -q -m 0 -N 64 -O ^has_journal,^resize_inode disk; mount -o loop,noinit_itable disk host"
	onXFS       = "mkfs.xfs -q disk; mount -o loop disk host"
	onOwnDisk   = "mkfs.btrfs -q disk; mount -t tmpfs none host; mkdir host/pool; mount -o loop disk host/pool"
	onBtrfs     = "mkfs.btrfs -q disk; mount -o loop disk host"
	onSubvolume = onBtrfs + "; btrfs subvolume create host/@; umount host; mount -o loop,subvol=@ disk host"
)

type machine struct {
	*pool.Pool
	t *testing.T
}

// newMachine returns a pool that does not exist yet. Its host is a sparse image, so allocated blocks cost nothing.
func newMachine(t *testing.T, layout string) machine {
	t.Helper()
	if !labtest.HasOwnMounts() || new(pool.Pool).Check() != nil || unix.Access("/dev/loop-control", unix.W_OK) != nil {
		t.Skip("needs root, loop devices, btrfs and btrfs-progs")
	}
	dir := t.TempDir()
	sh(t, dir, "mkdir host; truncate -s 16G disk; "+layout)
	t.Cleanup(func() { ok(t, unix.Unmount(dir+"/host", unix.MNT_DETACH)) })
	return machine{&pool.Pool{Dir: dir + "/host/pool"}, t}
}

// newSource returns a pool with the subvolume g/live, which has one file.
func newSource(t *testing.T, layout string) machine {
	t.Helper()
	m := newMachine(t, layout)
	ok(t, m.Create(t.Context(), "g/live"))
	m.change("head -c 100000 /dev/urandom >file")
	return m
}

func (m machine) change(script string) { m.t.Helper(); sh(m.t, m.Path("g/live"), script) }

// restarted returns the pool as a new process sees it.
func (m machine) restarted() machine { return machine{&pool.Pool{Dir: m.Dir}, m.t} }

func (m machine) version(name string) uint64 {
	m.t.Helper()
	v, err := m.Version(name)
	ok(m.t, err)
	return v
}

func (m machine) sum(name string) string {
	m.t.Helper()
	sum, err := filetree.Sum(m.t.Context(), m.Path(name))
	ok(m.t, err)
	return fmt.Sprintf("%x", sum)
}

// snapshot takes a snapshot of g/live, and returns its stream.
func (m machine) snapshot(name, parent string) []byte {
	m.t.Helper()
	var stream bytes.Buffer
	ok(m.t, m.Clone(m.t.Context(), "g/live", name, true), m.Send(m.t.Context(), &stream, name, parent))
	return stream.Bytes()
}

func (m machine) receive(r io.Reader, name string) error {
	return m.Receive(m.t.Context(), r, name, func(int64) {})
}

// copyTo sends a new snapshot, and compares the copy with the live data.
func (m machine) copyTo(to machine, name, parent string) {
	m.t.Helper()
	stream := m.snapshot(name, parent)
	ok(m.t, to.receive(bytes.NewReader(stream), name))
	if got, want := to.sum(name), m.sum("g/live"); got != want {
		m.t.Errorf("%s: got the sum %s, want %s", name, got, want)
	}
	if parent != "" && len(stream) > 50000 {
		m.t.Errorf("%s: got %d bytes, want only the difference from %s", name, len(stream), parent)
	}
}

// wantOnly checks both the list and the files of the pool.
func (m machine) wantOnly(want string) {
	m.t.Helper()
	listed, err := m.List(m.t.Context())
	ok(m.t, err)
	present, err := fs.Glob(os.DirFS(m.Dir), "*/*")
	ok(m.t, err)
	if strings.Join(listed, " ") != want || strings.Join(present, " ") != want {
		m.t.Fatalf("got the list %q and the files %q, want %q", listed, present, want)
	}
}

func stat(t *testing.T, path string) (s unix.Stat_t) {
	t.Helper()
	ok(t, unix.Stat(path, &s))
	return s
}

func free(t *testing.T, dir string) int64 {
	t.Helper()
	var s unix.Statfs_t
	ok(t, unix.Statfs(dir, &s))
	return int64(s.Bavail * uint64(s.Bsize))
}

// fill takes all but some bytes of a file system.
func fill(t *testing.T, dir string, leave int64) {
	t.Helper()
	sh(t, dir, fmt.Sprintf("fallocate -l %d filler; sync -f .", free(t, dir)-leave))
}

func TestTheVersionGrowsWithEachChange(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	f, err := os.OpenFile(m.Path("g/live/file"), os.O_RDWR, 0)
	ok(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	ok(t, err)
	defer func() { ok(t, unix.Munmap(mapped)) }()
	last := m.version("g/live")
	grows := func(change string, err error) {
		t.Helper()
		next := m.version("g/live")
		if err != nil || next <= last {
			t.Errorf("%s: got version %d and the error %v, want more than %d", change, next, err, last)
		}
		last = next
	}
	for range 3 { // also in one tick of the clock, and on a page that was dirty before
		_, err = f.WriteAt([]byte("x"), 9000)
		grows("buffered write", err)
	}
	for range 3 {
		mapped[0]++
		grows("mmap", nil)
	}
	grows("mode", f.Chmod(0o600))
	grows("owner", f.Chown(70, 71))
	grows("attribute", unix.Setxattr(f.Name(), "user.a", []byte("b"), 0))
	grows("truncate", f.Truncate(5000))
	grows("rename", os.Rename(f.Name(), f.Name()+"2"))
	grows("remove", os.Remove(f.Name()+"2"))
}

func TestAnIdlePoolKeepsItsVersionAndWritesNothing(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	want := m.version("g/live")
	m.snapshot("g/1", "")
	m.version("g/live")
	written := func() string {
		return strings.Fields(sh(t, m.Dir, `device=$(findmnt -no SOURCE "$PWD"); cat /sys/block/${device#/dev/}/stat`))[6]
	}
	before := written()
	for range 5 {
		m.sum("g/live")
		m.wantOnly("g/1 g/live")
		ok(t, m.Grow(t.Context(), 0))
		if live, snapshot := m.version("g/live"), m.version("g/1"); live != want || snapshot != want {
			t.Errorf("got version %d, and %d in the snapshot, want %d", live, snapshot, want)
		}
	}
	if after := written(); after != before {
		t.Errorf("the written sectors went from %s to %s", before, after)
	}
	m.change("echo more >>file")
	if live, snapshot := m.version("g/live"), m.version("g/1"); live <= want || snapshot != want {
		t.Errorf("after a write: got version %d, and %d in the snapshot, want %d only in the snapshot", live, snapshot, want)
	}
}

func TestVersionReportsANestedSubvolumeAndAReadOnlyPool(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	m.change("mkdir deep; btrfs subvolume create deep/nested")
	if _, err := m.Version("g/live"); !errors.Is(err, pool.ErrNested) {
		t.Errorf("got %v, want ErrNested", err)
	}
	m.change("rmdir deep/nested")
	m.version("g/live")
	ok(t, unix.Mount("", m.Dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	if _, err := m.Version("g/live"); !errors.Is(err, unix.EROFS) {
		t.Errorf("got %v, want EROFS", err)
	}
}

func TestCopiesAreEqualAlsoAfterATakeOver(t *testing.T) {
	t.Parallel()
	for name, layout := range map[string]string{"image": onExt4, "own disk": onOwnDisk, "folder": onBtrfs, "folder in a subvolume": onSubvolume} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b, ctx := newSource(t, layout), newMachine(t, layout), t.Context()
			a.change(`mkdir dir; ln file dir/hard; ln -s /missing soft; mkfifo pipe; mknod null c 1 3
				cp --reflink file same; truncate -s 64M holes; echo end >>holes; chown -h 70:71 file soft dir; chmod 4750 file`)
			ok(t, unix.Setxattr(a.Path("g/live/file"), "user.a", []byte("b"), 0))
			a.copyTo(b, "g/1", "")
			if got := stat(t, b.Path("g/1/holes")).Blocks; got > 128 {
				t.Errorf("got %d blocks, want a hole", got)
			}
			a.change("echo two >>file; mv dir moved; rm pipe; cp --reflink file clone")
			a.copyTo(b, "g/2", "g/1")
			a.change("echo unsent >>file")

			ok(t, b.Delete(ctx, "g/1"), b.Clone(ctx, "g/2", "g/live", false), a.Rename("g/live", "g/kept"))
			b.change("echo three >>file; cp --reflink clone second")
			b.copyTo(a, "g/3", "g/2")
			ok(t, a.Clone(ctx, "g/3", "g/live", false))
			a.change("echo four >>file")
			a.copyTo(b, "g/4", "g/3")
			wantError(t, b.receive(strings.NewReader(""), "g/4"), "exists")
			ok(t, b.RemoveIfEmpty(ctx))
			b.wantOnly("g/2 g/3 g/4 g/live")
			if _, err := os.Stat(b.Dir + ".img"); (err == nil) != (layout == onExt4) {
				t.Errorf("got %v for the image, want one only on ext4", err)
			}
		})
	}
}

// A stream has a header and commands. Each command begins with its length. The last one is empty.
const streamHeader, commandHeader = 17, 10

func TestACutStreamLeavesNothing(t *testing.T) {
	t.Parallel()
	a, b := newSource(t, onExt4), newMachine(t, onExt4)
	for _, c := range []struct{ name, parent string }{{"g/1", ""}, {"g/2", "g/1"}} {
		a.change("echo more >>file")
		stream := a.snapshot(c.name, c.parent)
		cuts := []int{0, 5, streamHeader + 3, len(stream) / 2, len(stream) - 1}
		for at := streamHeader; at < len(stream); at += commandHeader + int(binary.LittleEndian.Uint32(stream[at:])) {
			cuts = append(cuts, at)
		}
		damaged := bytes.Clone(stream)
		damaged[len(damaged)-commandHeader-1]++
		readers := map[string]io.Reader{
			"a damaged byte":      bytes.NewReader(damaged),
			"an error at the end": io.MultiReader(bytes.NewReader(stream), iotest.ErrReader(io.ErrUnexpectedEOF)),
		}
		for _, at := range cuts {
			readers[fmt.Sprintf("%d of %d bytes", at, len(stream))] = bytes.NewReader(stream[:at])
		}
		for fault, r := range readers {
			if b.receive(r, c.name) == nil {
				t.Fatalf("%s with %s: got no error", c.name, fault)
			}
			b.wantOnly(c.parent)
		}
		ok(t, b.receive(bytes.NewReader(stream), c.name))
	}
}

// receiveHalf returns in the middle of a copy. The function ends the copy.
func (m machine) receiveHalf(stream []byte, name string) (cut func() error) {
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() { ended <- m.receive(io.MultiReader(bytes.NewReader(stream[:len(stream)/2]), r), name) }()
	for len(ended) == 0 && unix.Access(m.Path(name+"/file"), unix.F_OK) != nil {
		time.Sleep(10 * time.Millisecond)
	}
	return func() error { return errors.Join(w.Close(), <-ended) }
}

func TestAnUnfinishedCopyIsGoneAfterACrash(t *testing.T) {
	t.Parallel()
	a, b := newSource(t, onExt4), newMachine(t, onExt4)
	stream := a.snapshot("g/1", "")
	cut := b.receiveHalf(stream, "g/1")
	if got, err := b.List(t.Context()); got != nil || err != nil {
		t.Errorf("during the copy: got %q, %v, want no subvolume", got, err)
	}
	next := b.restarted()
	next.wantOnly("")
	wantError(t, cut(), "")
	ok(t, next.receive(bytes.NewReader(stream), "g/1"))
	next.restarted().wantOnly("g/1")
}

func TestAnImageGrowsAndHasNoHoles(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	fill(t, m.Path("g/live"), 1<<30)
	for _, more := range []int64{0, 3 << 30} {
		ok(t, m.Grow(t.Context(), more))
		if got, want := free(t, m.Dir), more+2<<30; got < want {
			t.Errorf("Grow(%d): got %d free bytes, want %d", more, got, want)
		}
	}
	size, sum := stat(t, m.Dir+".img").Size, m.sum("g/live")
	wantError(t, m.Grow(t.Context(), 1<<40), "no room")
	sh(t, m.Dir, "fstrim .")
	if stat(t, m.Dir+".img").Blocks*512 >= size {
		t.Error("fstrim has made no holes")
	}
	ok(t, m.Grow(t.Context(), 0))
	if got := stat(t, m.Dir+".img"); got.Size != size || got.Blocks*512 < size || m.sum("g/live") != sum {
		t.Errorf("got %d bytes with %d allocated, want %d and the same files", got.Size, got.Blocks*512, size)
	}
}

func TestAQuickWriterSeesHalfOfTheDiskAndCanUseAllOfIt(t *testing.T) {
	for name, layout := range map[string]string{"ext4": onExt4, "XFS": onXFS, "btrfs": onBtrfs} {
		t.Run(name, func(t *testing.T) {
			if _, err := exec.LookPath("mkfs.xfs"); err != nil && layout == onXFS {
				t.Skip("needs xfsprogs")
			}
			m := newMachine(t, layout)
			host := filepath.Dir(m.Dir)
			disk := free(t, host)
			ok(t, m.Create(t.Context(), "g/live"))
			if inside, outside := free(t, m.Dir), free(t, host); min(inside, outside) < disk*45/100 {
				t.Errorf("got %d MiB free inside and %d outside, want half of %d in both", inside>>20, outside>>20, disk>>20)
			}
			ctx, stop := context.WithCancel(t.Context())
			var growing sync.WaitGroup
			defer growing.Wait()
			defer stop()
			growing.Go(func() {
				for wait.Sleep(ctx, m.NextLook(5*time.Second)) == nil {
					_ = m.Grow(ctx, 0) // it fails in the end
				}
			})
			file, err := os.Create(m.Path("g/live/file"))
			ok(t, err)
			defer file.Close()
			const piece = 100 << 20 // ten of them are 1 GB a second
			var written int64
			for ; unix.Fallocate(int(file.Fd()), 0, written, piece) == nil; written += piece {
				time.Sleep(100 * time.Millisecond)
			}
			if written < disk-1500<<20 {
				t.Errorf("the writer has failed after %d of %d MiB", written>>20, disk>>20)
			}
			if left := free(t, host); left < 900<<20 && layout != onBtrfs {
				t.Errorf("the store and Podman have %d MiB, want a GiB", left>>20)
			}
		})
	}
}

func TestWritesInTheCacheCountAsTaken(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	before := m.Room()
	m.change("head -c 200M /dev/zero >large")
	if got := (before - m.Room()) >> 20; got < 190 {
		t.Errorf("got %d MiB less room, want 200", got)
	}
}

func TestAFullHostGetsNoPoolButKeepsOneWorking(t *testing.T) {
	t.Parallel()
	m := newMachine(t, onExt4)
	host := filepath.Dir(m.Dir)
	fill(t, host, 1<<30)
	wantError(t, m.Create(t.Context(), "g/live"), "1536 MiB of free space")
	m.wantOnly("")
	ok(t, os.Remove(host+"/filler"), m.Create(t.Context(), "g/live"))
	if image := stat(t, m.Dir+".img"); image.Blocks*512 < image.Size {
		t.Errorf("a new image has only %d of %d bytes", image.Blocks*512, image.Size)
	}
	sh(t, host, "! fallocate -l 16G filler; ! cat /dev/zero >rest")
	m.change("dd if=/dev/zero of=file bs=1M count=16 conv=fsync")
	ok(t, m.Grow(t.Context(), 0), m.Clone(t.Context(), "g/live", "g/1", true))
	wantError(t, m.Grow(t.Context(), 9<<30), "cannot grow")
	m.version("g/live")
}

func TestCopiesLeaveTheReserveToLiveData(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4)
	stream := m.snapshot("g/1", "")
	fill(t, filepath.Dir(m.Dir), 100<<20)
	fill(t, m.Path("g/live"), 300<<20)
	wantError(t, m.Guard(t.Context(), func(int64) {}, func(ctx context.Context) error {
		return command.Stream{Dir: m.Path("g/live")}.Run(ctx, time.Minute, "sh", "-ec", "fallocate -l 60M copy; exec sleep 60")
	}), "no room")
	wantError(t, m.receive(bytes.NewReader(stream), "other/1"), "no room")
	m.change("fallocate -l 150M more; echo row >>file; sync file")

	ok(t, m.Delete(t.Context(), "g/1"), m.Delete(t.Context(), "g/live"))
	if got := sh(t, m.Dir, "ls"); got != "" {
		t.Errorf("the refused copy has left %q", got)
	}
}

func TestRemoveIfEmptyDeletesNoData(t *testing.T) {
	t.Parallel()
	m, ctx := newSource(t, onExt4), t.Context()
	host, want := filepath.Dir(m.Dir), m.sum("g/live")
	sh(t, host, "umount pool; truncate -s 1G ../own; mkfs.btrfs -q ../own")
	for name, c := range map[string]struct{ before, after string }{
		"not mounted":               {"", "umount pool"},
		"replaced by an empty disk": {"mount -o loop ../own pool", "umount pool"},
		"below an empty disk":       {"mount -o loop pool.img pool; mount -o loop ../own pool", "umount pool; umount pool"},
		"mounted at another place":  {"mkdir old; mount -o loop pool.img old; mount -o loop ../own pool", "umount pool old"},
	} {
		sh(t, host, c.before)
		if err := errors.Join(m.restarted().RemoveIfEmpty(ctx), unix.Access(m.Dir+".img", unix.F_OK)); err != nil {
			t.Fatalf("an image with data that is %s: %v", name, err)
		}
		sh(t, host, c.after)
	}
	ok(t, m.Mount(ctx, false))
	if got := m.sum("g/live"); got != want {
		t.Errorf("got the sum %s, want %s", got, want)
	}
	ok(t, m.Delete(ctx, "g/live"), os.WriteFile(m.Path(".note"), nil, 0o600), m.RemoveIfEmpty(ctx), os.Remove(m.Path(".note")), m.RemoveIfEmpty(ctx))
	if got := sh(t, host, "echo pool*"); got != "pool*" {
		t.Errorf("an empty pool has left %q", got)
	}

	later := time.Now().Add(time.Hour)
	ok(t, m.Mount(ctx, true), m.RemoveIfIdle(ctx, time.Now()), unix.Access(m.Dir+".img", unix.F_OK))
	ok(t, m.Create(ctx, "g/live"), m.RemoveIfIdle(ctx, later), unix.Access(m.Path("g/live"), unix.F_OK))
	ok(t, m.Delete(ctx, "g/live"), m.RemoveIfIdle(ctx, later))
	if got := sh(t, host, "echo pool*"); got != "pool*" {
		t.Errorf("an idle pool has left %q", got)
	}
}

func TestAFailedCleanupBreaksNoPool(t *testing.T) {
	t.Parallel()
	m := newSource(t, onExt4).restarted()
	sh(t, m.Dir, "mkdir g/no-subvolume; touch g/no-subvolume/file g/no-subvolume.unfinished")
	wantError(t, m.Mount(t.Context(), false), "btrfs subvolume")
	ok(t, m.Health(t.Context()), m.Repair(t.Context()))
}
