//go:build linux

package machines_test

import (
	"fmt"
	"testing"
)

// awaitAnswers waits until the container of a unit gets these words from the named hosts.
func (s *site) awaitAnswers(unit, container, hosts, want string) {
	s.Helper()
	ask := fmt.Sprintf("for host in %s; do podman exec %s busybox timeout 5 wget -q -O - $host 2>/dev/null || echo none; done | xargs", hosts, container)
	awaitOutput(s.T, s.machines[s.indexOf(unit)], ask, want)
}

func TestOneLineSpreadsAnApplication(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m := s.unpack("spread.txtar")
	const countMachines = "fleetctl list-units --no-legend --fields=machine | sort -u | wc -l"
	shopWorks := func() {
		t.Helper()
		s.awaitAnswers("front", "front", "db systemd-db cache", "shop-db shop-db cache")
		s.awaitAnswers("cache", "systemd-store", "front db", "ok shop-db")
	}
	transcript(t, m, `
$ fleetctl apply shop && fleetctl explain front.container && `+countMachines+`
need one machine because of Network=shop.network; .* set Driver=overlay in shop.network
^1$`)
	shopWorks()
	transcript(t, m, `
$ echo Driver=overlay >>shop/shop.network && fleetctl apply shop >out 2>&1; cat out; ! grep 'WARNING\|Error' out
^rollout of db.container complete$
$ ! fleetctl explain front.container db.container cache.pod | grep 'need one machine'
$ fleetctl rebalance && `+countMachines+`
^3$`)
	shopWorks()

	// Each application has its own db, also while the other one is on the same machine.
	run(t, m, "cd /root && fleetctl apply blog")
	s.awaitAnswers("blog.container", "systemd-blog", "db cache", "blog-db none")
	s.awaitAnswers("blog-db", "systemd-blog-db", "systemd-blog 10.77.0.2:8080", "ok ok")
	shopWorks()
	transcript(t, m, `
$ echo ContainerName=db >name && sed -i '/^Image/r name' blog/blog-db.container && ! fleetctl apply blog
blog-db.container: line 3: db is the name of the container of blog-db.container
$ fleetctl stop db.container`)
	s.awaitAnswers("front", "front", "db", "none")
	run(t, m, "fleetctl start db.container")
	shopWorks()

	// The names follow a restart behind the back of the cluster, and a move.
	s.on("db", "systemctl restart db strake", "")
	shopWorks()
	run(t, m, fmt.Sprintf("fleetctl destroy blog.container blog-db.container && fleetctl drain m%d && fleetctl uncordon m%[1]d", s.indexOf("db")+1))
	shopWorks()

	transcript(t, m, `
$ strake status && sed -i /Driver/d shop/shop.network && fleetctl apply shop
$ eventually `+countMachines+`
^1$`)
	shopWorks()
}

func TestContainersOnTheFlannelNetworkFindEachOther(t *testing.T) {
	s := bootSite(t, 2, calm)
	run(t, s.machines[0], "/root/strake up")
	s.join(s.machines[1], s.machines[0])
	m := s.unpack("spread.txtar")
	write(t, m, "/root/peers/flannel.network", example(t, "units/flannel.network"))
	run(t, m, "cd /root && fleetctl apply blog && fleetctl apply peers && fleetctl scale peer=2")
	s.awaitAnswers("peer@1", "systemd-peer_1", "systemd-peer_2 peer db", "m2 m1 none")
	s.awaitAnswers("peer@2", "systemd-peer_2", "systemd-peer_1 peer", "m1 m2")
	s.awaitAnswers("blog.container", "systemd-blog", "db", "blog-db")
}

func TestScaleAndTheRolloutOfATemplate(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m := s.unpack("spread.txtar")
	const instances = "systemd-web_1 systemd-web_2 systemd-web_3 systemd-web_4"
	run(t, m, "cd /root && fleetctl apply farm && fleetctl scale web=3")
	s.awaitAnswers("client", "systemd-client", instances, "1-v1 2-v1 3-v1 none")
	s.on("client", "podman exec systemd-client busybox nslookup -type=a web.systemd-farm.net.strake.internal | grep -c '^Name'", "3")
	transcript(t, m, `
$ sed -i s/VERSION=1/VERSION=2/ farm/web@.container && fleetctl apply --prune farm
^replace web@3.container$
^submit web@.container$
$ sed -i s/VERSION=2/VERSION=bad/ farm/web@.container && ! fleetctl apply farm
^rollout of web@1.container failed
$ fleetctl scale web=4`)
	s.awaitAnswers("client", "systemd-client", instances, "1-v2 2-v2 3-v2 4-v2")
	s.on("web@4", "podman exec systemd-web_4 sh -c 'echo mine >/files/a'", "")
	transcript(t, m, `
$ fleetctl scale web=0
^Data stays on m.: podman volume files-4$`)
	for _, m := range s.machines {
		if out := run(t, m, "podman ps --quiet --filter name=web"); out != "" {
			t.Errorf("these containers run after scale has ended: %s", out)
		}
	}
	run(t, m, "fleetctl scale web=4")
	s.on("web@4", "podman exec systemd-web_4 busybox cat /files/a", "mine")
}
