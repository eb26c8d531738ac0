//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/reboot/fleetlock"
)

// witness records in etcd when its machine boots and shuts down. For a shutdown it also records how
// many units are active on the other machines.
const witness = `[Unit]
After=etcd.service fleet.service
Before=locksmithd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c '[ ! -e /root/down ] || etcdctl mk --in-order /witness up'
ExecStop=sh -c 'touch /root/down; etcdctl mk --in-order /witness down:$$(fleetctl list-units -l | grep -v %m | grep -c running)'
`

// bootLocksmiths boots three machines that run locksmithd and one unit each.
func bootLocksmiths(t *testing.T, conf string) []*machinelab.Machine {
	_, _, machines := bootCluster(t, "")
	startThree(t, machines)
	for _, m := range machines {
		write(t, m, "/etc/coreos/update.conf", conf)
		write(t, m, "/etc/systemd/system/witness.service", witness)
		run(t, m, "systemctl add-wants lab.target locksmithd witness && systemctl start locksmithd witness")
		awaitOutput(t, m, "systemctl show -P StatusText locksmithd", "running")
	}
	return machines
}

const (
	witnessed     = "etcdctl ls --sort /witness | xargs -n1 etcdctl get | xargs"
	machineStates = "fleetctl list-machines --no-legend --fields=ip,state | sort | cut -f2 | xargs"
)

func TestMachinesRebootOneAtATime(t *testing.T) {
	t.Parallel()
	machines := bootLocksmiths(t, "")
	run(t, machines[2], "fleetctl cordon $(cat /etc/machine-id) && locksmithctl set-max 0")
	run(t, machines[0], "systemd-run --unit=backup systemd-inhibit --what=shutdown sh -c 'until [ -e /run/done ]; do sleep 0.2; done'")
	awaitOutput(t, machines[0], "systemd-inhibit --list | grep -c block", "1")

	// Only root can ask for a reboot.
	want(t, machines[0], [2]string{"setpriv --reuid=nobody locksmithctl send-need-reboot && systemctl show -P StatusText locksmithd", "running"})
	for _, m := range machines {
		run(t, m, "touch /run/reboot-required")
	}
	for _, m := range machines {
		awaitOutput(t, m, "systemctl show -P StatusText locksmithd", "waiting for a slot")
	}
	run(t, machines[0], "locksmithctl set-max 1")
	awaitOutput(t, machines[0], witnessed, "down:3 up down:3 up")
	awaitOutput(t, machines[0], "locksmithctl status | xargs", "Available: 1 Max: 1")
	run(t, machines[0], "test ! -e /root/down && touch /run/done")
	awaitOutput(t, machines[1], witnessed, "down:3 up down:3 up down:3 up")
	awaitOutput(t, machines[1], "locksmithctl status | xargs", "Available: 1 Max: 1")
	awaitOutput(t, machines[1], machineStates, "open open cordoned")
}

func TestAMachineThatNeverReturnsHaltsReboots(t *testing.T) {
	t.Parallel()
	machines := bootLocksmiths(t, "LOCKSMITHD_TTL=30s\nLOCKSMITHD_DRAIN_COMMAND='sleep infinity'\n")
	const ask = "locksmithctl send-need-reboot; systemctl show -P StatusText locksmithd"
	awaitOutput(t, machines[0], ask, "draining")
	awaitOutput(t, machines[1], ask, "waiting for a slot")
	machines[0].PowerOff()
	awaitOutput(t, machines[2], "locksmithctl status 2>&1 | grep -c '^Reboots are halted: .* slot expired'", "1")
	want(t, machines[1], [2]string{"systemctl show -P StatusText locksmithd", "waiting for a slot"})
	run(t, machines[2], "locksmithctl resume")
	awaitOutput(t, machines[1], "systemctl show -P StatusText locksmithd", "draining")
	transcript(t, machines[2], "\n$ locksmithctl status --all\n^Last eviction: .* resumed$")

	t.Log("FleetLock shares the semaphore, and drains its client")
	m := machines[2]
	run(t, m, "systemd-run -p Type=notify locksmithctl serve-fleetlock --token-file=/etc/fleet/token --fleet-endpoint=unix:///run/fleet.sock")
	post := fmt.Sprintf(`curl -s -o /dev/null -w '%%{http_code}' -H fleet-lock-protocol:true -d '{"client_params":{"id":%q,"group":"default"}}' zincati:secret@127.0.0.1:3333/v1/`,
		fleetlock.ZincatiID(strings.TrimSpace(run(t, m, "cat /etc/machine-id"))))
	awaitOutput(t, m, post+"pre-reboot", "423")
	run(t, machines[1], "systemctl stop locksmithd")
	awaitOutput(t, m, post+"pre-reboot", "200")
	awaitActive(t, m, "3")
	awaitOutput(t, m, post+"steady-state", "200")
	awaitOutput(t, m, machineStates, "open open")
}
