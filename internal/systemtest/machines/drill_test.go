//go:build linux

package machines_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// downloadingProject builds an image whose step fetches a page from a URL.
func downloadingProject(t *testing.T, m *machinelab.Machine, url string) {
	write(t, m, "/root/built/compose.yaml", "services:\n  app:\n    build: .\n    init: true\n")
	write(t, m, "/root/built/Dockerfile", "FROM localhost/web\nRUN busybox wget -T 5 -O /www/index.html "+url+"\n")
}

func TestADrillCannotActOnTheOutside(t *testing.T) {
	t.Parallel()
	rclone, err := exec.LookPath("rclone")
	ok(t, err)
	r := bootRack(t, 3, calm, withLoopDevices, func(c *machinelab.Config) {
		c.Programs["/usr/bin/rclone"] = rclone
		c.Files["/etc/containers/registries.conf.d/lab.conf"] = machinelab.File{Content: "[[registry]]\nlocation = \"10.77.0.1:5000\"\ninsecure = true\n"}
		c.Files["/usr/local/bin/restic"] = machinelab.File{Content: "#!/bin/sh\necho \"$*\" >>/root/restic.log\nexec /usr/bin/restic \"$@\"\n", Mode: 0o755}
	})
	live, spare, second := r.unpack("drill.txtar"), r.machines[1], r.machines[2]
	probe := run(t, live, "cat /root/probe")
	for i, m := range r.machines {
		write(t, m, "/probe", probe)
		run(t, m, fmt.Sprintf("chmod 644 /probe && cp /probe /tmp/image && useradd -m ann && ip address add fd77::%d/64 dev eth0 nodad", i+1))
	}
	const repository = "rest:http://10.77.0.1:8000/"
	transcript(t, live, `
$ ip address add 10.77.0.100/24 dev eth0 && ip address add fd77::100/64 dev eth0 nodad && (`+strings.ReplaceAll(makeImage, "\n", " ")+`)
$ mkdir /srv/restic && systemd-run -q rclone serve restic --addr 10.77.0.1:8000 /srv/restic && systemd-run -q docker-registry serve /root/registry.yml
$ eventually podman push -q localhost/web 10.77.0.1:5000/probe
$ ./strake up && fleetctl apply app && fleetctl apply project
$ strake recovery-key >key && strake backup --to `+repository+` && ! nft list tables | grep confine
$ strake leave --force && touch arrived && systemd-run -q python3 /root/outside.py`)
	write(t, spare, "/root/key", run(t, live, "cat /root/key"))

	// awaitProbes fails if a name has ever reached a forbidden address. The allowed ones show that the probes work.
	awaitProbes := func(names ...string) {
		t.Helper()
		for _, name := range names {
			transcript(t, live, "\n$ eventually sort -u arrived | grep -c '^allowed .* "+name+"$'\n^4$")
		}
		transcript(t, live, "\n$ mv arrived last && touch arrived && cat last >>earlier && ! sort earlier | uniq -c | grep 'LEAK\\| lan$'")
	}
	all := []string{"plainm2", "check", "job", "login", "nested", "rootless", "bridge", "host"}
	transcript(t, spare, `
$ ./strake restore --drill --drill-allow 10.77.0.100 --drill-allow fd77::100/120 --key-file key --from `+repository+`
$ eventually strake status >status; cat status; test $(grep -c ^Problem status) = 1
^Problem: lan.container: cannot start on m2: the drill cannot keep it from the outside: its network systemd-lan bypasses
^  Code: unit-unconfined$
^Warning: this cluster is a restore drill: its units reach nothing outside but 10.77.0.100/32 and fd77::100/120;`)
	awaitProbes(all...)

	t.Log("commands in units are confined, and units reach each other")
	write(t, spare, "/root/project/compose.yaml", run(t, live, "cat /root/project/compose.yaml"))
	transcript(t, spare, `
$ fleetctl run -C project bridge sh /probe once && fleetctl exec checked -- sh /probe exec
$ fleetctl exec project-bridge -- wget -T 5 -qO- http://web http://10.77.0.2:8081 | xargs
^ok ok$
$ ! fleetctl exec project-bridge -- wget -T 5 -qO- http://10.77.0.1:9000
Connection refused`)
	awaitProbes("once", "exec")
	transcript(t, live, "\n$ curl -sm 5 10.77.0.2:8081\n^ok$")

	t.Log("the operator, apt, the machine's services and builds are free, but send no mail")
	downloadingProject(t, spare, "http://10.77.0.1:9001")
	transcript(t, spare, `
$ for who in '--slice=user.slice' '--slice=user.slice --uid=_apt' '--slice=system.slice'; do systemd-run -q --pipe $who curl -sm 5 10.77.0.1:9001; done | xargs
^reached reached reached$
$ ! systemd-run -q --pipe curl -sm 5 10.77.0.1:25 && ! systemd-run -q --pipe --slice=user.slice --uid=ann curl -sm 5 10.77.0.1:9000
$ fleetctl apply built && fleetctl exec built-app -- wget -qO- 127.0.0.1 && ! podman network exists podman-build
^reached$
$ strake recovery-key >/dev/null && strake backup --to `+repository+` && grep -w backup restic.log && ! grep -w 'prune\|forget' restic.log`)

	t.Log("a machine joins")
	r.join(second, spare)
	awaitProbes("plainm3")
	transcript(t, second, `
$ eventually systemd-run -q --pipe --slice=drill.slice curl -sm 5 10.77.0.2:8081 project-web.strake.internal:8081 | xargs
^ok ok$
$ strake leave`)

	t.Log("the rules outlast a flush, the daemon, and a reboot")
	const refused = "! systemd-run -q --pipe --slice=drill.slice curl -sm 5 10.77.0.1:9000"
	transcript(t, spare, `
$ systemctl kill -s STOP --kill-whom=main strake && nft flush ruleset && `+refused+`; result=$?; systemctl kill -s CONT --kill-whom=main strake; exit $result
$ eventually nft list table inet strake_confine
$ systemctl stop strake && `+refused+` && systemctl start strake`)
	awaitProbes("plainm2", "host")
	r.powerOff(1)
	awaitProbes()
	r.powerOn(1)
	awaitProbes(all...)

	transcript(t, spare, `
$ strake leave --force && ! nft list tables | grep confine
$ systemd-run -q --pipe --slice=drill.slice curl -sm 5 10.77.0.1:9001
^reached$`)
	awaitProbes()
}

