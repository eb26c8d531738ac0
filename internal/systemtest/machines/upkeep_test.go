//go:build linux

package machines_test

import "testing"

// This file has the chores of a host that touch the cluster's units: prunes, and updates of libraries.

func TestUnitsStartAfterAPrune(t *testing.T) {
	s := bootSite(t, 1, calm)
	run(t, s.machines[0], "ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf && /root/strake up")
	const prune = "podman system prune --force --volumes"
	transcript(t, s.unpack("prune.txtar"), `
$ fleetctl apply app && podman ps -q -f name=stays >before
$ fleetctl stop web.container far.container p.pod && `+prune+` && ! podman network exists systemd-web && ! podman network exists flannel
$ fleetctl start web.container far.container p.pod && podman exec systemd-web busybox grep -c 'scratch tmpfs' /proc/mounts
# The volume has its options again.
^1$
$ fleetctl stop web.container && `+prune+` && fleetctl apply app
$ systemctl stop far && `+prune+` && ! podman network exists flannel && systemctl start far
# A timer starts a job in the same way, without the daemon.
$ `+prune+` && ! podman network exists systemd-job && systemctl start job
$ touch /run/broken && systemctl kill -s KILL web && until systemctl is-failed -q web; do sleep 0.1; done
$ `+prune+` && ! podman network exists systemd-web && rm /run/broken
$ eventually systemctl is-active web
# Healing has started it. The other container with the volume has run all the time.
$ podman ps -q -f name=stays | cmp - before
$ fleetctl stop web.container && systemctl stop strake && sed -i 's/"Format":2/"Format":1/' /run/fleet/quadlet/*.json
$ sed -i '/^ExecStartPre=-.bin.sh/d; /^ExecReload=/d' /run/fleet/units/*.service && systemctl daemon-reload && systemctl start strake && strake await-ready
# These are the files of an older version.
$ `+prune+` && fleetctl start web.container && podman ps -q -f name=stays | cmp - before
$ eventually grep ExecStartPre /run/fleet/units/job.service`)
}

func TestNeedrestartLeavesTheUnitsToTheReboot(t *testing.T) {
	s := bootSite(t, 1, patient+"reboot: {windows: ''}\n")
	m := s.machines[0]
	run(t, m, makeImage)
	write(t, m, "/root/web.container", "[Container]\nImage=localhost/web\nRunInit=yes\n")
	write(t, m, "/root/plain@.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nAtMostOnce=yes\n")
	write(t, m, "/root/job.service", "[Service]\nType=oneshot\nExecStart=/bin/sleep infinity\n[X-Fleet]\nOnce=yes\n")
	write(t, m, "/etc/systemd/system/other.service", "[Service]\nExecStart=/bin/sleep infinity\n")
	const (
		file  = "/etc/needrestart/conf.d/strake.conf"
		ids   = "systemctl show -P InvocationID strake web plain@1 job ingress strake-lease@plain@1.service.service"
		renew = "l=$(ls /usr/lib/*/libc.so.6) && cp -p $l $l.new && mv $l.new $l"
	)
	transcript(t, m, `
$ mv /usr/bin/restic . && ./strake up && mv restic /usr/bin
^This machine lacks the programs for: backups. To install them, run:\n    apt update && apt install restic$
$ rm `+file+` && systemctl restart strake && strake await-ready
# The daemon writes the file, too, as after an upgrade.
$ eventually test -e `+file+`
$ strake https --all-machines && fleetctl start web.container plain@1 && fleetctl start --no-block job && systemctl start other
$ eventually test $(`+ids+` | grep -c .) = 6
$ `+ids+` >before && systemctl show -P InvocationID other >other && `+renew+`
$ echo '$nrconf{override_rc}{qr/^(systemd-|wireguard)/} = 0;' >/etc/needrestart/conf.d/lab.conf && needrestart -l -r a
Service restarts being deferred:(?s:.*)web.service
$ `+ids+` | cmp - before && ! systemctl show -P InvocationID other | cmp -s - other
$ fleetctl exec web.container -- busybox cat /proc/self/oom_score_adj
^500$
$ fleetctl destroy job && touch /var/lib/dpkg/status /run/same-boot`)
	awaitOutput(t, m, "test -e /run/same-boot || echo rebooted", "rebooted")
	transcript(t, m, `
$ eventually systemctl is-active web
$ STRAKE_UNITS_ONLY=1 needrestart -b -l -r l | grep -c SVC; true
^0$
$ strake leave --force && ! test -e `+file)
}
