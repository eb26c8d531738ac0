package usage

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// host reads the figures of the whole machine.
type host struct {
	busy, all int64 // clock ticks of all cores at the last read
}

func (h *host) read() (used, total Amounts) {
	used.CPU, total.CPU = h.cpu()
	used.Memory, total.Memory = memory()
	used.Disk, total.Disk = disk()
	return used, total
}

// cpu returns the average since the last call.
func (h *host) cpu() (used, total int64) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return Unknown, Unknown
	}
	before := *h
	*h = host{}
	// cpu user nice system idle iowait irq softirq steal guest guest_nice; user and nice include the guests.
	first, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(first) {
		if ticks, err := strconv.ParseInt(field, 10, 64); err == nil && i <= 8 {
			if h.all += ticks; i != 4 && i != 5 {
				h.busy += ticks
			}
		}
	}
	total = 1000 * int64(strings.Count(string(text), "\ncpu"))
	if before.all == 0 || h.all <= before.all || h.busy < before.busy {
		return Unknown, total
	}
	return min(total, total*(h.busy-before.busy)/(h.all-before.all)), total
}

func memory() (used, total int64) {
	text, _ := os.ReadFile("/proc/meminfo")
	sizes := map[string]int64{}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) == 3 { // MemTotal: 24626376 kB
			sizes[f[0]], _ = strconv.ParseInt(f[1], 10, 64)
		}
	}
	available, ok := sizes["MemAvailable:"]
	if !ok {
		return Unknown, Unknown
	}
	return (sizes["MemTotal:"] - available) << 10, sizes["MemTotal:"] << 10
}

// disk leaves the blocks that only root may use out of the total, as the percentage of df does.
func disk() (used, total int64) {
	var fs unix.Statfs_t
	if unix.Statfs("/var", &fs) != nil {
		return Unknown, Unknown
	}
	size := uint64(fs.Bsize)
	return int64((fs.Blocks - fs.Bfree) * size), int64((fs.Blocks - fs.Bfree + fs.Bavail) * size)
}
