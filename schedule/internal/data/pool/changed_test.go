//go:build linux

package pool_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// touched returns the paths that get a new ctime in a clone of the snapshot after. It fails if anything else changes.
func (m machine) touched(before, after string) (paths []string) {
	m.t.Helper()
	const clone = "work/clone"
	ctx := m.t.Context()
	ok(m.t, m.Clone(ctx, after, clone, false))
	time.Sleep(20 * time.Millisecond) // the kernel's clock for files ticks at least every 10 ms
	ok(m.t, m.TouchChanged(ctx, clone, m.version(before)))
	ok(m.t, fs.WalkDir(os.DirFS(m.Path(after)), ".", func(name string, _ fs.DirEntry, err error) error {
		var got, want unix.Stat_t
		ok(m.t, err, unix.Lstat(m.Path(clone+"/"+name), &got), unix.Lstat(m.Path(after+"/"+name), &want))
		if got.Ctim != want.Ctim {
			paths = append(paths, name)
		}
		got.Ctim = want.Ctim
		got.Dev = want.Dev
		if got != want {
			m.t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
		return nil
	}))
	if got, want := m.sum(clone), m.sum(after); got != want {
		m.t.Errorf("got the sum %s, want %s", got, want)
	}
	ok(m.t, m.Delete(ctx, clone))
	return paths
}

func TestTouchChangedTouchesOnlyTheChangedFiles(t *testing.T) {
	t.Parallel()
	for name, layout := range map[string]string{"image": onExt4, "own disk": onOwnDisk} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newSource(t, layout)
			m.change(`mkdir -p a/b many; for f in a/b/deep same append frozen setuid; do echo 1 >$f; done
				ln a/b/deep link; ln -s file soft; chattr +a append; cd many; touch $(seq 5000)`)
			m.snapshot("g/1", "")
			if got := m.touched("g/1", "g/1"); got != nil {
				t.Errorf("without a change: got %q, want no file", got)
			}
			m.change(`for f in link append frozen setuid new many/4999; do echo 2 >>$f; done
				chattr +i frozen; chmod 4755 setuid; mkfifo pipe; ln -s same soft2; touch a`)
			m.snapshot("g/2", "g/1")
			want := "a/b/deep append frozen link many/4999 new setuid"
			if got := strings.Join(m.touched("g/1", "g/2"), " "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			m.change("touch many/*") // the kernel needs several answers for them
			m.snapshot("g/3", "g/2")
			if got := len(m.touched("g/2", "g/3")); got != 5000 {
				t.Errorf("got %d files, want 5000", got)
			}
			if err := m.TouchChanged(t.Context(), "g/3", 0); !errors.Is(err, unix.EROFS) {
				t.Errorf("in a read-only snapshot: got %v, want EROFS", err)
			}
		})
	}
}

const block = 4096

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

func overwrite(f *os.File) error {
	_, err := f.WriteAt(randomBytes(8), block)
	return err
}

// mapAndChange writes through mmap, and calls then while the page is still mapped.
func mapAndChange(f *os.File, then func(page []byte) error) error {
	page, err := unix.Mmap(int(f.Fd()), 0, block, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	copy(page, randomBytes(8))
	return errors.Join(then(page), unix.Munmap(page))
}

func writeDirectly(f *os.File) error {
	aligned, err := unix.Mmap(-1, 0, block, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	copy(aligned, randomBytes(block))
	_, errFlag := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT)
	_, err = f.WriteAt(aligned, 0)
	return errors.Join(errFlag, err, unix.Munmap(aligned))
}

// writers change one file each. The key is the folder of their files. The folder has a file "old" that never changes.
var writers = map[string]func(f *os.File) error{
	"pwrite":       overwrite,
	"nocow":        overwrite,
	"preallocated": overwrite,
	"direct":       writeDirectly,
	"nocow-direct": writeDirectly,
	"mmap": func(f *os.File) error {
		return mapAndChange(f, func([]byte) error { return nil })
	},
	"nocow-mmap": func(f *os.File) error {
		return mapAndChange(f, func(page []byte) error {
			time.Sleep(5 * time.Millisecond)
			page[100]++ // a dirty page takes this write without a new time
			return nil
		})
	},
	"hole": func(f *os.File) error {
		return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, block)
	},
	"truncate": func(f *os.File) error {
		return errors.Join(f.Truncate(block), f.Truncate(2*block))
	},
	"reflink": func(f *os.File) error {
		old, err := os.Open(path.Dir(f.Name()) + "/old")
		if err != nil {
			return err
		}
		defer old.Close()
		return unix.IoctlFileClone(int(f.Fd()), int(old.Fd()))
	},
	"rename": func(f *os.File) error {
		return unix.Renameat2(unix.AT_FDCWD, f.Name(), unix.AT_FDCWD, path.Dir(f.Name())+"/0", unix.RENAME_EXCHANGE)
	},
	"link": func(f *os.File) error {
		other := f.Name() + ".link"
		return errors.Join(os.Link(f.Name(), other), os.WriteFile(other, randomBytes(2*block), 0o600), os.Remove(other))
	},
}