func TestProjectsHaveTheirNetworkBesideDocker(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 2, calm, func(c *machinelab.Config) {
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: dockerInLab}
	})
	m, other := r.machines[0], r.machines[1]
	const service = "    image: localhost/web\n    init: true\n"
	write(t, m, "/root/shop/compose.yaml", "services:\n  db:\n"+service+"  web:\n"+service+"    ports: [\"8081:80\"]\n")
	write(t, m, "/root/blog/compose.yaml", "services:\n  web:\n"+service+"networks:\n  default:\n    driver_opts: {com.docker.network.bridge.name: blog0}\n")
	downloadingProject(t, m, "http://10.77.0.2:8080")
	run(t, other, "systemd-run -q busybox httpd -f -p 8080 -h /tmp/image/www && ip route add 10.89.0.0/16 via 10.77.0.1")
	run(t, m, "cd /root && ./strake up && fleetctl apply shop && fleetctl apply blog")
	db := strings.TrimSpace(run(t, m, "podman inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' shop-db-1"))

	for _, change := range []string{startDocker + " && iptables -P FORWARD DROP", "iptables -F FORWARD && systemctl restart docker"} {
		run(t, m, change)
		transcript(t, m, `
$ eventually fleetctl exec shop-web -- wget -T 3 -qO- http://db http://10.77.0.2:8080 | xargs
^ok ok$
$ fleetctl exec blog-web -- wget -T 3 -qO- http://10.77.0.2:8080 http://10.77.0.1:8081 | xargs
^ok ok$
$ ! fleetctl exec blog-web -- wget -T 2 -qO- http://`+db+`
$ strake status`)
		transcript(t, other, "\n$ curl -sm 3 10.77.0.1:8081 && ! curl -sm 2 "+db+"\n^ok$")
	}
	transcript(t, m, `
$ fleetctl apply built
$ tar -C /tmp/image -c . | docker import - web && for flag in -p8082:80 --name=closed; do docker run -d --init $flag web /bin/httpd -f -h /www || exit; done
$ eventually fleetctl exec shop-web -- wget -T 3 -qO- http://10.77.0.1:8082
^ok$
$ ! fleetctl exec shop-web -- wget -T 2 -qO- http://$(docker inspect -f '{{.NetworkSettings.IPAddress}}' closed)
$ iptables -I DOCKER-USER -i podman+ -j DROP && ! strake status >advice && cat advice
^Problem: firewall on m1: .*iptables chain FORWARD blocks packets from podman-\w+ to eth0
$ `+followAdvice+` && strake status && fleetctl exec shop-web -- wget -T 3 -qO- http://db
^ok$
$ strake leave --force && ! iptables -S | grep 'podman bridges'`)
}
