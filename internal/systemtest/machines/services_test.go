//go:build linux

package machines_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const servedWeb = `[Container]
Image=localhost/web
RunInit=yes
PublishPort=8080:80
[X-Fleet]
HealthGrace=3s
Expose=` + floatingAddr + `:81
Host=` + shopName + "\n"

// openShop forms a cluster, and runs instances of servedWeb under load, and db.service with guardedUnit.
func openShop(t *testing.T, instances int, config string) (*rack, *load) {
	t.Parallel()
	r := bootRack(t, 3, config)
	r.deployShop(instances, guardedUnit)
	return r, r.startClients(byPort, byName)
}

func (r *rack) deployShop(instances int, db string) {
	r.form()
	t, m := r.T, r.machines[0]
	transcript(t, m, "\n$ eventually strake status\n^Cluster level: [3-9]")
	r.ownCertificate()
	write(t, m, "/root/shop/web@.container", servedWeb)
	write(t, m, "/root/shop/db.service", db)
	run(t, m, fmt.Sprint("fleetctl apply /root/shop && fleetctl scale web=", instances))
	r.awaitGreen(m)
}

// wantCopies checks how many copies of db.service have run so far, and returns the last two.
func (r *rack) wantCopies(event string, want int) (old, last life) {
	r.Helper()
	all := r.lives()
	if len(all) != want {
		r.Fatalf("%s: db.service has had the copies %+v, want %d", event, all, want)
	}
	return all[max(0, want-2)], all[want-1]
}

// reboot runs a command that leads to a reboot, and waits until the machine is back with its units.
func (r *rack) reboot(m *machinelab.Machine, command string) {
	run(r.T, m, "touch /run/old && "+command)
	awaitOutput(r.T, m, "test ! -e /run/old && strake status >/tmp/status && grep -c '^m.  .*  up  ' /tmp/status", "3")
}

// These are no subtests, because parallel subtests start only after all other tests, and these take longest.
func TestPlannedWorkLosesNoRequestToOneInstance(t *testing.T)    { plannedWork(t, 1) }
func TestPlannedWorkLosesNoRequestToThreeInstances(t *testing.T) { plannedWork(t, 3) }

func plannedWork(t *testing.T, instances int) {
	r, l := openShop(t, instances, patient+"reboot: {windows: ''}\n")
	m := r.machines[0]
	for _, step := range [][2]string{
		{"rollout", "sed -i '/^Image/a Environment=V=2' shop/web@.container && fleetctl apply shop"},
		{"bad rollout", `cp -r shop bad && sed -i 's/Grace=3s/Grace=20s/; /^Image/a Exec=sh -c "httpd -h /www; /bin/busybox sleep 2"' bad/web@.container && ! fleetctl apply bad`},
		{"scaling", fmt.Sprint("fleetctl scale web=2 && fleetctl scale web=", instances)},
		{"upgrade", "(cat strake; echo 2) >strake2 && chmod +x strake2 && ./strake2 upgrade"},
	} {
		run(t, m, "cd /root && "+step[1])
		r.awaitGreen(m)
		l.wantNoLoss(step[0])
	}
	run(t, m, "cd /root && sed -i s/V=2/V=3/ shop/web@.container && fleetctl start --replace --no-block shop/web@1.container")
	for _, m := range r.machines { // one of them has the engine
		run(t, m, "sleep 2 && systemctl kill --kill-whom=main -s KILL strake && sleep 3")
	}
	transcript(t, m, "\n$ eventually fleetctl rollout status && strake status\n^web@1.container.*complete")
	if got := r.each(func(_ int, m *machinelab.Machine) float64 { return number(t, run(t, m, "podman ps -q | wc -l")) }); got[0]+got[1]+got[2] != float64(instances) {
		t.Errorf("got %v containers, want %d in all", got, instances)
	}
	l.wantNoLoss("kill -9 of each daemon in a rollout")
	r.wantCopies("upgrade and kill -9", 1)

	holder := r.holder()
	run(t, m, fmt.Sprint("fleetctl drain m", holder+1, " || test ", instances, " = 3")) // a third instance has no room
	// A drain waits for the units, not for the address.
	r.holder(holder)
	if r.holder() == holder {
		t.Errorf("m%d keeps the address after its drain", holder+1)
	}
	run(t, m, fmt.Sprint("fleetctl uncordon m", holder+1))
	l.wantNoLoss("drain of the holder")

	r.reboot(r.machines[r.indexOf("web@1.container")], "touch /run/reboot-required")
	l.wantNoLoss("coordinated reboot")
	if instances > 1 {
		r.reboot(r.machines[r.holder()], "systemctl --no-block reboot")
		l.wantNoLoss("plain reboot of the holder")
	}
	r.lives()
}