const filesPerWriter = 200

// startWriters makes the files of all writers, and changes one after the other until stop is called.
func (m machine) startWriters() (stop func()) {
	for folder := range writers {
		dir := m.Path("g/live/" + folder)
		ok(m.t, os.Mkdir(dir, 0o700))
		if strings.HasPrefix(folder, "nocow") {
			sh(m.t, dir, "chattr +C .")
		}
		ok(m.t, os.WriteFile(dir+"/old", randomBytes(2*block), 0o600))
		for i := range filesPerWriter {
			f, err := os.Create(fmt.Sprint(dir, "/", i))
			ok(m.t, err)
			if folder == "preallocated" {
				err = unix.Fallocate(int(f.Fd()), 0, 0, 2*block)
			} else {
				_, err = f.Write(randomBytes(2 * block))
			}
			ok(m.t, err, f.Close())
		}
	}
	m.version("g/live")
	ctx, cancel := context.WithCancel(m.t.Context())
	var all sync.WaitGroup
	for folder, write := range writers {
		all.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				f, err := os.OpenFile(m.Path(fmt.Sprint("g/live/", folder, "/", i%filesPerWriter)), os.O_RDWR, 0)
				if err == nil {
					err = errors.Join(write(f), f.Close())
				}
				if err != nil {
					m.t.Errorf("the writer %s: %v", folder, err)
					return
				}
				if i%4 == 0 {
					time.Sleep(8 * time.Millisecond)
				}
			}
		})
	}
	return func() {
		cancel()
		all.Wait()
	}
}

// checkTouched compares two snapshots. It returns the number of files that differ although their times are equal.
func (m machine) checkTouched(before, after string) (hidden int) {
	touched := m.touched(before, after)
	for folder := range writers {
		if slices.Contains(touched, folder+"/old") {
			m.t.Errorf("%s: %s/old has a new ctime without a change", after, folder)
		}
		for i := range filesPerWriter {
			name := fmt.Sprint(folder, "/", i)
			oldPath := m.Path(before + "/" + name)
			newPath := m.Path(after + "/" + name)
			oldData, errOld := os.ReadFile(oldPath)
			newData, errNew := os.ReadFile(newPath)
			ok(m.t, errOld, errNew)
			if bytes.Equal(oldData, newData) {
				continue
			}
			if !slices.Contains(touched, name) {
				m.t.Errorf("%s: %s differs from %s, but has no new ctime", after, name, before)
			}
			if stat(m.t, oldPath).Ctim == stat(m.t, newPath).Ctim {
				hidden++
			}
		}
	}
	return hidden
}

func TestTouchChangedMissesNoWriteDuringASnapshot(t *testing.T) {
	const snapshots = 8
	a, b := newSource(t, onExt4), newMachine(t, onExt4)
	name := func(i int) string { return fmt.Sprint("g/", i) }
	stop := a.startWriters()
	defer stop()
	for i := range snapshots {
		if i == snapshots-1 {
			stop()
		}
		ok(t, a.Clone(t.Context(), "g/live", name(i), true))
	}
	parent := ""
	hidden := 0
	for i := range snapshots {
		var stream bytes.Buffer
		ok(t, a.Send(t.Context(), &stream, name(i), parent), b.receive(&stream, name(i)))
		if parent != "" {
			hidden += a.checkTouched(parent, name(i))
			b.checkTouched(parent, name(i))
		}
		parent = name(i)
	}
	a.checkTouched(name(0), parent)
	b.checkTouched(name(0), parent)
	t.Logf("%d files had new content with the old ctime", hidden)
}
