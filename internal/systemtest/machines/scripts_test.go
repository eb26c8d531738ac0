//go:build linux

package machines_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// This file tests behavior that scripts for fleet and flannel rely on.

func TestTheJournalOfAGlobalUnitNeedsOnlyOneMachine(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	m := machines[0]
	awaitOutput(t, m, "fleetctl list-machines --no-legend | wc -l", "3")
	write(t, m, "/root/all.service", hello+"Global=true\n")
	write(t, m, "/root/far.service", "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nMachineID="+run(t, machines[1], "cat /etc/machine-id"))
	run(t, m, "cd /root && fleetctl start all far")
	awaitOutput(t, m, "fleetctl journal all | grep -c ': hello$'", "3")
	run(t, m, "fleetctl journal all")

	// By default, fleetd serves no API for other machines.
	for _, m := range machines[1:] {
		run(t, m, "sed -i /^listen/d /etc/fleet/fleet.conf && systemctl restart fleet")
	}
	awaitOutput(t, m, "fleetctl journal all 2>&1 | grep -c 'set --listen'", "2")
	transcript(t, m, `
$ fleetctl journal all
: hello$
^Error reading journal of all.service on .*/10.77.0.3: .*set --listen there
^WARNING: The journal of all.service is incomplete: read 1 of 3 machines.$
$ fleetctl journal --output=verbose all
MESSAGE=hello$
read 1 of 3 machines
$ ! fleetctl journal all far
$ ! fleetctl journal --output=verbose all far
`)
}

func TestDeletedUnitFilesComeBack(t *testing.T) {
	t.Parallel()
	m := bootFleet(t)
	write(t, m, "/root/once.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo ran >>/root/runs'\n")
	run(t, m, "cd /root && cp hello.service idle.service && fleetctl load idle && fleetctl start hello once")
	awaitOutput(t, m, "cat /root/runs", "ran")
	const state = "(cat /run/fleet/units/* /root/runs; ls /run/fleet/units/.started; systemctl show -p MainPID,LoadState,NeedDaemonReload hello idle;" +
		" fleetctl list-units --fields=unit,load) 2>&1"
	before := strings.TrimSpace(run(t, m, state))
	for _, damage := range []string{
		"rm /run/fleet/units/hello.service",
		"rm /run/fleet/units/* && systemctl daemon-reload",
		"rm -r /run/fleet/units",
		"systemctl restart fleet && rm /run/fleet/units/*",
		"systemctl stop fleet && rm /run/fleet/units/hello.service && systemctl start fleet",
	} {
		t.Log(damage)
		run(t, m, damage)
		awaitOutput(t, m, state, before)
	}
	run(t, m, "rm /run/fleet/units/* && fleetctl start idle && systemctl is-active idle")
	run(t, m, "rm /run/fleet/units/* && fleetctl destroy hello idle once")
	awaitOutput(t, m, "ls /run/fleet/units /run/systemd/system | grep -E 'hello|idle|once'; systemctl is-active hello", "inactive")
}

func TestFleetctlSaysThatEtcdIsUnavailable(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	m := machines[0]
	awaitOutput(t, m, "fleetctl list-machines --no-legend | wc -l", "3")
	const check = `for c in list-machines list-units list-unit-files {start,stop,unload,restart,destroy,cat,status,journal,explain,ssh}' hello' 'drain a' rebalance;` +
		` do { out=$(fleetctl $c 2>&1); [[ $?$out = 1*'Error 503: fleet server unable to communicate with etcd'* ]] || echo "$c: $out"; } & done; wait`
	run(t, machines[1], "systemctl stop etcd")
	run(t, machines[2], "systemctl stop etcd")
	for _, fault := range []string{": no quorum", "systemctl kill --signal=STOP etcd", "systemctl stop etcd"} {
		transcript(t, m, "\n$ "+fault+"; "+check+"\n\\A\\z")
	}
}

func TestMkDockerOptsIsInstalled(t *testing.T) {
	t.Parallel()
	transcript(t, boot(t, machinelab.Config{
		Tree:  installed(t),
		Files: map[string]machinelab.File{"/root/subnet.env": {Content: "FLANNEL_SUBNET=10.1.7.1/24\nFLANNEL_MTU=1472\nFLANNEL_IPMASQ=true\n"}},
	}), `
$ install -D -t /run/flannel subnet.env && mk-docker-opts.sh && mk-docker-opts -d opts && cmp opts /run/docker_opts.env && cat opts
^DOCKER_OPTS=" --bip=10.1.7.1/24 --ip-masq=false --mtu=1472"$
$ rm /usr/bin/mk-docker-opts* && strake install && mk-docker-opts.sh && mk-docker-opts
`)
}