// gatherOnLeader drains the other machines for a moment, so that the leader of the store has the address
// and db.service. It returns its index.
func (r *rack) gatherOnLeader() int {
	m := r.machines[0]
	leader := strings.TrimSpace(run(r.T, m, `etcdctl member list | sed -n 's/.*name=\(m.\).*isLeader=true/\1/p'`))
	run(r.T, m, "for m in m1 m2 m3; do test $m = "+leader+" || fleetctl cordon $m; done")
	run(r.T, m, "for m in m1 m2 m3; do test $m = "+leader+" || fleetctl drain $m; done; fleetctl uncordon m1 m2 m3") // the instances of web have no room
	i := int(leader[1] - '1')
	if r.awaitGreen(m); r.holder() != i || r.indexOf("db.service") != i {
		r.Fatalf("%s lacks the address or db.service:\n%s", leader, run(r.T, m, "strake status"))
	}
	return i
}

func TestServicesSurviveTheLossOfTheirMachine(t *testing.T) {
	r, l := openShop(t, 3, "reboot: {enabled: false}\n")
	for _, fault := range []struct {
		name       string
		begin, end func(i int)
	}{
		{"power cut", r.powerOff, r.powerOn},
		{"cut cable", func(i int) { r.setCut(i, true) }, func(i int) { r.setCut(i, false) }},
		{
			"frozen daemon",
			func(i int) { run(t, r.machines[i], "systemctl kill --kill-whom=main -s STOP strake") },
			func(i int) { run(t, r.machines[i], "systemctl kill --kill-whom=main -s CONT strake") },
		},
	} {
		holder := r.gatherOnLeader()
		other := r.machines[(holder+1)%3]
		copies := len(r.lives())
		l.wantNoLoss("before the " + fault.name)

		crash, crashed := time.Now(), uptime(t)
		if fault.begin(holder); fault.name == "frozen daemon" {
			crash = crash.Add(10 * time.Second) // the lifetime of the address
		}
		transcript(t, other, fmt.Sprintf("\n$ eventually fleetctl list-units --fields=unit,host,active | grep db.service | grep -v m%d\n\\sactive", holder+1))
		l.wantOneGap(fault.name+" of the holder", crash)
		successor := r.holder(holder)

		fault.end(holder)
		r.awaitGreen(other)
		if l.wantNoLoss("return after the " + fault.name); r.holder() != successor {
			t.Errorf("the address has moved again after the %s", fault.name)
		}
		old, next := r.wantCopies(fault.name, copies+1)
		if t.Logf("%s: db.service ends after %.1f s, and starts on %s after %.1f s", fault.name, old.end-crashed, next.machine, next.begin-crashed); old.end-crashed > 19 {
			t.Errorf("%s: the old copy has outlived its guard", fault.name)
		}
	}

	// A machine with nothing but an instance.
	i := 0
	for i == r.holder() || i == r.indexOf("db.service") {
		i++
	}
	copies, crash := len(r.lives()), time.Now()
	r.powerOff(i)
	transcript(t, r.machines[(i+1)%3], "\n$ eventually ! strake status\n^web@.*unplaced")
	l.wantOneGap("power cut of another machine", crash)
	r.powerOn(i)
	r.awaitGreen(r.machines[i])
	r.wantCopies("power cut of another machine", copies)

	// A new unit of the same name waits for the lease of a machine that is cut off.
	i = r.indexOf("db.service")
	other := r.machines[(i+1)%3]
	write(t, other, "/root/db.service", guardedUnit+fmt.Sprintf("Require=hostname!=m%d\n", i+1))
	r.setCut(i, true)
	transcript(t, other, fmt.Sprintf(`
$ until fleetctl --no-block destroy db.service; do sleep 0.2; done; fleetctl start --no-block db.service
$ eventually ! strake status
db.service: waits for its lease on m.: m%[1]d has the lease
$ eventually fleetctl list-units --fields=unit,host,active | grep db.service | grep -v m%[1]d
\sactive`, i+1))
	r.setCut(i, false)
	r.wantCopies("destroy and start", copies+1)
}

