//go:build linux

package machines_test

import (
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

var (
	measure = flag.Duration("measure", 0, "length of each idle period of TestMeasure; default: skip it")
	nomad   = flag.String("nomad", "", "program of Nomad, to measure it beside Strake")
)

// scheduler has the commands with which TestMeasure drives Strake or Nomad. Each unit creates a file
// in /run/started, and sleeps.
type scheduler struct {
	service string
	form    func(*site)
	ready   string                    // waits for three healthy machines
	start   func(from, to int) string // units with these numbers
	remove  func(from, to int) string
	probe   func(machine int) string // starts one unit that prefers a machine
}

const sleeper = `/bin/sh -c 'mkdir -p /run/started; : >/run/started/%s; exec sleep infinity'`

var strakeScheduler = scheduler{
	service: "strake",
	form: func(s *site) {
		s.form()
		for _, name := range []string{"idle", "probe"} {
			text := "[Service]\nExecStart=" + fmt.Sprintf(sleeper, "%p%i") + "\n"
			if name == "probe" {
				text += "[X-Fleet]\nPrefer=hostname=m%i\n"
			}
			write(s.T, s.machines[0], "/root/"+name+"@.service", text)
		}
	},
	ready: "until strake status >/tmp/status && ! grep -q down /tmp/status; do sleep 1; done",
	start: func(from, to int) string {
		return fmt.Sprintf("cd /root; fleetctl start $(seq -f idle@%%g %d %d)", from, to)
	},
	remove: func(from, to int) string { return fmt.Sprintf("fleetctl destroy $(seq -f idle@%%g %d %d)", from, to) },
	probe:  func(machine int) string { return fmt.Sprint("cd /root; fleetctl start probe@", machine) },
}

const nomadConfig = `data_dir = "/var/lib/nomad"
disable_update_check = true
bind_addr = "0.0.0.0"
advertise { http = "%[1]s" rpc = "%[1]s" serf = "%[1]s" }
consul { auto_advertise = false server_auto_join = false client_auto_join = false }
server { enabled = true bootstrap_expect = 3 server_join { retry_join = ["10.77.0.1", "10.77.0.2", "10.77.0.3"] retry_interval = "1s" } }
client {
  enabled = true
  servers = ["10.77.0.1", "10.77.0.2", "10.77.0.3"]
  network_interface = "eth0"
  cpu_total_compute = 4000
  options { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault" "driver.allowlist" = "raw_exec" }
}
plugin "raw_exec" { config { enabled = true } }
`

func nomadJob(name string, count int, file, more string) string {
	return fmt.Sprintf(`nomad job run -detach - <<'EOF'
job %q {
  %s
  group "all" {
    count = %d
    task "sleep" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args = ["-c", "mkdir -p /run/started; : >/run/started/%s; exec sleep infinity"]
      }
      resources {
        cpu = 10
        memory = 10
      }
    }
  }
}
EOF`, name, more, count, file)
}

var nomadScheduler = scheduler{
	service: "nomad",
	form: func(s *site) {
		for i, m := range s.machines {
			write(s.T, m, "/etc/nomad.hcl", fmt.Sprintf(nomadConfig, s.hosts[i].Addr()))
			write(s.T, m, "/etc/systemd/system/nomad.service", "[Service]\nExecStart=/usr/bin/nomad agent -config /etc/nomad.hcl\nKillMode=process\nDelegate=yes\nTasksMax=infinity\n")
			run(s.T, m, "systemctl add-wants lab.target nomad.service && systemctl start nomad")
		}
	},
	ready: `until [ "$(nomad node status | grep -c ready)" = 3 ] && [ "$(nomad server members | grep -c alive)" = 3 ]; do sleep 1; done`,
	start: func(from, to int) string {
		return nomadJob(fmt.Sprint("idle", from), to-from+1, fmt.Sprint("idle", from, "-${NOMAD_ALLOC_INDEX}"), "")
	},
	remove: func(from, _ int) string { return fmt.Sprint("nomad job stop -detach -purge idle", from) },
	probe: func(machine int) string {
		name := fmt.Sprint("probe", machine)
		return nomadJob(name, 1, name, fmt.Sprintf("affinity {\nattribute = \"${node.unique.name}\"\nvalue = \"m%d\"\nweight = 100\n}", machine))
	},
}

// TestMeasure prints what three machines cost while they are idle, and how fast they react.
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -v -timeout 1h -run Measure -measure 3m -nomad $(which nomad)
func TestMeasure(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	rows := []string{
		"", "idle disk writes of a machine, 5 units", "idle CPU of the daemon, 5 units", "start 150 units, until all run", "the same with systemctl on one machine",
		"idle disk writes of a machine, 155 units", "idle CPU of the daemon, 155 units", "memory of the daemon, 155 units", "a machine dies until its unit runs",
	}
	compare(t, rows, scheduler.measure, strakeScheduler, nomadScheduler)
}

// compare prints a table with a column for each scheduler.
func compare(t *testing.T, rows []string, column func(scheduler, *testing.T) []string, all ...scheduler) {
	for _, s := range all {
		if s.service == "nomad" && *nomad == "" {
			continue
		}
		t.Run(s.service, func(t *testing.T) {
			for i, cell := range column(s, t) {
				rows[i] += "\t" + cell
			}
		})
	}
	table := tabwriter.NewWriter(t.Output(), 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, strings.Join(rows, "\n"))
	ok(t, table.Flush())
}

func (sch scheduler) measure(t *testing.T) []string {
	var disks []string
	s := newSite(t, 3, func(c *machinelab.Config) {
		if disks = append(disks, addDisk(t, c)); sch.service == "nomad" {
			c.Programs["/usr/bin/nomad"] = *nomad
		}
	})
	sch.form(s)
	first := s.machines[0]
	run(t, first, sch.ready)
	s.timeStart(sch.start(1, 5), "idle*", 5)
	column := append([]string{sch.service}, s.measureIdle(sch.service, disks)...)

	write(t, first, "/etc/systemd/system/plain@.service", "[Service]\nExecStart="+fmt.Sprintf(sleeper, "%p%i")+"\n")
	var ours, plain []float64
	for round := range 3 {
		plain = append(plain, s.timeStart("systemctl start $(seq -f plain@%g 150)", "plain*", 150))
		run(t, first, "systemctl stop 'plain@*'; rm /run/started/plain*")
		if ours = append(ours, s.timeStart(sch.start(6, 155), "idle*", 155)); round < 2 {
			run(t, first, sch.remove(6, 155))
			s.awaitRemoval(5)
		}
	}
	column = append(column, spread(ours, "%.1f", "s"), spread(plain, "%.1f", "s"))
	column = append(column, s.measureIdle(sch.service, disks)...)
	column = append(column, spread(s.each(func(_ int, m *machinelab.Machine) float64 {
		return number(t, run(t, m, "ps -o rss= $(systemctl show -P MainPID "+sch.service+")")) * 1024 / 1e6
	}), "%.0f", "MB"))
	run(t, first, sch.remove(6, 155))
	s.awaitRemoval(5)

	return append(column, sch.measureFailOver(s))
}

// measureFailOver cuts the power of each machine in turn. One of them leads. +Inf means more than a minute.
func (sch scheduler) measureFailOver(s *site) string {
	first := s.machines[0]
	return spread(s.each(func(i int, m *machinelab.Machine) float64 {
		name := fmt.Sprint("probe", i+1)
		run(s.T, first, sch.probe(i+1))
		awaitOutput(s.T, m, "ls /run/started/"+name+" && rm /run/started/"+name, "/run/started/"+name)
		time.Sleep(15 * time.Second)
		start := time.Now()
		s.powerOff(i)
		defer func() { s.powerOn(i); run(s.T, first, sch.ready) }()
		if !s.awaitFiles(name, 1, time.Minute) {
			return math.Inf(1)
		}
		return time.Since(start).Seconds()
	}), "%.1f", "s")
}

// TestMeasureAShop prints what three idle machines cost with HTTPS, a floating address and a lease.
func TestMeasureAShop(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	var disks []string
	r := bootRack(t, 3, "", func(c *machinelab.Config) { disks = append(disks, addDisk(t, c)) })
	r.deployShop(3, "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nAtMostOnce=yes\n")
	t.Log(r.measureIdle("strake", disks))
}

// addDisk gives a machine a disk for /var, and returns its device.
func addDisk(t *testing.T, c *machinelab.Config) string {
	c.Devices = map[string]string{"/var.disk": newDisk(t, c.Root+"/var")}
	c.Files["/etc/fstab"] = machinelab.File{Content: "/var.disk /var ext4 defaults\n"}
	return c.Devices["/var.disk"]
}

// newDisk returns a loop device with a copy of a folder.
func newDisk(t *testing.T, folder string) string {
	file := filepath.Join(t.TempDir(), "disk")
	out, err := exec.Command("sh", "-ec", `truncate -s 64G "$0"; mkfs.ext4 -q -d "$1" -N 100000 -J size=64 -E lazy_itable_init=0,lazy_journal_init=0 "$0"; losetup --find --show "$0"`, file, folder).Output()
	ok(t, err)
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { ok(t, exec.Command("losetup", "--detach", device).Run()) })
	return device
}

