//go:build linux

package machines_test

import (
	"fmt"
	"testing"
)

func TestABadUpdateStopsAtTheFirstMachineOfAllGroups(t *testing.T) {
	s := bootSite(t, 3, patient+"reboot: {windows: '', health-timeout: 20s}\n")
	for i, m := range s.machines {
		write(t, m, "/etc/coreos/update.conf", fmt.Sprint("LOCKSMITHD_GROUP=g", i))
		run(t, m, "touch /run/works") // until the reboot
	}
	s.form()
	m := s.machines[0]
	write(t, m, "/root/w@.service", "[Service]\nExecStartPre=/bin/test -e /run/works\nExecStart=/bin/sleep infinity\n[X-Fleet]\nConflicts=w@*\n")
	transcript(t, m, `
$ fleetctl start w@1 w@2 w@3 && strake status
^Warning: no known program asks for a reboot after an update on m1, m2, m3$`)
	run(t, m, "locksmithctl halt so that both start together")
	for _, m := range s.machines[1:] {
		run(t, m, "touch /run/reboot-required && locksmithctl send-need-reboot")
	}
	run(t, m, "locksmithctl resume")
	awaitOutput(t, m, "strake status 2>&1 | grep -c '^Problem: reboots are halted since .*: m[23]: unhealthy after its reboot: .*w@'", "1")
	const rebooted = "test -e /run/works || printf rebooted"
	if got := run(t, s.machines[1], rebooted) + run(t, s.machines[2], rebooted); got != "rebooted" {
		t.Fatalf("got %q, want one reboot", got)
	}
	t.Log(run(t, m, "strake status; locksmithctl status --all; locksmithctl resume"))
	awaitOutput(t, m, "fleetctl list-units | grep -c running", "1") // the second machine has followed
}
