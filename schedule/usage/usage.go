package usage

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

const (
	// Interval is the time between two samples.
	Interval = time.Minute
	// Span is the age of the oldest sample.
	Span = time.Hour
	// Unknown stands for a figure that was not measured.
	Unknown = -1

	// firstInterval is short, because a figure for the CPU needs two samples.
	firstInterval = 5 * time.Second
	maxSamples    = int(Span/Interval) + 1
)

// History has the samples of one machine. Other versions read it as JSON.
type History struct {
	// Ages has the age of each sample, oldest first. Unlike times, ages need no common clock.
	Ages []time.Duration
	// Used and Total are for the whole machine, in the latest sample.
	Used, Total Amounts
	// Units has each unit that has a figure in a sample, by name.
	Units map[string]Series
}

// Amounts are figures of a machine. Each can be Unknown.
type Amounts struct {
	CPU    int64 // thousandths of a core
	Memory int64 // bytes; the memory that the kernel can free does not count as used
	Disk   int64 // bytes of the file system with /var
}

// Series has a figure or Unknown for each of History.Ages.
type Series struct {
	CPU    []int64 // thousandths of a core, on average since the sample before
	Memory []int64 // bytes
}

// Recorder takes the samples. The zero value is ready, and its methods are safe for concurrent use.
type Recorder struct {
	mu          sync.Mutex // guards all fields
	times       []time.Time
	used, total Amounts
	units       map[string]Series
	counters    map[string]unit.Usage // of the latest sample
}

// Run takes samples until ctx ends. Call it once. If the meter fails, the figures of the units are Unknown.
func (r *Recorder) Run(ctx context.Context, meter unit.Meter) {
	var machine host
	for pause := firstInterval; ; pause = Interval {
		counters, err := meter.Usage(ctx)
		if err != nil {
			counters = nil
		}
		used, total := machine.read()
		r.add(used, total, counters)
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (r *Recorder) add(used, total Amounts, counters map[string]unit.Usage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.units == nil {
		r.units = map[string]Series{}
	}
	for name := range counters {
		if _, ok := r.units[name]; !ok {
			none := slices.Repeat([]int64{Unknown}, len(r.times))
			r.units[name] = Series{CPU: none, Memory: slices.Clone(none)}
		}
	}
	now := time.Now()
	for name, s := range r.units {
		cpu, memory := int64(Unknown), int64(Unknown)
		if u, ok := counters[name]; ok {
			memory = u.Memory
			if before, ok := r.counters[name]; ok && u.CPU >= before.CPU {
				cpu = int64(1000*float64(u.CPU-before.CPU)/float64(now.Sub(r.times[len(r.times)-1])) + 0.5)
			}
		}
		s = Series{CPU: push(s.CPU, cpu), Memory: push(s.Memory, memory)}
		if r.units[name] = s; slices.Max(s.Memory) == Unknown {
			delete(r.units, name)
		}
	}
	r.times, r.used, r.total, r.counters = push(r.times, now), used, total, counters
}

// push appends a sample, and drops the oldest one from a full list.
func push[T any](samples []T, latest T) []T {
	if len(samples) == maxSamples {
		samples = slices.Delete(samples, 0, 1)
	}
	return append(samples, latest)
}

// History returns a copy of the samples. It has no Ages before the first sample.
func (r *Recorder) History() History {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := History{Used: r.used, Total: r.total, Units: make(map[string]Series, len(r.units))}
	for _, t := range r.times {
		h.Ages = append(h.Ages, time.Since(t))
	}
	for name, s := range r.units {
		h.Units[name] = Series{CPU: slices.Clone(s.CPU), Memory: slices.Clone(s.Memory)}
	}
	return h
}
