//go:build linux

package machines_test

import "testing"

func TestAStackScalesAndGetsItsSecrets(t *testing.T) {
	s := bootSite(t, 2, calm)
	run(t, s.machines[0], "/root/strake up")
	s.join(s.machines[1], s.machines[0])
	transcript(t, s.unpack("stack.txtar"), `
$ N=1 fleetctl apply -f shop/stack.yml
^Variables from the shell: N$
^store the new secret shop_key from ./key.txt$
$ podman exec shop-db-1 sh -c 'echo kept >/www/row; busybox cat /run/secrets/key /app.conf /dev/shm/started; busybox touch /run/file 2>&1; ping -qc 1 127.0.0.1'
\Ahunter1\nversion 1\nhook\ntouch: /run/file: Read-only file system\nPING
$ podman exec shop-db-1 busybox grep CapEff /proc/1/status; podman exec -u 1000 shop-db-1 busybox grep CapEff /proc/self/status; podman exec shop-agent-1 busybox grep CapBnd /proc/1/status
# Root has the capabilities of Docker. Another user has none, and cap_drop wins.
\ACapEff:\t00000000a80425fb\nCapEff:\t0{16}\nCapBnd:\t0{16}\n\z
$ podman inspect -f '{{.NetworkSettings.Ports}} {{index .Config.Labels "com.docker.compose.service"}}' shop-agent-1
8000/tcp.* agent$
$ fleetctl list-units --no-legend | grep -c '^shop-agent.*running'
^2$
$ N=3 fleetctl apply -f shop/stack.yml
$ eventually sh -c 'test $(podman exec shop-db-1 busybox nslookup -type=a web | grep -c "^Address: 10\.244") = 3'
$ for name in tasks.web shop_web web.shop_default; do podman exec shop-db-1 busybox ping -qc 1 $name >/dev/null || exit; done
$ for i in $(seq 30); do curl -s 10.77.0.1:8080; curl -s 10.77.0.2:8080; done | sort -u
\Areplica 1\nreplica 2\nreplica 3\n\z
$ N=1 fleetctl apply -f shop/stack.yml && fleetctl list-units --no-legend | grep -c shop-web
^destroy shop-web@3.container$
^1$
$ echo hunter2 >shop/key.txt && ! N=1 fleetctl diff -f shop/stack.yml >changes && cat changes && ! grep hunter changes
^store the changed secret shop_key from ./key.txt$
^These units would restart: shop-db.container$
$ N=1 fleetctl apply -f shop/stack.yml >/dev/null 2>&1 && podman exec shop-db-1 busybox cat /run/secrets/key /www/row /www/stops
\Ahunter2\nkept\nstop\n\z
$ eventually strake status`)
}
