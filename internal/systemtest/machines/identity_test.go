//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const dbWithVolumes = `[Container]
Image=localhost/web
ContainerName=db
RunInit=yes
Volume=rows:/rows
Volume=/srv/wal:/wal
[X-Fleet]
Prefer=hostname=m2
HealthGrace=1s
`

func TestMachinesAndDataMatchTheirRecords(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, calm+"alert: {after: 1s, command: 'echo \"$STRAKE_ALERT_STATUS $STRAKE_ALERT_TEXT\" >>/root/alerts'}\n")
	m1, m2, clone := r.machines[0], r.machines[1], r.machines[2]
	run(t, m1, "/root/strake up")
	r.join(m2, m1)
	write(t, m2, "/root/db/db.container", dbWithVolumes)
	write(t, m2, "/root/new/new.container", "[Container]\nImage=localhost/web\nRunInit=yes\n[X-Fleet]\nPrefer=hostname=m2\nHealthGrace=1s\n")
	write(t, m2, "/root/db/dump.container", "[Container]\nImage=localhost/web\nVolume=/srv/wal:/wal\n[Service]\nType=oneshot\n")
	write(t, m2, "/root/db/dump.timer", "[Timer]\nOnActiveSec=1d\n")
	write(t, m2, "/root/db/tick.service", "[Service]\nType=oneshot\nDynamicUser=yes\nStateDirectory=tick\nExecStart=touch /var/lib/tick/ran\n[X-Fleet]\nMachineMetadata=hostname=m2\n")
	write(t, m2, "/root/db/tick.timer", "[Timer]\nOnActiveSec=1\nOnUnitActiveSec=3\nAccuracySec=1ms\n")
	transcript(t, m2, `
$ eventually strake status
^Cluster level: [7-9]
$ mkdir /srv/wal /root/disk && mount -t tmpfs -o size=2g disk /root/disk && mount --bind /root/disk /srv/wal && fleetctl apply db
$ eventually curl -s --unix-socket /run/fleet.sock http://fleet/fleet/v1/volumes
"epoch":"20.*"epoch":"20
$ podman exec db busybox find /rows /wal -mindepth 1
\A\z
$ eventually systemctl cat db.service dump.service tick.service
(?s)check-data .*/rows/_data = .*check-data .*/srv/wal = .*check-data .*/var/lib/tick =
$ systemctl show -P InvocationID db >run && systemctl restart strake && sleep 3 && systemctl show -P InvocationID db | cmp - run
$ systemctl stop strake && umount /srv/wal && ! systemctl restart db && ! systemctl start dump && test -z "$(podman ps -q)"
$ eventually journalctl -u db.service
The data in /srv/wal is missing or replaced
$ mount --bind /root/disk /srv/wal && systemctl reset-failed && systemctl start db && systemctl stop db
$ dir=$(podman volume inspect -f '{{.Mountpoint}}' rows) && mv $dir $dir.away && mkdir $dir && ! systemctl start db && rmdir $dir && mv $dir.away $dir
$ cd /var/lib/private && mv tick tick.away && sleep 4 && systemctl is-failed tick && ! test -e tick/ran && rm tick.away/ran && mv -T tick.away tick
$ eventually test -e /var/lib/tick/ran
$ systemctl reset-failed && systemctl start db strake && sleep 3
$ eventually fleetctl destroy tick.timer tick.service
$ eventually fleetctl start db.container
$ eventually strake status
$ fleetctl stop db.container && umount /srv/wal && ! fleetctl start db.container && ! strake status
^Problem: db.container: waits for its data on m2: volume /srv/wal is missing
fleetctl volume accept /srv/wal$
$ ! fleetctl start dump.container && fleetctl stop dump.container
$ eventually ! systemctl is-active dump.timer
$ test -z "$(podman ps -q)" && mount --bind /root/disk /srv/wal
$ eventually strake status
$ systemctl is-active dump.timer
$ fleetctl stop db.container && podman volume rm rows && ! fleetctl start db.container
volume rows is missing
$ ! podman volume exists rows && ! fleetctl volume accept --yes rows
m2 has no files in rows
$ fleetctl volume accept --yes --start-empty rows
$ eventually strake status