func TestAGuardedUnitStartsWhereSystemdReloadsSlowly(t *testing.T) {
	s := bootSite(t, 1, patient)
	m := s.machines[0]
	write(t, m, "/etc/systemd/system-generators/slow", "#!/bin/sh\nexec sleep 4\n")
	write(t, m, "/root/db.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nAtMostOnce=yes\n")
	transcript(t, m, `
$ /root/strake up
$ eventually strake status
^Cluster level: [3-9]
$ chmod +x /etc/systemd/system-generators/slow && fleetctl start --no-block db.service
$ eventually systemctl is-active db.service`)
}

func TestServicesNeedNoQuorumAndNoDaemon(t *testing.T) {
	r, l := openShop(t, 3, patient+"reboot: {enabled: false}\n")
	for _, m := range r.machines { // one of them leads
		run(t, m, "systemctl kill --kill-whom=main -s KILL strake && busybox nslookup -type=a -timeout=20 -retry=1 web.strake.internal 127.0.0.153")
		r.awaitGreen(m)
	}
	l.wantNoLoss("kill -9 of each daemon")
	r.wantCopies("kill -9 of each daemon", 1)

	holder := r.holder()
	m := r.machines[holder]
	web := "$(podman ps --format '{{.Names}}')"
	for _, step := range [][2]string{
		{"flush", "nft flush ruleset"},
		{"new address of a container", "podman network reload " + web + " && systemctl restart $(podman inspect -f '{{.Config.Labels.PODMAN_SYSTEMD_UNIT}}' " + web + ")"},
	} {
		run(t, m, step[1])
		l.wantOneGap(step[0], time.Now())
		r.awaitGreen(m)
	}

	holder = r.holder()
	blockStore := func(verb string) {
		for _, m := range r.machines {
			run(t, m, "nft '"+verb+"'")
		}
	}
	blockStore("table inet lab { chain in { type filter hook input priority 0; iifname eth0 tcp dport { 2379, 2380 } drop; }; }")
	db := r.machines[strings.IndexByte("123", r.lives()[0].machine[1])]
	awaitOutput(t, db, "systemctl is-active db | grep -c activ[ea]$ -w", "0")
	l.wantNoLoss("no quorum")
	for _, m := range r.machines {
		run(t, m, "systemctl restart strake")
	}
	time.Sleep(15 * time.Second) // longer than the lifetime of the address
	l.wantNoLoss("restart of the daemons without a quorum")
	crash := time.Now()
	r.setCut(holder, true)
	l.wantOneGap("loss of the holder without a quorum", crash)

	r.setCut(holder, false)
	blockStore("delete table inet lab")
	r.awaitGreen(m)
	l.wantNoLoss("return of the quorum")
	r.wantCopies("return of the quorum", 2)
}

func TestADaemonRenewsItsAddressWhileItStops(t *testing.T) {
	t.Parallel()
	m := bootRack(t, 1, calm+"store: {election-timeout: 3s}\n").machines[0]
	write(t, m, "/root/app/web.service", "[Service]\nExecStart=/bin/busybox httpd -f -p 8080\n[X-Fleet]\nHealthGrace=1s\nPorts=8080\nExpose="+floatingAddr+":80\n")
	// Without the store, the engine delays the stop for five seconds. The address is due every two.
	transcript(t, m, `
$ ./strake up
$ eventually strake status
^Cluster level: [3-9]
$ fleetctl apply app
$ eventually strake status
$ systemd-run -p Type=exec -p StandardOutput=append:/root/renewals ip -o monitor address
$ nft 'table inet lab { chain in { type filter hook input priority 0; tcp dport 2379 drop; }; }'
$ : >renewals && systemctl stop strake && grep -v ^Deleted renewals
inet `+floatingAddr+`/`)
}

