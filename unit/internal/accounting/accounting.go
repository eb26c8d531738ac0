//go:build linux

// Package accounting reads the CPU time and the memory of processes from /proc and from cgroup v2.
package accounting

import (
	"bytes"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/unit"
)

// Reader reads the files of the kernel. It reuses a buffer, so it must not be used concurrently.
type Reader struct {
	proc, cgroups string // mount points
	buffer        []byte
}

// NewReader returns a Reader for the directories proc and sys below root.
func NewReader(root string) *Reader {
	r := &Reader{proc: path.Join(root, "proc"), cgroups: path.Join(root, "sys/fs/cgroup"), buffer: make([]byte, 4096)}
	if _, ok := r.read(r.cgroups + "/cgroup.controllers"); !ok {
		r.cgroups += "/unified" // systemd's hybrid layout, in which cgroup v1 has the controllers
	}
	return r
}

// Service returns the usage of the cgroup of a systemd service, with all cgroups below it and with its
// containers. It returns false if the figures are unknown.
func (r *Reader) Service(name string, mainPID int) (unit.Usage, bool) {
	group, ok := r.cgroupOf(strconv.Itoa(mainPID))
	// systemd puts "_" before a name that could be the name of a file of the kernel, such as cpu.service.
	for ; ok && path.Base(group) != name && path.Base(group) != "_"+name; group = path.Dir(group) {
		ok = len(group) > 1
	}
	if !ok {
		return unit.Usage{}, false
	}
	groups := []string{group}
	switch r.command(strconv.Itoa(mainPID)) {
	case "docker":
		return unit.Usage{}, false // only the client is in this cgroup
	case "conmon", "podman":
		groups = append(groups, r.containersOutside(group)...)
	}
	var sum unit.Usage
	for _, group := range groups {
		u, ok := r.cgroup(r.cgroups + group)
		if !ok {
			return unit.Usage{}, false
		}
		sum = sum.Add(u)
	}
	return sum, true
}

// containersOutside returns the cgroups of the containers whose monitor, conmon, is in a cgroup while they
// are not. Podman does this for a .kube file, and for all containers without --cgroups=split.
func (r *Reader) containersOutside(group string) (outside []string) {
	for _, pid := range r.fields(r.cgroups + group + "/cgroup.procs") {
		if r.command(pid) != "conmon" {
			continue
		}
		for _, child := range r.fields(r.proc + "/" + pid + "/task/" + pid + "/children") {
			other, ok := r.cgroupOf(child)
			if scope, _, found := strings.Cut(other, ".scope/"); found { // the runtime or the container has made sub-groups
				other = scope + ".scope"
			}
			if ok && !strings.HasPrefix(other+"/", group+"/") && !slices.Contains(outside, other) {
				outside = append(outside, other)
			}
		}
	}
	return outside
}

// cgroup returns the usage of a cgroup. Its memory is without the inactive file cache, which the kernel
// frees first.
func (r *Reader) cgroup(dir string) (unit.Usage, bool) {
	microseconds, ok := r.number(dir+"/cpu.stat", "usage_usec ") // also exists without the cpu controller
	u := unit.Usage{CPU: time.Duration(microseconds) * time.Microsecond}
	if current, hasController := r.number(dir+"/memory.current", ""); hasController {
		cache, _ := r.number(dir+"/memory.stat", "inactive_file ")
		u.Memory = max(0, current-cache)
	} else {
		u.Memory = r.resident(dir)
	}
	return u, ok
}

// resident returns the resident memory of the processes in and below a cgroup.
func (r *Reader) resident(dir string) (sum int64) {
	for _, pid := range r.fields(dir + "/cgroup.procs") {
		if f := r.fields(r.proc + "/" + pid + "/statm"); len(f) > 1 {
			sum += atoi(f[1]) * int64(os.Getpagesize())
		}
	}
	if below, _ := r.number(dir+"/cgroup.stat", "nr_descendants "); below == 0 {
		return sum
	}
	entries, _ := os.ReadDir(dir) // fails if the cgroup has ended
	for _, e := range entries {
		if e.IsDir() {
			sum += r.resident(dir + "/" + e.Name())
		}
	}
	return sum
}

// Sessions returns the usage of all processes in the given sessions, by session ID.
func (r *Reader) Sessions(ids []int) (map[int]unit.Usage, error) {
	dir, err := os.Open(r.proc)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	all := map[int]unit.Usage{}
	for _, name := range names {
		pid := int(atoi(name))
		session, err := unix.Getsid(pid)
		if pid == 0 || err != nil || !slices.Contains(ids, session) {
			continue
		}
		// The name of the command can contain spaces and parentheses. The fields after it begin with
		// number 3 of proc_pid_stat(5): utime, stime, cutime and cstime are 14 to 17, and rss is 24.
		text, _ := r.read(r.proc + "/" + name + "/stat")
		if f := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])); len(f) > 21 {
			const tick = 10 * time.Millisecond // USER_HZ
			ticks := atoi(f[11]) + atoi(f[12]) + atoi(f[13]) + atoi(f[14])
			all[session] = all[session].Add(unit.Usage{CPU: time.Duration(ticks) * tick, Memory: atoi(f[21]) * int64(os.Getpagesize())})
		}
	}
	return all, err
}

// cgroupOf returns the path of a process in the hierarchy of cgroup v2.
func (r *Reader) cgroupOf(pid string) (string, bool) { return r.line(r.proc+"/"+pid+"/cgroup", "0::") }

func (r *Reader) command(pid string) string {
	name, _ := r.line(r.proc+"/"+pid+"/comm", "")
	return name
}

func (r *Reader) number(file, prefix string) (int64, bool) {
	text, ok := r.line(file, prefix)
	return atoi(text), ok
}

// line returns the rest of the first line that has a prefix.
func (r *Reader) line(file, prefix string) (string, bool) {
	text, _ := r.read(file)
	for line := range bytes.Lines(text) {
		if rest, ok := bytes.CutPrefix(line, []byte(prefix)); ok {
			return string(bytes.TrimSpace(rest)), true
		}
	}
	return "", false
}

func (r *Reader) fields(file string) []string {
	text, _ := r.read(file)
	return strings.Fields(string(text))
}

// read returns the content of a file, which is valid until the next call. os.ReadFile needs twice the
// system calls, because it adds these files to the network poller.
func (r *Reader) read(file string) ([]byte, bool) {
	fd, err := unix.Open(file, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, false
	}
	defer unix.Close(fd)
	for size := 0; ; {
		n, err := unix.Read(fd, r.buffer[size:])
		if err != nil {
			return nil, false
		}
		if n == 0 {
			return r.buffer[:size], true
		}
		if size += n; size == len(r.buffer) {
			r.buffer = append(r.buffer, make([]byte, size)...)
		}
	}
}

// atoi returns 0 for a text that is no number.
func atoi(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}
