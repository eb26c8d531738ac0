//go:build linux

package hostinfo

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// This file tells whether the file systems of some paths take writes. It writes nothing, and reads no block.

// DiskState describes the file system of a path.
type DiskState struct {
	// Fault completes a sentence about the disk, such as "is read-only", or is "". It has no changing figures.
	Fault string
	// Device is equal for the paths of one file system. It is 0 before the first answer.
	Device uint64
	// Used is the percentage of the space or of the inodes, whichever is greater. Free is in bytes.
	Used int
	Free uint64
}

const (
	// A disk is full with less than minFree bytes, if that is also under a hundredth of it.
	minFree = 64 << 20
	// A disk is slow if its requests take slowRequest on average, for three times DiskWatcher.Patience.
	slowRequest = time.Second
)

// DiskWatcher keeps the states of paths. Its methods are safe for concurrent use, and do not wait for a disk.
type DiskWatcher struct {
	// Patience is the time after which a silent disk has a fault. Required.
	Patience time.Duration
	// Sys and Proc are the mount points of these file systems. Required.
	Sys, Proc string
	// Lent returns the free bytes inside an image on a device. State counts them as free. Default: none.
	Lent func(device uint64) uint64

	mu     sync.Mutex
	byPath map[string]*watched // guarded by mu, as are the fields of an entry
}

type watched struct {
	DiskState
	asked time.Time // begin of the running look; zero if there is none
	queue queue
}

// Look starts a look at each path that has none running, and forgets all other paths. Call it regularly.
func (w *DiskWatcher) Look(paths ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.byPath
	w.byPath = maps.Collect(maps.All(before))
	maps.DeleteFunc(w.byPath, func(_ string, e *watched) bool { return e.asked.IsZero() }) // a look that hangs keeps its thread
	for _, path := range paths {
		if w.byPath[path] != nil {
			continue
		}
		e := before[path]
		if e == nil {
			e = &watched{}
		}
		e.asked, w.byPath[path] = time.Now(), e
		go func(q queue) {
			s := w.look(path, &q)
			w.mu.Lock()
			defer w.mu.Unlock()
			e.DiskState, e.queue, e.asked = s, q, time.Time{}
		}(e.queue)
	}
}

// State returns the result of the last look at a path.
func (w *DiskWatcher) State(path string) DiskState {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.byPath[path]
	if e == nil {
		return DiskState{}
	}
	s := e.DiskState
	if !e.asked.IsZero() && time.Since(e.asked) > w.Patience {
		s.Fault = silent
	}
	return s
}

const silent = "does not answer"

// look uses the nearest folder that exists.
func (w *DiskWatcher) look(dir string, q *queue) (s DiskState) {
	var info unix.Stat_t
	err := unix.Stat(dir, &info)
	for dir != filepath.Dir(dir) && (errors.Is(err, fs.ErrNotExist) || err == nil && info.Mode&unix.S_IFMT != unix.S_IFDIR) {
		dir = filepath.Dir(dir)
		err = unix.Stat(dir, &info)
	}
	var space unix.Statfs_t
	if err == nil {
		err = unix.Statfs(dir, &space)
	}
	if err == nil { // the kernel first asks for the right to write, and waits while the file system is frozen
		err = unix.Unlink(filepath.Join(dir, ".strake-no-such-file"))
	}
	s = DiskState{
		Device: info.Dev, Free: space.Bavail * uint64(space.Bsize),
		Used: max(percent(space.Blocks-space.Bfree, space.Bavail), percent(space.Files-space.Ffree, space.Ffree)),
	}
	device := filepath.Join(w.Sys, fmt.Sprintf("dev/block/%d:%d", unix.Major(s.Device), unix.Minor(s.Device)))
	switch delay := q.update(device, w.Patience); {
	case errors.Is(err, unix.EROFS), w.hasGivenUp(device):
		s.Fault = "is read-only"
	case err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission):
		s.Fault = "fails: " + err.Error()
	case s.Used >= 99 && s.Free < minFree:
		s.Fault = "is full"
	case space.Files > 0 && space.Ffree == 0 && s.Used == 100:
		s.Fault = "has no free inode"
	default:
		s.Fault = delay
	}
	if w.Lent != nil && s.Fault == "" && space.Bsize > 0 {
		used := space.Blocks - space.Bfree
		lent := min(w.Lent(s.Device)/uint64(space.Bsize), used)
		s.Free += lent * uint64(space.Bsize)
		s.Used = max(percent(used-lent, space.Bavail+lent), percent(space.Files-space.Ffree, space.Ffree))
	}
	return s
}

// percent rounds up, as df does.
func percent(used, free uint64) int {
	if used+free == 0 {
		return 0
	}
	return 100 - int(float64(free)/float64(used+free)*100)
}

// hasGivenUp reports whether ext4 refuses writes after an error. Since Linux 6.15 its mount stays writable then.
func (w *DiskWatcher) hasGivenUp(device string) bool {
	target, err := os.Readlink(device)
	if err != nil {
		return false
	}
	options, _ := os.ReadFile(filepath.Join(w.Proc, "fs/ext4", filepath.Base(target), "options")) // other file systems have none
	return strings.Contains(string(options), "emergency_ro")
}

// queue follows the statistics of a block device.
type queue struct {
	done, spent uint64    // finished requests, and their milliseconds
	stuck, slow time.Time // since when; zero if the device is not
}

// update returns a fault if the device is silent or slow.
func (q *queue) update(device string, patience time.Duration) string {
	text, _ := os.ReadFile(filepath.Join(device, "stat")) // a file system without one device has no statistics
	var fields [9]uint64
	for i, word := range strings.Fields(string(text)) {
		if i < len(fields) {
			fields[i], _ = strconv.ParseUint(word, 10, 64)
		}
	}
	done, spent, waiting := fields[0]+fields[4], fields[3]+fields[7], fields[8]
	since := func(t time.Time, holds bool) time.Time {
		switch {
		case !holds:
			return time.Time{}
		case t.IsZero():
			return time.Now()
		}
		return t
	}
	isStuck := waiting > 0 && done == q.done
	isSlow := isStuck || done > q.done && (spent-q.spent)/(done-q.done) >= uint64(slowRequest.Milliseconds())
	*q = queue{done, spent, since(q.stuck, isStuck), since(q.slow, isSlow)}
	switch {
	case isStuck && time.Since(q.stuck) >= patience:
		return silent
	case isSlow && time.Since(q.slow) >= 3*patience:
		return "is slow: a request takes over a second"
	}
	return ""
}