func (s *site) each(f func(int, *machinelab.Machine) float64) (all []float64) {
	for i, m := range s.machines {
		all = append(all, f(i, m))
	}
	return all
}

// measureIdle returns the writes to the disk of /var, and the CPU time of a service's main process.
func (s *site) measureIdle(service string, disks []string) []string {
	time.Sleep(*measure / 3)
	sectors := func(i int, m *machinelab.Machine) float64 {
		run(s.T, m, "sync -f /var")
		stat, err := os.ReadFile("/sys/block/" + filepath.Base(disks[i]) + "/stat")
		ok(s.T, err)
		return number(s.T, strings.Fields(string(stat))[6])
	}
	nanoseconds := func(_ int, m *machinelab.Machine) float64 {
		return number(s.T, run(s.T, m, "cat /proc/$(systemctl show -P MainPID "+service+")/task/*/schedstat | awk '{ n += $1 } END { printf \"%.0f\", n }'"))
	}
	writes, cpu, start := s.each(sectors), s.each(nanoseconds), time.Now()
	time.Sleep(*measure)
	passed := time.Since(start)
	for i, m := range s.machines {
		cpu[i] = (nanoseconds(i, m) - cpu[i]) / float64(passed) * 100
		writes[i] = (sectors(i, m) - writes[i]) * 512 / 1e9 * float64(24*time.Hour) / float64(passed)
	}
	s.Logf("%s: GB a day %.3f, %% of a core %.2f", service, writes, cpu)
	return []string{spread(writes, "%.3f", "GB a day"), spread(cpu, "%.2f", "% of a core")}
}

