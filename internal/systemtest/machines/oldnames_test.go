//go:build linux

package machines_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const (
	oldNames  = "etcd etcd2 fleet flanneld locksmithd"
	allActive = "active active active active active"
	// The ID of a unit changes with each start.
	strakeID     = "systemctl show -p InvocationID,ActiveState strake"
	dependentIDs = "systemctl show -p InvocationID,ActiveState Requires BindsTo"

	noReboot = `#cloud-config
coreos:
  update:
    reboot-strategy: "off"
  fleet:
    metadata: disk=ssd
`
	applyNoReboot = `
$ ` + strakeID + ` >strake.id && coreos-cloudinit -from-file no-reboot.yml && ` + strakeID + ` | diff strake.id -
the new settings take effect after: systemctl restart strake`
)

// bootWithOldUnits boots a machine with the units of the package, and two units that depend on etcd2.service.
func bootWithOldUnits(t *testing.T) *machinelab.Machine {
	m := bootSite(t, 1, patient).machines[0]
	for _, name := range []string{"etcd.service", "fleet.service", "fleet.socket", "flanneld.service", "locksmithd.service"} {
		write(t, m, "/usr/lib/systemd/system/"+name, example(t, "systemd/"+name))
	}
	run(t, m, "ln -s etcd.service /usr/lib/systemd/system/etcd2.service")
	for _, key := range []string{"Requires", "BindsTo"} {
		write(t, m, "/etc/systemd/system/"+key+".service", "[Unit]\n"+key+"=etcd2.service\nAfter=etcd2.service\n[Service]\nExecStart=/bin/sleep infinity\n")
	}
	write(t, m, "/root/no-reboot.yml", noReboot)
	return m
}

func TestOldNamesPassOnNoStopOrRestart(t *testing.T) {
	m := bootWithOldUnits(t)
	run(t, m, "/root/strake up")
	awaitOutput(t, m, "systemctl is-active "+oldNames+" | xargs", allActive)
	transcript(t, m, `
$ coreos-cloudinit -from-file no-reboot.yml && systemctl is-active strake && strake config
^# /etc/coreos/update.conf: line 1: REBOOT_STRATEGY=off$
^reboot:\n +enabled: false$`)
	awaitOutput(t, m, "fleetctl list-machines | grep -o disk=ssd", "disk=ssd")
	transcript(t, m, `
$ `+strakeID+` >strake.id && coreos-cloudinit -from-file no-reboot.yml
$ for verb in restart stop 'mask --now' unmask start; do systemctl $verb `+oldNames+` || exit; done; `+strakeID+` | diff strake.id -
$ systemctl start Requires BindsTo && `+dependentIDs+` >ids
$ systemctl restart strake && systemctl stop strake && systemctl start etcd2 && systemctl is-active strake
$ systemctl kill --kill-whom=main -s KILL strake`)
	awaitOutput(t, m, "systemctl show -P NRestarts strake; systemctl is-active strake", "1\nactive")
	transcript(t, m, `
$ `+dependentIDs+` | diff ids -
$ systemctl stop strake etcd2 && systemctl start Requires && systemctl is-active strake
$ strake leave --force && ! find /usr/local/lib/systemd ! -type d | grep . && systemctl show -p FragmentPath,ActiveState etcd2
=/usr/lib/systemd/system/etcd.service$
=inactive$`)
}

func TestOldNamesLeaveMasksAndOtherUnitsAlone(t *testing.T) {
	m := bootWithOldUnits(t)
	write(t, m, "/etc/systemd/system/fleet.service", "[Service]\nExecStart=/bin/sleep infinity\n")
	transcript(t, m, `
$ systemctl mask etcd locksmithd && ./strake up && ! systemctl is-active etcd fleet
^etcd.service is skipped: /etc/systemd/system/etcd.service masks it
^fleet.service is skipped: /etc/systemd/system/fleet.service is another unit
$ systemctl start etcd2 && systemctl unmask etcd && systemctl start etcd fleet && ! pgrep -x etcd
$ strake leave --force && systemctl is-active fleet && systemctl show -P LoadState locksmithd
^masked$`)
}

func TestOldNamesReplaceAliasesInAnUpgrade(t *testing.T) {
	m := bootWithOldUnits(t)
	transcript(t, m, `
$ ./strake up && systemctl stop `+oldNames+` && rm -r /usr/local/lib/systemd/system && systemctl daemon-reload
$ echo Alias=$(printf '%s.service ' `+oldNames+`) >>/etc/systemd/system/strake.service && systemctl enable strake && systemctl show -P Id etcd2
# Earlier versions have installed these aliases.
^strake.service$
$ systemctl start Requires BindsTo && `+dependentIDs+` >ids`+applyNoReboot+`
$ (cat strake; echo 2) >strake2 && strake upgrade strake2`)
	awaitOutput(t, m, "systemctl show -P Names strake", "strake.service")
	awaitOutput(t, m, "systemctl is-active "+oldNames+" | xargs", allActive)
	transcript(t, m, `
$ `+dependentIDs+` | diff ids -
$ systemctl reenable strake && systemctl restart strake && `+dependentIDs+` | diff ids -`)
}

func TestStrakeStatusNamesUnknownKeysOfTheNetworkConfig(t *testing.T) {
	s := bootSite(t, 1, patient)
	m, key := s.machines[0], "/coreos.com/network/config"
	run(t, m, "/root/strake up && etcdctl get "+key+" | sed s/Backend/Backends/ | etcdctl set "+key)
	awaitOutput(t, m, "strake status | grep Backends", "Problem: "+key+` on m1: unknown key "Backends" (did you mean "Backend"?)`)
	run(t, m, `etcdctl set `+key+` '{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}'`)
	s.awaitHealthy(m, "m1 member")
}

func TestLocksmithdReadsLinesThatSystemdSkips(t *testing.T) {
	t.Parallel()
	m := bootFleet(t)
	write(t, m, "/etc/coreos/update.conf", "\ufeffexport REBOOT_STRATEGY=off\r\n")
	run(t, m, "systemctl restart locksmithd")
	awaitOutput(t, m, `journalctl | grep -c 'strategy is "off"'`, "1")
}
