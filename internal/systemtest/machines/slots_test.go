//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

func TestANewVersionStartsOnceAndGetsAllThatItsUnitHas(t *testing.T) {
	t.Parallel()
	r := bootRented(t, "", []netlab.Access{netlab.Public}, withLoopDevices, withImages(t))
	m := r.unpack("slots.txtar")
	run(t, m, "/root/strake up")
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := m.Run(context.Background(), "", "sh", "-c", "journalctl -o short-precise -u strake -u wiki-web -n 80 | cut -c-250") // it may be off
			t.Log(log)
		}
	})
	run(t, m, "podman load -q </images/servers.tar && podman load -q </images/python.tar")
	run(t, m, "strake https --all-machines")
	for _, name := range []string{"wiki", "front", "plain"} {
		run(t, m, strings.ReplaceAll(setOwnCertificate, shopName, name+".example.com"))
	}
	run(t, m, "cd /root && REV=0 fleetctl apply wiki")
	wantVersion := func(when string, version int) {
		t.Helper()
		transcript(t, m, fmt.Sprintf("\n$ %s bash ask.sh 2>&1 | cut -d' ' -f1,2 | uniq -c\n\\A *11 version %d$", when, version))
	}
	wantVersion("", 0)

	run(t, m, "systemd-run --unit=poll bash /root/poll.sh")
	for version := 1; version <= 3; version++ {
		transcript(t, m, fmt.Sprintf("\n$ REV=%d fleetctl apply wiki\n^  start-first, ", version))
		wantVersion("", version)
	}
	transcript(t, m, `
$ touch stop; while systemctl is-active -q poll; do sleep 0.1; done; cut -d' ' -f1 polled | sort -u
\Aversion\n\z
$ fleetctl logs wiki-web | grep -o 'entry point of .*' | xargs
^entry point of 0 entry point of 1 entry point of 2 entry point of 3$
$ journalctl -u wiki-web -o cat | grep -c 'entry point of'
^4$
$ for flags in '' '--tail 1' '--grep ERROR.*id=42' '--since 1h --tail 1'; do fleetctl logs --no-log-prefix $flags wiki-tool | wc -c; done | xargs
^20019 20013 20013 20013$
$ eventually podman ps --all --format '{{.Names}}' | sort | xargs
^wiki-front-1 wiki-tool-1 wiki-web-1$
$ strake status
^Everything runs as desired`)
	r.expectOutside("http://203.0.113.1:8080", `^version 3 for 198\.51\.100\.1`)

	t.Log("each restart keeps the container")
	run(t, m, "podman exec wiki-web-1 touch /written")
	for _, restart := range []string{"fleetctl restart wiki-web", "podman kill wiki-web-1; sleep 1", "systemctl restart wiki-web", "podman network reload --all"} {
		run(t, m, restart)
		wantVersion("eventually", 3)
		run(t, m, "podman exec wiki-web-1 test -e /written")
	}
	r.powerOff(0)
	r.powerOn(0)
	wantVersion("eventually", 3)
	run(t, m, "podman exec wiki-web-1 test -e /written")

	t.Log("a version that stops first leaves the slot")
	transcript(t, m, `
$ eventually strake status
^Everything runs as desired
$ cp stop-first.yaml wiki/compose.override.yaml && REV=4 fleetctl apply wiki
^  stop-first, `)
	wantVersion("", 4)

	t.Log("a Quadlet file with a dependent")
	transcript(t, m, `
$ cp wiki/app/web.py plain && fleetctl apply plain
$ for v in 1 2; do sed -i s/REV=.*/REV=$v/ plain/app.container && fleetctl apply plain; done
^  start-first, 
$ podman exec systemd-worker python3 -c "import urllib.request as r; print(r.urlopen('http://app:8000').read())"; curl -sS 127.0.0.1:9090
^b'version 2 
^version 2 
$ journalctl -u app -o cat | grep -c 'entry point of'
^3$
$ strake status
^Everything runs as desired
$ fleetctl destroy worker.container app.container && ! curl -sS -m 3 127.0.0.1:9090
Failed to connect
$ rm wiki/compose.override.yaml && REV=5 fleetctl apply wiki && fleetctl destroy --yes wiki-front wiki-web wiki-tool
$ eventually podman ps --all --quiet | wc -l; ls -A /var/lib/fleet/data/.slots | wc -l; nft list ruleset | grep -c 'dport 8080'; true
\A0\n0\n0$`)
}
