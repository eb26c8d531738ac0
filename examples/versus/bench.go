package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// bench measures both systems alternately in several rounds, so that other load on the machine
// affects both.
type bench struct {
	Rounds   int           `default:"5" help:"Number of measurements of each workload. The median counts."`
	Duration time.Duration `default:"2s" help:"Duration of each measurement."`
	Members  []int         `default:"1,3" help:"Cluster sizes."`
	Only     string        `help:"Measure only workloads whose name contains this text."`
	Alone    bool          `help:"Measure only Strake."`
	Flags    []string      `help:"Additional flags for Strake's etcd."`
	Also     []string      `help:"Further programs with the flags of etcd, such as an earlier release."`
}

// A workload is an operation and the number of clients that repeat it.
type workload struct {
	name    string
	op      string
	clients int
}

var workloads = []workload{
	{"put, 1 client", "put", 1},
	{"put, 64 clients", "put", 64},
	{"put, 256 clients", "put", 256},
	{"quorum get, 64 clients", "quorum", 64},
	{"get, 64 clients", "get", 64},
	{"watch, 1 client", "watch", 1},
}

// A measurement is the result of one round of a workload at one cluster.
type measurement struct {
	result
	cpu time.Duration // CPU time of all members per operation
	rss int64         // resident bytes of all members
}

func (b *bench) run(ctx context.Context, out, progress io.Writer) error {
	dir, err := os.MkdirTemp("", "versus-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	systems, err := b.systems(ctx, dir)
	if err != nil {
		return err
	}
	var reached []row
	for _, n := range b.Members {
		rows, err := b.measure(ctx, systems, n, filepath.Join(dir, strconv.Itoa(n)), progress)
		if err != nil {
			return err
		}
		printRows(out, n, systems, rows)
		reached = append(reached, rows...)
	}
	if !b.Alone {
		printTargets(out, reached)
	}
	return nil
}

// systems returns etcd 3.4, Strake and the programs of --also, in this order. --alone leaves etcd 3.4 out.
func (b *bench) systems(ctx context.Context, dir string) ([]system, error) {
	new, err := strake(ctx, dir)
	new.flags = b.Flags
	systems := []system{new}
	for _, bin := range b.Also {
		systems = append(systems, system{name: filepath.Base(bin), bin: bin})
	}
	if err != nil || b.Alone {
		return systems, err
	}
	old, err := etcd34(ctx)
	return append([]system{old}, systems...), err
}

// A row is the result of one workload at one cluster size, with one median per system.
type row struct {
	members int
	workload
	medians []measurement
}

// measure starts a cluster of each system and runs the workloads on them alternately.
func (b *bench) measure(ctx context.Context, systems []system, n int, dir string, progress io.Writer) (rows []row, err error) {
	var clusters []*cluster
	for i, s := range systems {
		c, startErr := s.start(ctx, n, filepath.Join(dir, strconv.Itoa(i)))
		if startErr != nil {
			return nil, startErr
		}
		defer func() { err = errors.Join(err, c.stop()) }()
		if _, err := b.round(ctx, c, workload{op: "put", clients: 64}); err != nil { // creates the keys
			return nil, err
		}
		clusters = append(clusters, c)
	}
	for _, w := range workloads {
		if !strings.Contains(w.name, b.Only) {
			continue
		}
		all := make([][]measurement, len(systems))
		for range b.Rounds {
			for i, c := range clusters {
				m, err := b.round(ctx, c, w)
				if err != nil {
					return nil, fmt.Errorf("%s: %s: %w", c.name, w.name, err)
				}
				all[i] = append(all[i], m)
			}
		}
		r := row{members: n, workload: w}
		for i, ms := range all {
			r.medians = append(r.medians, median(ms))
			fmt.Fprintf(progress, "%d members, %s, %s: %.0f/s\n", n, w.name, systems[i].name, r.medians[i].rate())
		}
		rows = append(rows, r)
	}
	return rows, nil
}

// round runs the load generator once.
func (b *bench) round(ctx context.Context, c *cluster, w workload) (m measurement, err error) {
	self, err := os.Executable()
	if err != nil {
		return m, err
	}
	before, err := c.usage()
	if err != nil {
		return m, err
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, self, "load", "--op", w.op, "--clients", strconv.Itoa(w.clients),
		"--duration", b.Duration.String(), "--addrs", strings.Join(c.addrs(), ","))
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return m, fmt.Errorf("%w: %s", err, stderr.String())
	}
	after, err := c.usage()
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(out, &m.result); err != nil {
		return m, fmt.Errorf("load generator: %w", err)
	}
	m.cpu, m.rss = (after.cpu-before.cpu)/time.Duration(m.Ops), after.rss
	return m, nil
}

