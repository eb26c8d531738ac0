//go:build linux && soak

package machines_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// Each container creates a file in /run/started, and sleeps.
const (
	containerScript = `: >/started/%s; exec busybox sleep 999999`
	containerFile   = "[Container]\nImage=localhost/web\nRunInit=true\nVolume=/run/started:/started\nExec=sh -c '" + containerScript + "'\n"
)

var strakeContainers = scheduler{
	service: "strake",
	form: func(s *site) {
		s.form()
		const untied = "[X-Fleet]\nUntie=/run/started\n"
		write(s.T, s.machines[0], "/root/idle@.container", fmt.Sprintf(containerFile, "%p%i")+untied)
		write(s.T, s.machines[0], "/root/probe@.container", fmt.Sprintf(containerFile, "%p%i")+untied+"Prefer=hostname=m%i\n")
	},
	ready: strakeScheduler.ready,
	start: func(from, to int) string {
		return fmt.Sprintf("cd /root; fleetctl start $(seq -f idle@%%g.container %d %d)", from, to)
	},
	remove: func(from, to int) string {
		return fmt.Sprintf("fleetctl destroy $(seq -f idle@%%g.container %d %d)", from, to)
	},
	probe: func(machine int) string { return fmt.Sprintf("cd /root; fleetctl start probe@%d.container", machine) },
}

func swarmService(name string, count int, file, more string) string {
	return fmt.Sprintf("docker service create --detach --no-resolve-image --init --name %s --replicas %d --env 'SLOT={{.Task.Slot}}' %s "+
		"--mount type=bind,source=/run/started,target=/started localhost/web sh -c '"+containerScript+"'", name, count, more, file)
}

var swarmContainers = scheduler{
	service: "docker",
	form: func(s *site) {
		for _, m := range s.machines {
			run(s.T, m, "systemctl unmask containerd docker docker.socket && systemctl add-wants lab.target docker.service && systemctl start docker && podman save web | docker load")
		}
		run(s.T, s.machines[0], "docker swarm init --advertise-addr 10.77.0.1")
		token := strings.TrimSpace(run(s.T, s.machines[0], "docker swarm join-token -q manager"))
		for _, m := range s.machines[1:] {
			run(s.T, m, "docker swarm join --token "+token+" 10.77.0.1:2377")
		}
	},
	ready: `until [ "$(docker node ls | grep -cE 'Ready.*(Leader|Reachable)')" = 3 ]; do sleep 1; done`,
	start: func(from, to int) string {
		return swarmService(fmt.Sprint("idle", from), to-from+1, fmt.Sprint("idle", from, "-$SLOT"), "")
	},
	remove: func(from, _ int) string { return fmt.Sprint("docker service rm idle", from) },
	probe: func(machine int) string { // a service cannot prefer one machine
		name := fmt.Sprint("probe", machine)
		return fmt.Sprintf(`labels() { for m in "$@"; do docker node update --label-add %s=1 $m; done; }; labels m%d; `, name, machine) +
			swarmService(name, 1, name, "--constraint node.labels."+name+"==1") +
			fmt.Sprintf("; until docker service ps %s | grep -q 'Running  *Running'; do sleep 0.2; done; labels m1 m2 m3", name)
	},
}

// TestMeasureContainers compares Strake with Docker Swarm, each on three machines with its default settings.
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -tags soak -v -timeout 1h -run MeasureContainers -measure 1m
func TestMeasureContainers(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	rows := []string{
		"", "idle CPU of a machine, 5 containers", "memory of a machine, 5 containers", "one container runs, after the command", "the same with podman run",
		"45 containers run", "the same with systemctl on each machine", "idle CPU of a machine, 50 containers", "memory of a machine, 50 containers",
		"a machine dies until its container runs",
	}
	compare(t, rows, scheduler.measureContainers, strakeContainers, swarmContainers)
}

func (sch scheduler) measureContainers(t *testing.T) []string {
	s := newSite(t, 3, func(c *machinelab.Config) {
		c.Files[oneThread] = machinelab.File{}
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: `{"data-root": "/var/lib/containers/docker"}`}
		c.Files["/etc/tmpfiles.d/started.conf"] = machinelab.File{Content: "d /run/started\n"}
		c.Files["/etc/containers/systemd/plain@.container"] = machinelab.File{Content: fmt.Sprintf(containerFile, "%p%i")}
	})
	for _, m := range s.machines {
		run(t, m, makeImage)
	}
	sch.form(s)
	first := s.machines[0]
	run(t, first, sch.ready)
	s.timeStart(sch.start(1, 5), "idle*", 5)
	column := append([]string{sch.service}, s.measureMachines()...)

	var one, podman, many, systemd []float64
	for range 3 {
		podman = append(podman, 1000*s.timeStart(fmt.Sprintf("podman run -d --rm --init -v /run/started:/started web sh -c '"+containerScript+"'", "plain"), "plain", 1))
		run(t, first, "podman stop -l; rm /run/started/plain")
		one = append(one, 1000*s.timeStart(sch.start(6, 6), "idle*", 6))
		run(t, first, sch.remove(6, 6))
		s.awaitRemoval(5)
	}
	for round := range 3 {
		for _, m := range s.machines[1:] {
			go func() { _, _ = m.Run(t.Context(), "", "sh", "-c", "systemctl start $(seq -f plain@%g 15)") }() // timeStart notices a failure
		}
		systemd = append(systemd, s.timeStart("systemctl start $(seq -f plain@%g 15)", "plain*", 45))
		for _, m := range s.machines {
			run(t, m, "systemctl stop 'plain@*'; systemctl reset-failed; rm /run/started/plain*")
		}
		if many = append(many, s.timeStart(sch.start(6, 50), "idle*", 50)); round < 2 {
			run(t, first, sch.remove(6, 50))
			s.awaitRemoval(5)
		}
	}
	column = append(column, spread(one, "%.0f", "ms"), spread(podman, "%.0f", "ms"), spread(many, "%.1f", "s"), spread(systemd, "%.1f", "s"))
	column = append(column, s.measureMachines()...)
	run(t, first, sch.remove(6, 50))
	s.awaitRemoval(5)
	return append(column, sch.measureFailOver(s))
}

// measureMachines returns the idle CPU time of all processes of a machine, and the sum of their shares of memory.
func (s *site) measureMachines() []string {
	time.Sleep(*measure)
	before, start := s.each(func(_ int, m *machinelab.Machine) float64 { return machineSeconds(s.T, m) }), time.Now()
	time.Sleep(*measure)
	cpu := s.each(func(i int, m *machinelab.Machine) float64 {
		return (machineSeconds(s.T, m) - before[i]) / time.Since(start).Seconds() * 100
	})
	memory := s.each(func(_ int, m *machinelab.Machine) float64 {
		return number(s.T, run(s.T, m, `cat /proc/[0-9]*/smaps_rollup 2>/dev/null | awk '$1 == "Pss:" { n += $2 } END { print n }'`)) * 1024 / 1e6
	})
	return []string{spread(cpu, "%.2f", "% of a core"), spread(memory, "%.0f", "MB")}
}

// machineSeconds returns the CPU time of all processes of a machine.
func machineSeconds(t *testing.T, m *machinelab.Machine) float64 {
	pid, _ := m.PID() // the file is missing if it is off
	stat, err := os.ReadFile(fmt.Sprint("/proc/", pid, "/root/sys/fs/cgroup/cpu.stat"))
	ok(t, err)
	return number(t, strings.Fields(string(stat))[1]) / 1e6
}