// timeStart runs a command on the first machine, and returns the seconds until the machines have n files.
func (s *site) timeStart(command, pattern string, n int) float64 {
	start, done := time.Now(), make(chan error)
	go func() { _, err := s.machines[0].Run(s.Context(), "", "sh", "-c", command); done <- err }()
	if !s.awaitFiles(pattern, n, enough) {
		s.Fatalf("fewer than %d units %s have started", n, pattern)
	}
	seconds := time.Since(start).Seconds()
	ok(s.T, <-done)
	s.Logf("%d of %s: run after %.1f s, the command ends after %.1f s", n, pattern, seconds, time.Since(start).Seconds())
	return seconds
}

// awaitFiles looks from the host, so that it costs the machines nothing.
func (s *site) awaitFiles(pattern string, n int, limit time.Duration) bool {
	for start := time.Now(); time.Since(start) < limit; time.Sleep(10 * time.Millisecond) {
		count := 0
		for _, m := range s.machines {
			pid, _ := m.PID()                                                                   // 0 if it is off
			files, _ := filepath.Glob(fmt.Sprint("/proc/", pid, "/root/run/started/", pattern)) // the pattern is valid
			count += len(files)
		}
		if count >= n {
			return true
		}
	}
	return false
}

// awaitRemoval waits until only the first n units run, and deletes the files of the others.
func (s *site) awaitRemoval(n int) {
	sleepers := func(_ int, m *machinelab.Machine) float64 {
		return number(s.T, run(s.T, m, "pgrep -cf '^(busybox )?sleep ' || true"))
	}
	for counts := s.each(sleepers); counts[0]+counts[1]+counts[2] > float64(n); counts = s.each(sleepers) {
		time.Sleep(time.Second)
	}
	for _, m := range s.machines {
		run(s.T, m, `ls /run/started | grep -vE '^idle([1-5]|1-.*)$' | sed 's|^|/run/started/|' | xargs rm -f`)
	}
	time.Sleep(10 * time.Second)
}

func number(t *testing.T, text string) float64 {
	n, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	ok(t, err)
	return n
}

// spread formats the median and the range of three values.
func spread(values []float64, format, unit string) string {
	slices.Sort(values)
	return fmt.Sprintf(format+" %s ("+format+" to "+format+")", values[1], unit, values[0], values[2])
}