func TestTwoMachinesServeWithoutTheirWitness(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, calm)
	m := r.machines[0]
	run(t, m, "/root/strake up")
	r.join(r.machines[1], m)
	write(t, m, "/root/shop/db.service", guardedUnit)
	write(t, m, "/root/shop/web@.service", "[Service]\nExecStart=/bin/busybox httpd -f -p ${PORT0} -h /tmp/image/www\n[X-Fleet]\nPorts=dynamic:1\nConflicts=web@*\nExpose="+floatingAddr+":81 82\n")
	transcript(t, m, `
$ eventually strake status
^Cluster level: [3-9]
$ fleetctl apply shop && fleetctl scale web=2 && strake status
db.service: line 6: with two machines and no witness
^Warning: db.service has AtMostOnce=`)
	run(t, r.machines[2], "/root/"+strings.TrimSpace(run(t, m, "strake token"))+" --witness")
	transcript(t, m, "\n$ eventually strake status\n^m3 .* member, witness")
	l := r.startClients(byPort, "http://10.77.0.2:82/cgi-bin/order")
	r.powerOff(2)
	time.Sleep(20 * time.Second) // a whole lease
	l.wantNoLoss("power cut of the witness")
	r.powerOn(2)
	r.wantCopies("power cut of the witness", 1)
}

func TestTheStatusNamesWhyAServiceIsNotServed(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 1, calm)
	m := r.machines[0]
	for name, options := range map[string]string{
		"used": "8001\nExpose=" + outsideAddr + ":80", "far": "8002\nExpose=10.78.0.1:80", "taken": "8003\nExpose=2222", "named": "8004\nHost=" + shopName,
	} {
		write(t, m, "/root/"+name+".service", "[Service]\nExecStart=/bin/busybox httpd -f -p "+options[:4]+"\n[X-Fleet]\nHealthGrace=1s\nPorts="+options+"\n")
	}
	write(t, m, "/root/wrong/a.service", "[Service]\nExecStart=/bin/sleep infinity\n")
	write(t, m, "/root/wrong/b.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nPorts=80\nHost="+shopName+"\n")
	transcript(t, m, `
$ ./strake up && systemd-run busybox httpd -f -p 2222 && mv /usr/sbin/haproxy /root
$ eventually strake status
^Cluster level: [3-9]
$ mkdir dry && cp far.service named.service dry && fleetctl apply -n dry
far.service: line 6: no client can reach 10.78.0.1
named.service: line 6: no client can reach the unit until you run strake https
$ fleetctl start used far taken named
$ eventually ! strake status
^Problem: no machine holds the address `+outsideAddr+`: m1 reports: .*02:00:00:00:00:01
^Problem: no machine holds the address 10.78.0.1: it is in the subnet of no machine
^Problem: \*:2222 on m1: a local program already listens
^Problem: https://`+shopName+` is not served: HTTPS is off
^\*:2222 +all machines +- +taken.service on m1:8003$
$ mkdir busy && cp used.service busy && ! fleetctl apply busy
the units run, but no machine holds the address `+outsideAddr+`: m1 reports: the address is in use
$ nft 'table inet lab { chain in { type filter hook input priority 0; tcp dport 2222 drop; }; }' && ! strake status
^Warning: \*:2222 of taken is open to all clients: on m1, nftables chain inet lab in blocks TCP port 2222
$ echo AllowFrom=10.77.0.0/24 >>taken.service && fleetctl start --replace taken.service
$ eventually ! strake status >out && ! grep 'open to all' out
$ ! fleetctl apply wrong && ! fleetctl cat a.service
b.service: line 5: Host is not possible: https://`+shopName+` belongs to named.service
$ fleetctl destroy used far taken && ! strake https `+floatingAddr+` && ! fleetctl cat ingress.service
install the package haproxy on m1
$ mv haproxy /usr/sbin && ! strake https 10.78.0.1
10.78.0.1 is in the subnet of no machine
$ strake https `+floatingAddr+` --acme admin@example.com --acme-directory https://127.0.0.1:14000/dir
$ eventually ! strake status
^Problem: the order of the certificate of `+shopName+` has failed: .*connection refused
^`+floatingAddr+`:443 +m1 +- +m1:10443$
$ curl -sk -o /dev/null -w '%{http_code}' https://`+shopName+`/absent
^404$
$ mkdir only && mv named.service only && fleetctl apply --prune only && fleetctl cat ingress.service
$ strake https --off && fleetctl destroy named
$ eventually strake status && ! nft list table ip strake && ! ip -o address | grep -F `+floatingAddr)
}

