package netns

import (
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A Census finds the running containers of Podman. It remembers them, so that a frequent look costs little.
// The zero value is ready.
type Census struct {
	known map[string]container // by the process ID of conmon
}

type container struct {
	service   string
	namespace Namespace
	addresses []netip.Addr
	joined    time.Time // when it got its first address
	read      time.Time
}

const (
	// settleTime is the time after its first address in which a container may join further networks. Each look reads them.
	settleTime = 2 * time.Second
	// rereadTime is the age of its addresses later, when only "podman network connect" adds one.
	rereadTime = 10 * time.Second
)

// Containers returns the addresses of the running containers, by the service of systemd that has started them.
// It also finds a container that has not reported its start yet, and that of a job.
func (c *Census) Containers(now time.Time) map[string][]netip.Addr {
	// A conmon process detaches itself, and so is a child of systemd. It stays in the control group of its service.
	return c.update(now, strings.Fields(Namespace("/proc/1/task/1").read("children")), findContainer)
}

func (c *Census) update(now time.Time, pids []string, find func(pid string) (container, bool)) map[string][]netip.Addr {
	all := map[string][]netip.Addr{}
	running := map[string]container{}
	for _, pid := range pids {
		one, isKnown := c.known[pid]
		if !isKnown || one.hasEnded() { // conmon outlives its container, whose address another one may get
			if one, isKnown = find(pid); !isKnown {
				continue
			}
		}
		if len(one.addresses) == 0 {
			one.joined = now
		}
		isSettled := one.read.Sub(one.joined) >= settleTime
		if !isSettled || now.Sub(one.read) >= rereadTime {
			one.addresses = slices.DeleteFunc(one.namespace.Addresses(), netip.Addr.IsLoopback)
			one.read = now
		}
		running[pid] = one
		for _, addr := range one.addresses {
			if !slices.Contains(all[one.service], addr) {
				all[one.service] = append(all[one.service], addr)
			}
		}
	}
	c.known = running
	return all
}

func (c container) hasEnded() bool {
	_, err := os.Readlink(c.namespace.file("ns/net"))
	return err != nil
}

// findContainer reports false unless the process is the conmon of a service's container with a network of its own.
func findContainer(pid string) (container, bool) {
	process := Namespace("/proc/" + pid)
	if process.read("comm") != "conmon\n" {
		return container{}, false
	}
	service := serviceOf(process.read("cgroup"))
	conmon, _ := strconv.Atoi(pid) // the kernel writes numbers
	namespace, err := Below(conmon)
	return container{service: service, namespace: namespace}, err == nil && service != ""
}

// serviceOf returns the first service in the path of systemd's control group, given the file /proc/PID/cgroup.
// A user's services lie below user@.service, so they cannot take the name of a service of the machine.
func serviceOf(groups string) string {
	for line := range strings.Lines(groups) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, path, _ := strings.Cut(line, ":")
		if controller != "" && controller != "name=systemd" {
			continue
		}
		for name := range strings.SplitSeq(path, "/") {
			if strings.HasSuffix(name, ".service") {
				return name
			}
		}
	}
	return ""
}
