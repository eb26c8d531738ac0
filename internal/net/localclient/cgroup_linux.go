package localclient

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Cgroups finds the control groups of sockets. The zero value is ready, and safe for concurrent use.
type Cgroups struct {
	mu    sync.Mutex
	paths map[uint64]string // by ID, from the last walk; the kernel neither reuses an ID nor renames a group
}

// Of returns the path of the group in which a socket was made. The path lacks the part that it shares with
// this process. So if this process runs in a container, the other processes there count as those of the machine.
func (c *Cgroups) Of(s Socket) (string, error) {
	own, err := cgroupOf("self")
	if err != nil {
		return "", err
	}
	group, isKnown := c.byID(s.cgroup)
	if !isKnown { // the kernel is old, has only cgroup v1, or the client has entered the namespaces of this machine
		if group, err = byHolder(s.inode); err != nil {
			return "", err
		}
	}
	return below(own, group), nil
}

// below returns a group without the beginning that it shares with another one.
func below(other, group string) string {
	for ; other != "/"; other = path.Dir(other) {
		if rest, isBelow := strings.CutPrefix(group+"/", other+"/"); isBelow {
			return path.Join("/", rest)
		}
	}
	return group
}

func (c *Cgroups) byID(id uint64) (group string, isKnown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.paths[id] == "" {
		c.paths = map[uint64]string{}
		if hasOnlyVersion2() {
			c.walk("/")
		}
	}
	return c.paths[id], c.paths[id] != ""
}

const cgroupRoot = "/sys/fs/cgroup"

// hasOnlyVersion2 is false for the hybrid layout, too: there, a runtime may leave a container out of version 2.
func hasOnlyVersion2() bool {
	var system unix.Statfs_t
	return unix.Statfs(cgroupRoot, &system) == nil && system.Type == unix.CGROUP2_SUPER_MAGIC
}

// walk records a group and all below it. The ID of a group is the inode of its directory.
func (c *Cgroups) walk(group string) {
	var dir unix.Stat_t
	if unix.Lstat(cgroupRoot+group, &dir) != nil { // it has just ended
		return
	}
	c.paths[dir.Ino] = group
	if dir.Nlink == 2 { // it has no children
		return
	}
	entries, _ := os.ReadDir(cgroupRoot + group) // a group that is missed counts as unknown
	for _, e := range entries {
		if e.IsDir() {
			c.walk(path.Join(group, e.Name()))
		}
	}
}

// byHolder returns the group of a process that has a socket open.
func byHolder(inode uint32) (string, error) {
	pid, err := processWith(inode)
	if err != nil {
		return "", err
	}
	return cgroupOf(pid)
}

// processWith returns the PID of a process that has a socket open. It looks at the newest processes first.
func processWith(inode uint32) (string, error) {
	link := fmt.Sprintf("socket:[%d]", inode)
	for _, pid := range slices.Backward(namesIn("/proc")) {
		for _, fd := range namesIn("/proc/" + pid + "/fd") {
			if target, _ := os.Readlink("/proc/" + pid + "/fd/" + fd); target == link {
				return pid, nil
			}
		}
	}
	return "", errors.New("no process of this machine has the socket")
}

// namesIn returns the names in the order of the kernel, or none for a process that has ended.
func namesIn(name string) []string {
	dir, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0)
	return names
}

// cgroupOf returns the group of a process. Of several hierarchies, one that shows a container wins, and then systemd's.
func cgroupOf(pid string) (string, error) {
	text, err := os.ReadFile("/proc/" + pid + "/cgroup")
	if err != nil {
		return "", err
	}
	best := "/"
	for line := range strings.Lines(string(text)) {
		_, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		group = path.Join("/", group)
		if Locate(group).InContainer {
			return group, nil
		}
		if best == "/" && (controllers == "" || controllers == "name=systemd") {
			best = group
		}
	}
	return best, nil
}
