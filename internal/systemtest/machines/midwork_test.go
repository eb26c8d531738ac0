//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// This file has faults in the middle of work. The simulation in package simulation has many more, on fakes.

// engineLeader returns the index of the machine that schedules.
func (s *site) engineLeader(m *machinelab.Machine) int {
	const find = `id=$(etcdctl get /_coreos.com/fleet/lease/engine-leader | sed 's/.*"MachineID":"\([^"]*\)".*/\1/') &&` +
		` fleetctl list-machines --full --no-legend --fields=machine,ip | grep "$id"`
	out := strings.TrimSpace(run(s.T, m, find))
	return int(out[len(out)-1] - '1')
}

// awaitOrders waits until a machine takes an order, and requires all orders that have been copied.
func (s *shoppers) awaitOrders(event string, since time.Time, on int) {
	s.Helper()
	const limit = 30*time.Second + time.Minute // Failover= and a minute
	s.expectOutside(fmt.Sprintf("--connect-to ::203.0.113.%d: -d '%s' %s", on+1, event, s.url), "^version")
	took := time.Since(since)
	s.Logf("%s: the site has answered after %.0f s", event, took.Seconds())
	if took > limit {
		s.Errorf("%s: got an answer after %v, want at most %v", event, took, limit)
	}
	stored := run(s.T, s.machines[on], "podman exec news-db-1 psql -U postgres -Atc 'SELECT id FROM orders'")
	for _, order := range s.orders {
		if !strings.Contains(stored, order+"\n") {
			s.Errorf("%s: the order %q is lost", event, order)
		}
	}
	s.orders = append(s.orders, event)
}

// awaitHolder returns the machine with the live data and the one with a copy, when that has all writes.
func (s *shoppers) awaitHolder(m *machinelab.Machine) (source, holder int) {
	s.Helper()
	transcript(s.T, m, `
$ eventually fleetctl volume list --no-legend --fields=copies
current
$ eventually ! strake status | grep -v 'Code: machine-unsteady' | grep 'Code: \(machine\|unit\|copy\|copies\|site\)'
$ sleep 6`)
	return s.placesOf(m, "news_rows")
}

func (s *site) placesOf(m *machinelab.Machine, volume string) (source, holder int) {
	fields := strings.Fields(run(s.T, m, "fleetctl volume list --fields=volume,host,copies | grep ^"+volume))
	return int(fields[1][1] - '1'), int(fields[2][1] - '1')
}

func TestASiteComesBackAfterFaultsInTheMiddleOfWork(t *testing.T) {
	s := openWithSettings(t, "news", "machine: {copy-interval: 2s}\nreboot: {enabled: false}\n")
	m := s.machines[0]
	write(t, m, "/root/news/compose.override.yaml", "services: {db: {x-fleet: {Copies: 2, Failover: 30s}}}")
	run(t, m, "cd /root && REV=0 fleetctl apply news")
	source, _ := s.awaitHolder(m)
	s.awaitOrders("the start", time.Now(), source)

	t.Log("the leader does not reach the new version")
	for s.engineLeader(m) == source {
		run(t, s.machines[source], "systemctl stop strake && sleep 2 && systemctl start strake")
		s.awaitHolder(m)
	}
	leader := s.engineLeader(m)
	ends := fmt.Sprintf("ip saddr {203.0.113.%[1]d, 203.0.113.%[2]d} ip daddr {203.0.113.%[1]d, 203.0.113.%[2]d}", leader+1, source+1)
	cutLink := ends + " udp dport 51820 drop; " + ends + " tcp dport != {2379, 2380} tcp sport != {2379, 2380} drop;"
	run(t, m, "cd /root && systemd-run --unit=deploy --same-dir --setenv=REV=1 fleetctl apply news")
	transcript(t, s.machines[source], "\n$ eventually podman ps --format '{{.Names}}'\n^news-web-1-stand-in$")
	s.filter(cutLink)
	transcript(t, m, `
$ eventually ! systemctl is-active -q deploy && fleetctl releases --no-legend --fields=cause,outcome news | tail -1
^apply\s+succeeded$`)
	s.filter("")

	t.Log("the target of a drain dies")
	source, holder := s.awaitHolder(m)
	run(t, s.machines[source], fmt.Sprintf("systemd-run fleetctl drain m%d", source+1))
	transcript(t, s.machines[holder], "\n$ eventually podman ps --format '{{.Names}}'\n^news-db-1$")
	s.powerOff(holder)
	s.awaitOrders("a dead target", time.Now(), source)
	run(t, s.machines[source], fmt.Sprintf("fleetctl uncordon m%d", source+1))
	s.powerOn(holder)

	t.Log("the source flaps")
	source, holder = s.awaitHolder(s.machines[source])
	calm, flapped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(flapped)
		for isCut := true; ; isCut = !isCut {
			s.internet.Set(s.hosts[source], netlab.Link{Cut: isCut})
			select {
			case <-calm:
				s.internet.Set(s.hosts[source], netlab.Link{})
				return
			case <-time.After(map[bool]time.Duration{true: 22 * time.Second, false: 5 * time.Second}[isCut]):
			}
		}
	}()
	begin := time.Now()
	transcript(t, s.machines[holder], "\n$ eventually podman ps --format '{{.Names}}'\n^news-web-1$")
	s.awaitOrders("a flapping source", begin, holder)
	close(calm)
	<-flapped

	t.Log("the live data loses its disk")
	source, holder = s.awaitHolder(s.machines[holder])
	run(t, s.machines[source], "rm /var/lib/strake-pool.img")
	s.powerOff(source)
	begin = time.Now()
	s.powerOn(source)
	s.awaitOrders("a lost disk", begin, holder)
}