$ mount -o remount,size=1m /root/disk && head -c 950k /dev/zero >/root/disk/log
$ eventually strake status
^Warning: the disk of /srv/wal on m2 is filling up: 9. % is used
$ curl -s --unix-socket /run/fleet.sock http://fleet/metrics
^strake_findings{severity="problem"} 0$
^strake_finding{code="disk-filling",machine="m2",severity="warning",subject="/srv/wal"} 1$
$ mount --bind /var/lib/containers /var/lib/containers && mount -o remount,bind,ro /var/lib/containers
$ eventually ! strake status
^Problem: m2 cannot run containers: the disk of /var/lib/containers/storage is read-only
$ eventually etcdctl get /_coreos.com/fleet/machines/$(cat /etc/machine-id)/object
cannot run containers
$ fleetctl apply new && fleetctl list-units --fields=unit,host && umount --lazy /var/lib/containers
^new.container\s+m1$
^db.container\s+m2$
$ eventually strake status`)

	write(t, clone, "/root/disk", run(t, m2, "tar -cz --exclude=store -C / etc/machine-id var/lib/strake etc/systemd/system/strake.service | base64"))
	transcript(t, clone, `
$ sysctl -q net.ipv4.ip_nonlocal_bind=1 && base64 -d disk | tar -xz --overwrite -C / && cp strake /usr/bin && systemctl daemon-reload && systemctl start strake
$ ! strake status
^Problem: this host is a clone of m2, which runs at 10.77.0.2
$ sleep 12 && ! strake leave && systemctl is-active strake && test -z "$(podman ps -aq)" && ! ss -ltn | grep ':2380 '
m2 answers at 10.77.0.2
$ strake leave --force >out && cat out && ! grep 'strake remove' out
stays in the cluster`)
	transcript(t, m2, `
$ strake status && systemctl show -P NRestarts strake
^m2 .* up +member
^0$`)
	var alerts string
	for deadline := time.Now().Add(enough); !strings.Contains(alerts, "filling up") && time.Now().Before(deadline); time.Sleep(time.Second) {
		alerts = run(t, m1, "cat /root/alerts 2>&1; true") + run(t, m2, "cat /root/alerts 2>&1; true")
	}
	if n := strings.Count(alerts, "Warning: the disk of /srv/wal on m2 is filling up"); n != 1 {
		t.Errorf("got %d warnings of the disk, want 1:\n%s", n, alerts)
	}
}

// lossLimit is the time in which a machine that cannot serve loses its address.
const lossLimit = 15 * time.Second

func TestTheAddressLeavesAMachineThatCannotServe(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 2, calm)
	m := r.machines[0]
	run(t, m, "/root/strake up")
	r.join(r.machines[1], m)
	transcript(t, m, "\n$ eventually strake status\n^Cluster level: [5-9]")
	r.ownCertificate()
	other := 1 - r.holder()
	write(t, m, "/root/shop/web.container", strings.Replace(servedWeb, "Expose="+floatingAddr+":81\n", fmt.Sprintf("Heal=no\nPrefer=hostname=m%d\n", other+1), 1))
	run(t, m, "fleetctl apply /root/shop")
	l := r.startClients(byName)
	awaitLoss := func(holder int, fault string) {
		t.Helper()
		begin := time.Now()
		awaitOutput(t, r.machines[holder], "ip -o address show to "+floatingAddr+" | wc -l", "0")
		t.Logf("%s: the address has left after %.1f s", fault, time.Since(begin).Seconds())
		l.wantOneGap(fault, begin.Add(lossLimit))
	}

	holder := r.holder()
	if holder == other {
		t.Fatal("the address has moved to the instance without a fault")
	}
	run(t, r.machines[other], "nft 'table inet lab { chain in { type filter hook prerouting priority -300; iifname flannel-wg tcp dport 8080 drop; }; }'")
	awaitLoss(holder, "no way to the only instance")
	transcript(t, m, fmt.Sprintf("\n$ eventually ! strake status\n^Problem: m%d cannot serve: its proxy reaches no server of https://%s", holder+1, shopName))
	run(t, r.machines[other], "nft delete table inet lab")
	r.awaitGreen(m)
	l.wantNoLoss("the way is open again")

	pid := run(t, r.machines[other], "systemctl show -P MainPID ingress && systemctl kill -s STOP ingress")
	awaitLoss(other, "hung proxy")
	awaitOutput(t, r.machines[other], "p=$(systemctl show -P MainPID ingress); test $p != 0 -a $p != "+strings.TrimSpace(pid)+" && echo restarted", "restarted")
	r.awaitGreen(m)

	transcript(t, r.machines[other], `
$ pkill -STOP -x httpd
$ eventually ! strake status
^Problem: web.container: health check failed
^Problem: https://`+shopName+` has no backend
$ pkill -CONT -x httpd
$ eventually strake status`)
}
