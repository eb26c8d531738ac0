//go:build linux

package machines_test

import (
	"fmt"
	"testing"
	"time"
)

func TestAShutdownHandsOverAndTheLastMachineBootsAlone(t *testing.T) {
	s := bootSite(t, 2, calm)
	m1, m2 := s.machines[0], s.machines[1]
	run(t, m1, "/root/strake up")
	s.join(m2, m1)
	const onM2 = "[X-Fleet]\nPrefer=hostname=m2\nHealthGrace=1s\n"
	for name, text := range map[string]string{
		"db.service": "[Service]\nExecStart=/bin/sh -c 'cat %d/word; echo; exec sleep 600'\n" +
			"[X-Fleet]\nPin=first\nPrefer=hostname=m1\nSecrets=word\nHealthGrace=1s\n",
		"migrate.service": "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo run >>/root/migrated'\n" + onM2 + "Once=yes\n",
		"app.service": "[Unit]\nRequires=migrate.service\nAfter=migrate.service\n[Service]\nTimeoutStopSec=90\nExecStart=/bin/sleep 600\n" +
			"ExecStop=/bin/sh -c 'while [ $(date +%%s) -lt $(cat /root/until) ]; do sleep 0.2; done'\nExecStartPre=/bin/touch /root/app-started\n" + onM2,
	} {
		write(t, m1, "/root/app/"+name, text)
	}
	run(t, m1, "printf sesame | fleetctl secret set word && fleetctl apply /root/app")
	transcript(t, m2, `
$ echo 0 >until && systemctl restart app strake && wc -l <migrated
^1$
$ strake await-ready`)
	awaitOutput(t, m2, "fleetctl list-machines --no-legend | wc -l", "2")

	// The timer falls due while app.service is stopping.
	write(t, m1, "/root/timer/tick.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo run >>/root/ticked'\n"+onM2)
	due := time.Now().Add(20 * time.Second).UTC()
	write(t, m1, "/root/timer/tick.timer", "[Timer]\nPersistent=true\nAccuracySec=1ms\nOnCalendar="+due.Format("15:04:05 MST\n")+onM2)
	run(t, m1, "fleetctl apply /root/timer")
	run(t, m2, fmt.Sprintf("echo %d >/root/until; systemctl is-active tick.timer && test ! -e /root/ticked && systemd-run --on-active=1ms --timer-property=AccuracySec=1ms systemctl poweroff", due.Unix()+1))
	awaitOutput(t, m1, "systemctl is-active app; cat /root/ticked", "active\nrun")
	transcript(t, m1, fmt.Sprintf(`
$ test ! -e migrated && echo $(( $(stat -c %%Y app-started) - %d ))
^[1-9]$`, due.Unix()))
	m2.PowerOff()

	transcript(t, m1, `
$ systemctl restart strake && ! fleetctl list-units && systemctl is-active app
no quorum`)
	awaitOutput(t, m1, "resolvectl flush-caches; getent hosts app.strake.internal | cut -d' ' -f1", "10.77.0.1")

	m1.PowerOff()
	ok(t, m1.PowerOn(t.Context()))
	awaitOutput(t, m1, "getent hosts db.strake.internal | cut -d' ' -f1", "10.77.0.1")
	transcript(t, m1, `
$ ! systemctl is-active app && ! grep -r sesame /var/lib/strake && cat /run/flannel/subnet.env && nft list tables
^FLANNEL_SUBNET=
^table ip flannel
$ eventually fleetctl journal db
: sesame$`)

	const pid = "systemctl show -P MainPID db"
	before := run(t, m1, pid)
	ok(t, m2.PowerOn(t.Context()))
	awaitOutput(t, m1, "fleetctl list-units | grep -cE '^(app.service|db.service|tick.timer).*\\sactive'", "3")
	transcript(t, m1, `
$ eventually fleetctl status migrate || true
# Each start of app.service pulls the job in, until its ExecCondition= skips it.
Verdict: finished
Last run: success on m2
$ `+pid+`; cat ticked migrated | grep -c run
^`+before+`$
^1$`)
}

func TestFleetdStaysRegisteredUntilItsUnitsHaveStopped(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	m1, m2, stopTime := machines[0], machines[1], agentTTL+5*time.Second
	awaitOutput(t, m1, "fleetctl list-machines --no-legend | wc -l", "3")
	write(t, m1, "/root/slow.service", fmt.Sprintf("[Service]\nTimeoutStopSec=90\nExecStart=/bin/sleep 600\nExecStop=/bin/sleep %.0f\n", stopTime.Seconds()))
	first, third := run(t, m1, "head -c 32 /etc/machine-id"), run(t, machines[2], "head -c 32 /etc/machine-id")
	run(t, m1, "fleetctl cordon "+first+" "+third+" && fleetctl start /root/slow.service && fleetctl uncordon "+first)
	begin := time.Now()
	run(t, m2, "systemd-run --on-active=1ms --timer-property=AccuracySec=1ms systemctl poweroff")
	awaitOutput(t, m1, "systemctl is-active slow", "active")
	if took := time.Since(begin); took < stopTime {
		t.Errorf("the unit runs on m1 after %v, but its stop on m2 takes %v", took, stopTime)
	}
	m1.PowerOff()
}