// median combines several rounds into one measurement with the median of each metric. Memory
// use is the exception: it comes from the last round.
func median(ms []measurement) measurement {
	mid := func(of func(measurement) time.Duration) time.Duration {
		var all []time.Duration
		for _, m := range ms {
			all = append(all, of(m))
		}
		slices.Sort(all)
		return all[len(all)/2]
	}
	perOp := mid(func(m measurement) time.Duration { return m.Elapsed / time.Duration(m.Ops) })
	return measurement{
		result: result{
			Ops: 1, Elapsed: perOp,
			P50: mid(func(m measurement) time.Duration { return m.P50 }),
			P99: mid(func(m measurement) time.Duration { return m.P99 }),
		},
		cpu: mid(func(m measurement) time.Duration { return m.cpu }),
		rss: ms[len(ms)-1].rss,
	}
}

// A target is a goal for Strake: the ratio of its result to that of etcd 3.4.
type target struct {
	members  int
	workload string
	what     string
	of       func(measurement) float64
	ratio    float64
	atMost   bool // ratio is a maximum instead of a minimum
}

func rate(m measurement) float64   { return m.rate() }
func p50(m measurement) float64    { return m.P50.Seconds() }
func p99(m measurement) float64    { return m.P99.Seconds() }
func cpuOf(m measurement) float64  { return m.cpu.Seconds() }
func micros(d time.Duration) int64 { return d.Microseconds() }

var targets = []target{
	{3, "put, 64 clients", "rate", rate, 2.0, false},
	{3, "put, 256 clients", "rate", rate, 2.0, false},
	{3, "quorum get, 64 clients", "rate", rate, 4.0, false},
	{3, "get, 64 clients", "rate", rate, 1.0, false},
	{3, "put, 1 client", "p50", p50, 1.0, true},
	{3, "put, 64 clients", "p99", p99, 0.6, true},
	{3, "put, 64 clients", "server CPU", cpuOf, 0.5, true},
	{1, "put, 64 clients", "rate", rate, 2.0, false},
	{1, "put, 1 client", "p50", p50, 0.9, true},
}

// printRows prints the results for one cluster size.
func printRows(out io.Writer, members int, systems []system, rows []row) {
	fmt.Fprintf(out, "\n%d members, medians:\n\n", members)
	fmt.Fprintln(out, "| load | server | ops/s | p50 µs | p99 µs | server CPU µs/op | RSS MB |\n|---|---|---:|---:|---:|---:|---:|")
	for _, r := range rows {
		for i, m := range r.medians {
			fmt.Fprintf(out, "| %s | %s | %.0f | %d | %d | %d | %d |\n",
				r.name, systems[i].name, m.rate(), micros(m.P50), micros(m.P99), micros(m.cpu), m.rss>>20)
		}
	}
}

// printTargets compares the results with the targets.
func printTargets(out io.Writer, rows []row) {
	fmt.Fprintln(out, "\n| members | load | Strake / etcd 3.4 | target | result | |\n|---:|---|---|---:|---:|---|")
	for _, t := range targets {
		for _, r := range rows {
			if r.members != t.members || r.name != t.workload {
				continue
			}
			ratio := t.of(r.medians[1]) / t.of(r.medians[0])
			sign, ok := "≥", ratio >= t.ratio
			if t.atMost {
				sign, ok = "≤", ratio <= t.ratio
			}
			mark := "yes"
			if !ok {
				mark = "no"
			}
			fmt.Fprintf(out, "| %d | %s | %s | %s %.1f | %.2f | %s |\n", t.members, t.workload, t.what, sign, t.ratio, ratio, mark)
		}
	}
}

// usage is the CPU time and memory of processes.
type usage struct {
	cpu time.Duration // since the start of the processes
	rss int64         // resident bytes
}

// usage returns the sum of the usage of all members.
func (c *cluster) usage() (sum usage, err error) {
	for _, p := range c.members {
		u, err := processUsage(p.cmd.Process.Pid)
		if err != nil {
			return usage{}, err
		}
		sum.cpu += u.cpu
		sum.rss += u.rss
	}
	return sum, nil
}

// tick is the unit of CPU times in /proc, 1/USER_HZ.
const tick = 10 * time.Millisecond

// processUsage reads /proc/PID/stat, see proc(5).
func processUsage(pid int) (usage, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return usage{}, err
	}
	// The second field is the program name in parentheses. It may contain spaces and parentheses.
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	if len(fields) < 22 {
		return usage{}, fmt.Errorf("/proc/%d/stat has %d fields", pid, len(fields)+2)
	}
	num := func(field int) int64 {
		n, _ := strconv.ParseInt(string(fields[field-3]), 10, 64) // always a number
		return n
	}
	return usage{
		cpu: time.Duration(num(14)+num(15)) * tick,
		rss: num(24) * int64(os.Getpagesize()),
	}, nil
}
