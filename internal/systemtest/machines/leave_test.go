//go:build linux

package machines_test

import (
	"strings"
	"testing"
)

// describeHost prints all that a node can change on a host, except its programs and its settings. It leaves
// out the files in which systemd and Podman keep their own state.
const describeHost = `
nft --stateless list ruleset
ip -br link | awk '{print $1}'
ip -o address | awk '$3 == "inet" {print $2, $4}'
ip route; ip rule
systemctl list-units --plain --no-legend --type=service,socket,timer,path,mount | awk '{print $1, $3}'
systemctl list-unit-files --no-legend | awk '{print $1, $2}'
podman ps -a --format '{{.Names}}'; podman network ls --format '{{.Name}}'
find /run -regextype posix-extended -regex '/run/(log|udev|containers|crun|libpod|lock|netns|systemd/(units|journal|propagate|inhibit|resolve|transient))' -prune -o -print | sort
find /etc/systemd /usr/local/lib/systemd/system/* /var/lib/strake* 2>/dev/null | sort
`

func TestLeaveRestoresTheHost(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, "")
	m1, m3 := r.machines[0], r.machines[2]
	write(t, m3, "/root/describe", describeHost)
	run(t, m3, "podman run --rm -p 8080:80 localhost/web /bin/busybox true") // Podman keeps its tables
	run(t, m3, "systemctl daemon-reload; sh /root/describe >/root/before; true")

	r.form()
	r.ownCertificate()
	write(t, m1, "/root/shop/web@.container", servedWeb+"Prefer=hostname=m3\n")
	write(t, m1, "/root/shop/db.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nAtMostOnce=yes\nSecrets=db-password\nPrefer=hostname=m3\nHealthGrace=1s\n")
	write(t, m1, "/root/shop/back.network", "[Network]\nDriver=overlay\n")
	write(t, m1, "/root/shop/cache.container", "[Container]\nImage=localhost/web\nRunInit=yes\nNetwork=back.network\n[X-Fleet]\nPrefer=hostname=m3\nHealthGrace=1s\n")
	run(t, m1, setSecret+" && fleetctl apply /root/shop && fleetctl scale web=1")
	const units = "fleetctl list-units --no-legend --fields=unit,host | grep -v 'ingress\\|network'"
	awaitOutput(t, m1, units+" | grep -c m3", "3")
	r.awaitGreen(m1)
	awaitOutput(t, m3, "nft list tables | grep -c strake; grep -rl 'PRIVATE KEY' /run/strake-services | head -1 | wc -l", "1\n1")

	run(t, m3, "strake leave")
	awaitOutput(t, m3, "sh /root/describe | diff /root/before -; true", "") // a floating address expires
	transcript(t, m1, `
$ eventually fleetctl events
machine-down .* m3 was removed from the cluster
$ ! fleetctl events | grep machine-lost`)

	moved := run(t, m1, units)
	r.join(m3, m1)
	r.awaitGreen(m1)
	transcript(t, m1, "\n$ strake status\n^m3 .* up ")
	if got := run(t, m1, units); got != moved || strings.Contains(got, "m3") {
		t.Errorf("after the second join of m3, the units are\n%swant them where they were:\n%s", got, moved)
	}
}

func TestALeaveEndsWhenTheCopiesAreCurrent(t *testing.T) {
	s := bootPools(t, 3, quickCopies)
	s.form()
	m := s.unpack("copies.txtar")
	run(t, s.machines[1], "mkdir /srv/shop")
	transcript(t, m, `
$ fleetctl cordon m1 && fleetctl apply shop
$ eventually fleetctl volume list
^rows\s+m2\s.*m3 \(current`)
	transcript(t, s.machines[1], `
$ podman exec db sh -c 'busybox head -c 20000000 /dev/urandom >/rows/big; echo last >/rows/mine'`)
	run(t, m, "sed -i '/^Image/a Environment=V=2' /root/shop/db.container && fleetctl apply /root/shop")
	out := run(t, s.machines[1], "strake leave 2>&1")
	t.Log(out)
	write(t, m, "/root/out", out)
	transcript(t, m, `
$ fleetctl volume list && cat out
^rows\s+m3\s.*m1 \(current
^Waiting for the copy of volume \S+ on m1
^The recovery point \S+ of volume \S+ stays behind: the data on m2 from before the update
^If a DNS record or a balancer has an address of m2
$ fleetctl volume export rows | tar -xO ./mine
^last$
$ ! strake leave
has Copies=2, and the other machines can hold 1\n.* strake leave --fewer-copies$`)
}
