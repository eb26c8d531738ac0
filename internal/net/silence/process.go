package silence

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	// idleRate is in bytes a second. The timers and keep-alives of a waiting program stay below it.
	idleRate = 1 << 10
	// idleTicks is the same for the processor, in hundredths of a second.
	idleTicks = 2
	// looks is the number of looks within the limit.
	looks = 10
)

// Follow feeds the Watchdog while a process or one of its descendants moves data or computes. It returns when ctx ends.
// Without the /proc of Linux, each look counts as a sign of life.
func (w *Watchdog) Follow(ctx context.Context, pid int) {
	interval := w.limit / looks
	var last work
	for tick := time.Tick(interval); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		now, isKnown := workOf(family(pid))
		hasMoved := math.Abs(now.bytes-last.bytes) > idleRate*interval.Seconds()
		hasComputed := math.Abs(now.ticks-last.ticks) > max(idleTicks*interval.Seconds(), idleTicks)
		if last = now; hasMoved || hasComputed || !isKnown {
			w.Feed()
		}
	}
}

// KillDescendants kills the children of a process, and theirs.
func KillDescendants(pid int) {
	for _, child := range family(pid)[1:] {
		if p, err := os.FindProcess(child); err == nil {
			_ = p.Kill() // it may have ended
			_ = p.Release()
		}
	}
}

// family returns a process, and then its descendants.
func family(pid int) []int {
	all := []int{pid}
	for i := 0; i < len(all); i++ {
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", all[i])) // the pattern is valid
		for _, list := range lists {
			text, _ := os.ReadFile(list) // the thread may have ended
			for field := range strings.FieldsSeq(string(text)) {
				if child, err := strconv.Atoi(field); err == nil {
					all = append(all, child)
				}
			}
		}
	}
	return all
}

// work is what some processes have done since their start, together with the children that have ended.
type work struct{ bytes, ticks float64 }

func workOf(pids []int) (sum work, isKnown bool) {
	for _, pid := range pids {
		var read, written, calls, fromDisk float64            // a scan of folders only reads from the disk
		io, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)) // the process may have ended
		if _, err := fmt.Sscanf(string(io), "rchar: %f\nwchar: %f\nsyscr: %f\nsyscw: %f\nread_bytes: %f", &read, &written, &calls, &calls, &fromDisk); err != nil {
			continue
		}
		isKnown = true
		sum.bytes += read + written + fromDisk
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		_, afterName, _ := strings.CutLast(string(stat), ")")
		if fields := strings.Fields(afterName); len(fields) > 14 {
			for _, field := range fields[11:15] { // utime, stime, cutime and cstime
				ticks, _ := strconv.ParseFloat(field, 64)
				sum.ticks += ticks
			}
		}
	}
	return sum, isKnown
}