// hasOrder waits until the service of openBuiltApp runs on its data.
const hasOrder = "\n$ eventually podman exec app-web-1 busybox cat /rows/order\n^first$"

// openBuiltApp deploys a built service with a copy of its data. Each machine runs a command first.
func openBuiltApp(t *testing.T, prepare string) *site {
	s := bootPools(t, 3, quickCopies)
	for _, m := range s.machines {
		run(t, m, prepare+" && "+makeImage)
	}
	s.form()
	m := s.machines[0]
	write(t, m, "/root/app/compose.yaml", `
services:
  web:
    build: .
    init: true
    restart: always
    volumes: [rows:/rows]
    x-fleet: {Copies: 2, Failover: 20s, HealthGrace: 1s}
volumes: {rows: {}}
`)
	write(t, m, "/root/app/Dockerfile", "FROM localhost/web\nCOPY start /start\nCMD [\"/bin/sh\", \"/start\"]\n")
	write(t, m, "/root/app/start", "busybox head -c 100000 /dev/urandom >/scratch && exec httpd -f -h /www\n")
	run(t, m, "cd /root && fleetctl apply app")
	s.on("app-web", "podman exec app-web-1 sh -c 'echo first >/rows/order'", "")
	return s
}

// awaitAppCopy is awaitHolder for openBuiltApp.
func (s *site) awaitAppCopy(m *machinelab.Machine) (source, holder int) {
	transcript(s.T, m, "\n$ eventually "+allCopied)
	return s.placesOf(m, "app_rows")
}

func TestDamagedImagesAreMendedAndARestoreSurvivesAPowerCut(t *testing.T) {
	s := openBuiltApp(t, "true")
	m := s.machines[0]
	const (
		starts  = "/var/lib/containers/storage/overlay/*/diff/start"
		damage  = "for f in " + starts + "; do echo exit 1 >$f || exit; done"
		isSound = "\n$ eventually grep -q httpd " + starts + " && podman system check"
	)
	run(t, m, "strake recovery-key >/mnt/backup/key && strake backup --to /mnt/backup/restic")
	source, holder := s.awaitAppCopy(m)

	t.Log("a power cut damages the image on the holder")
	run(t, s.machines[holder], damage)
	s.powerOff(holder)
	s.powerOn(holder)
	transcript(t, s.machines[holder], isSound+"\n$ eventually fleetctl events\nhas fetched the image .* again, because its files were damaged")

	t.Log("the image of the running service is damaged")
	run(t, s.machines[source], damage+"; podman kill app-web-1")
	transcript(t, s.machines[source], isSound+hasOrder)

	t.Log("the power fails in a restore")
	other := s.machines[3-source-holder]
	run(t, other, "strake backup --now && systemd-run fleetctl volume restore app_rows --yes")
	transcript(t, s.machines[source], "\n$ eventually ls /var/lib/strake-pool/*\n^next-")
	s.powerOff(source)
	s.powerOn(source)
	source, _ = s.awaitAppCopy(other)
	transcript(t, s.machines[source], hasOrder)
}

func TestAFullDiskFailsADeployAndThenMovesTheData(t *testing.T) {
	s := openBuiltApp(t, "mount -t tmpfs -o size=900m disk /var/lib/containers")
	source, holder := s.awaitAppCopy(s.machines[0])
	laptop := s.machines[holder]
	for _, name := range []string{"compose.yaml", "Dockerfile", "start"} {
		write(t, laptop, "/root/app/"+name, run(t, s.machines[0], "cat /root/app/"+name))
	}
	run(t, s.machines[source], "fallocate -l $(df --output=avail -B1 /var/lib/containers | tail -n 1) /var/lib/containers/full")
	transcript(t, laptop, "\n$ echo '# next' >>app/start && ! fleetctl apply app\nno space left|disk .* full")
	run(t, s.machines[source], "kill -KILL $(pgrep -o httpd)")
	transcript(t, laptop, hasOrder+`
$ eventually fleetctl events | grep 'app-web.container moved'
kept failing
$ ! fleetctl events | grep fail-over
$ fleetctl apply app && fleetctl releases --no-legend --fields=cause,outcome app | tail -1
^apply\s+succeeded$`)
}
