package netns

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Containers returns the addresses of Podman's running containers, by the service of systemd that has started them.
// It also finds a container that has not reported its start yet, and that of a job.
func Containers() map[string][]netip.Addr {
	all := map[string][]netip.Addr{}
	// A conmon process detaches itself, and so is a child of systemd. It stays in the control group of its service.
	for _, pid := range strings.Fields(Namespace("/proc/1/task/1").read("children")) {
		process := Namespace("/proc/" + pid)
		if process.read("comm") != "conmon\n" {
			continue
		}
		service := serviceOf(process.read("cgroup"))
		conmon, _ := strconv.Atoi(pid) // the kernel writes numbers
		namespace, err := Below(conmon)
		if err != nil || service == "" {
			continue
		}
		for _, addr := range namespace.Addresses() {
			if !addr.IsLoopback() && !slices.Contains(all[service], addr) {
				all[service] = append(all[service], addr)
			}
		}
	}
	return all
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