func TestAnIPv6AddressNeedsAUnitThatListensThere(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 1, calm)
	m := r.machines[0]
	const web = "[Container]\nImage=localhost/web\nRunInit=yes\nPublishPort=8080:80\n%s[X-Fleet]\nHealthGrace=1s\nHealthTimeout=10s\nExpose=[fd77::10]:80\n"
	write(t, m, "/root/old/web.container", fmt.Sprintf(web, ""))
	write(t, m, "/root/new/web.container", fmt.Sprintf(web, "Network=both.network\n"))
	write(t, m, "/root/new/both.network", "[Network]\nIPv6=true\n")
	transcript(t, m, `
$ ip address add fd77::1/64 dev eth0 nodad && ./strake up
$ eventually strake status
^Cluster level: [3-9]
$ ! fleetctl apply old && ! fleetctl status web.container
other machines cannot connect.*\[fd77::1\]:8080
$ fleetctl destroy web.container && fleetctl apply new
$ eventually strake status`)
	client, err := r.outside.Start(exec.Command("sh", "-ec", "ip address add fd77::fe/64 dev eth0 nodad; curl -gfs -m 5 --retry 20 --retry-all-errors --retry-delay 1 'http://[fd77::10]/cgi-bin/order'"), nil)
	ok(t, err)
	<-client.Done()
	ok(t, client.Err())
}

func TestAGuardKillsContainersAndPodsWithoutTheDaemon(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 1, calm)
	m := r.machines[0]
	const stubborn = "[Container]\nImage=localhost/web\nStopTimeout=80\n" // its first process ignores SIGTERM
	write(t, m, "/root/app/one.container", stubborn+"[Service]\nRestart=always\n[X-Fleet]\nAtMostOnce=yes\n")
	write(t, m, "/root/app/two.pod", "[Pod]\n[X-Fleet]\nAtMostOnce=yes\n")
	write(t, m, "/root/app/member.container", stubborn+"Pod=two.pod\n")
	const processes = "pgrep -c -x httpd"
	transcript(t, m, `
$ ./strake up
$ eventually strake status
^Cluster level: [3-9]
$ fleetctl apply app && systemctl daemon-reexec && sleep 3 && `+processes+`
^2$`)
	run(t, m, "systemctl kill -s STOP strake-leases && systemctl kill --kill-whom=main -s STOP strake")
	transcript(t, m, `
$ sleep 20; `+processes+`; ! systemctl start one
^0$
$ systemctl kill -s CONT strake-leases; systemctl kill --kill-whom=main -s CONT strake
$ eventually strake status && `+processes+`
^2$`)
	// Now the guard of the container hangs, instead of the check of all guards.
	run(t, m, "systemctl kill --kill-whom=main -s STOP strake && sleep 11 && systemctl kill --kill-whom=main -s STOP strake-lease@one.container.service")
	transcript(t, m, `
$ sleep 9; `+processes+`; ! systemctl start one
^0$
$ systemctl kill --kill-whom=main -s CONT strake
$ eventually strake status && `+processes+`
^2$`)
}
