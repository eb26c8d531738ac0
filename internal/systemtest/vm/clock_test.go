//go:build linux && vm

package vm_test

import (
	"testing"
	"time"
)

// Only a virtual machine has a wall clock of its own.
func testAJumpOfTheClockStopsNoService(t *testing.T) {
	s := newSite(t, "clock")
	m, floating := s.add("solo", 14), &machine{addr: subnet + "30"}
	m.install(s.cloudConfig("hostname: solo"))
	m.powerOn()
	m.awaitBoot("1", 10*time.Minute)
	m.sh("strake up")
	m.awaitOutput("knows the options of services", 3*time.Minute, "strake status", "Cluster level: [3-9]")
	m.awaitOutput("keeps its channel with the update.conf of the config", 3*time.Minute, "strake os status", `solo +1 [^\n]* clock `)
	m.sh("cat >db.service <<EOF\n[Service]\nExecStart=/bin/busybox httpd -f -p 8000 -h /etc\n" +
		"[X-Fleet]\nAtMostOnce=yes\nPorts=8000\nExpose=" + floating.addr + ":8081\nEOF\nfleetctl start db")
	m.awaitOutput("serves the address", 3*time.Minute, "strake status; curl -fsS -m 5 "+floating.addr+":8081/version", "1$")
	const pid = "systemctl show -P MainPID db"
	before, stop := m.sh(pid), s.watchService([]*machine{floating})
	defer stop()
	for _, jump := range []string{"+1 day", "-2 days", "+1 day"} {
		m.sh("date -s '" + jump + "'; sleep 25") // longer than the lease
		m.want(pid, "^"+before+"$")
	}
	m.sh("strake status")
}
