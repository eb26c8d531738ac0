//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// limited returns a context for one step of a test.
func limited(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	t.Cleanup(cancel)
	return ctx
}

// openCluster returns a cluster without machines.
func openCluster(t *testing.T, tls bool) *machinelab.Cluster {
	cfg := machinelab.ClusterConfig{Members: 3, Root: debianRoot(t), Tree: installed(t), TLS: tls}
	c, err := machinelab.OpenCluster(limited(t), cfg)
	ok(t, err)
	t.Cleanup(c.Close)
	return c
}

// The times in docs/measurements.md are from this command:
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -v -run LifeOfAPlainCluster -measure 1m
func TestTheLifeOfAPlainCluster(t *testing.T) {
	t.Parallel()
	lifeOfACluster(t, openCluster(t, false), "http")
}

func TestTheLifeOfAClusterWithTLS(t *testing.T) {
	t.Parallel()
	lifeOfACluster(t, openCluster(t, true), "https")
}

func lifeOfACluster(t *testing.T, c *machinelab.Cluster, scheme string) {
	phase := func(name string, f func()) {
		start := time.Now()
		f()
		t.Logf("%5.1f s  %s", time.Since(start).Seconds(), name)
	}
	phase("boot until the cluster has formed", func() { ok(t, c.Add(limited(t), 3)) })
	m := c.Machines[0]
	awaitOutput(t, m, "systemctl is-system-running; systemctl --failed --no-legend", "running")
	awaitOutput(t, m, "etcdctl cluster-health | grep -c 'is healthy: .* "+scheme+"://'", "3")
	if scheme == "https" {
		run(t, m, `for port in 2379 2380 4001 49153; do ! curl -sk https://10.77.0.3:$port && ! curl -sf http://10.77.0.3:$port/version || exit; done`)
	}

	write(t, m, "/root/hello@.service", example(t, "units/hello.service"))
	phase("start three units", func() { run(t, m, "cd /root && fleetctl start hello@1 hello@2 hello@3") })
	awaitOutput(t, m, "fleetctl journal 'hello@*' | grep -o 'from core.' | sort -u | xargs", "from core1 from core2 from core3")
	t.Logf("resident memory in KiB: %s", run(t, m, "ps -o comm=,rss= -C etcd,fleetd,flanneld,locksmithd | xargs"))

	phase("containers on all machines reach each other", func() { pingContainers(t, c.Machines) })
	phase("packets wait while flanneld is killed and restarts on both ends", func() {
		const kill = "systemctl restart flanneld && systemctl kill --signal=KILL flanneld && while pgrep flanneld >/dev/null; do :; done"
		peer := run(t, c.Machines[1], kill+"; . /run/flannel/subnet.env; echo ${FLANNEL_SUBNET%.*}.0")
		run(t, m, kill+" && ping -c 1 -W 100 "+peer)
	})
	phase("a machine dies until its unit runs again", func() {
		c.Machines[2].PowerOff()
		awaitActive(t, m, "1 2")
	})
	phase("a new machine joins", func() { ok(t, c.Add(limited(t), 1)) })
	machines := []*machinelab.Machine{m, c.Machines[1], c.Machines[3]}

	phase("it replaces the dead member", func() {
		run(t, m, "etcdctl member remove $(etcdctl member list | grep name=core3 | cut -d: -f1)")
		settings := run(t, m, "etcdctl member add core4 "+scheme+"://10.77.0.5:2380 | grep ^ETCD_")
		write(t, machines[2], "/etc/default/etcd", settings+"ETCD_DISCOVERY=\n")
		run(t, machines[2], "systemctl stop etcd && rm -r /var/lib/etcd && timeout 100 systemctl start etcd")
		awaitOutput(t, m, "etcdctl cluster-health | grep -c 'is healthy:'", "3")
	})

	const settled = "test -e /run/reboot-required || systemctl show -P StatusText locksmithd"
	phase("three machines drain and reboot in turn", func() {
		for _, m := range machines {
			run(t, m, "touch /run/reboot-required")
		}
		for _, m := range machines {
			awaitOutput(t, m, settled, "running")
		}
	})
	awaitOutput(t, m, machineStates, "open open open")

	const state = "etcdctl ls --quorum /written | wc -l; flanneld leases | cut -c-24; fleetctl list-unit-files --fields=unit,hash,dstate"
	before := run(t, m, "for i in $(seq 50); do etcdctl set /written/$i $i >/dev/null || exit; done; "+state)
	for _, m := range machines {
		m.PowerOff()
	}
	phase("all machines lose power until all units run again", func() {
		var booting errgroup.Group
		for _, m := range machines {
			booting.Go(func() error { return m.PowerOn(limited(t)) })
		}
		ok(t, booting.Wait())
		for _, m := range machines {
			ok(t, c.AwaitHealthy(limited(t), m))
			// The cluster may still list the states from before the power cut.
			awaitOutput(t, m, "echo $(($(pgrep -cx sleep) - $(fleetctl list-unit-files --full | grep -cf /etc/machine-id)))", "0")
		}
		awaitOutput(t, m, "fleetctl list-units | grep -c running", "3")
	})
	awaitOutput(t, m, state, strings.TrimSpace(before))

	phase("restore a backup on the last machine", func() {
		run(t, m, "etcdctl backup --data-dir /var/lib/etcd --backup-file /root/etcd.backup")
		machines[1].PowerOff()
		machines[2].PowerOff()
		transcript(t, m, `
$ systemctl stop locksmithd flanneld fleet etcd && mv /var/lib/etcd /var/lib/etcd.old
$ etcdctl restore --backup-file /root/etcd.backup --data-dir /var/lib/etcd --name core1 --initial-advertise-peer-urls `+scheme+`://10.77.0.2:2380
$ systemctl start etcd fleet`)
		awaitOutput(t, m, state, strings.TrimSpace(before))
	})
}

// pingContainers runs a container on each machine in the network of flanneld.
func pingContainers(t *testing.T, machines []*machinelab.Machine) {
	for _, m := range machines {
		run(t, m, makeImage)
	}
	write(t, machines[0], "/root/flannel.network", example(t, "units/flannel.network"))
	write(t, machines[0], "/root/peer.container", "[Container]\nImage=localhost/web\nRunInit=yes\nAddCapability=NET_RAW\nNetwork=flannel.network\n[X-Fleet]\nGlobal=true\n")
	run(t, machines[0], "fleetctl start /root/peer.container")
	for _, m := range machines {
		awaitOutput(t, m, "systemctl is-active peer", "active")
	}
	for i, m := range machines {
		address := run(t, machines[(i+1)%len(machines)], "podman inspect -f '{{.NetworkSettings.Networks.flannel.IPAddress}}' systemd-peer")
		awaitOutput(t, m, fmt.Sprintf("podman exec systemd-peer sh -c 'ping -c 1 -W 1 %s >/dev/null && wget -q -O - %[1]s'", strings.TrimSpace(address)), "ok")
	}
	run(t, machines[0], "fleetctl destroy peer.container")
	awaitActive(t, machines[0], "1 1 1")
}

// testdata/tutorials has the command lines of tutorials and talks about CoreOS.
func TestTheCommandsOfCoreOSTutorialsWork(t *testing.T) {
	t.Parallel()
	c := openCluster(t, false)
	ok(t, c.Add(limited(t), 3))
	for _, name := range []string{"slides-resolv-conf.yaml", "virtualbox-cluster.yaml", "vmware-static-network.yaml"} {
		write(t, c.Machines[0], "/root/"+name, example(t, "../cloudconfig/testdata/configs/"+name))
	}
	write(t, c.Machines[0], "/root/examples/hello.service", example(t, "units/hello.service"))
	write(t, c.Machines[0], "/root/apache.service", example(t, "../internal/systemtest/machines/testdata/apache.service"))
	transcript(t, c.Machines[0], example(t, "../internal/systemtest/machines/testdata/tutorials"))

	// Docker drops forwarded packets by default, but its bridge is a part of the overlay.
	address := run(t, c.Machines[0], "docker inspect -f '{{.NetworkSettings.Networks.bridge.IPAddress}}' apache1")
	awaitOutput(t, c.Machines[1], "curl -s -m 5 "+strings.TrimSpace(address), "It works")
}

func TestTheDebianPackageCanBeInstalledAndRemoved(t *testing.T) {
	t.Parallel()
	packages, _ := filepath.Glob(filepath.Join(os.Getenv("STRAKE_PACKAGES"), "strake_*.deb"))
	if os.Getenv("STRAKE_PACKAGES") == "" {
		t.Fatal("needs STRAKE_PACKAGES, a directory from examples/systemd/package/build")
	}
	if len(packages) != 1 {
		t.Fatalf("found the packages %v, want one", packages)
	}
	transcript(t, boot(t, machinelab.Config{
		Root: debianRoot(t), Programs: map[string]string{"/root/strake.deb": packages[0]},
		Files: map[string]machinelab.File{
			"/root/hello.service": {Content: example(t, "units/hello.service")},
			"/etc/default/strake": {Content: "FLANNELD_IFACE=lo\nFLEET_PUBLIC_IP=127.0.0.1\n"},
		},
	}), `
$ apt-get install -y ./strake.deb && ! systemctl is-active etcd fleet flanneld locksmithd
$ systemctl enable --now etcd fleet locksmithd discovery && ps -o user= -C etcd && systemctl is-active etcd2
^etcd$
$ etcdctl set /coreos.com/network/config '{"Network": "10.1.0.0/16", "Backend": {"Type": "alloc"}}' && systemctl enable --now flanneld
$ until fleetctl list-machines; do sleep 0.2; done; fleetctl start hello
launched
$ useradd -G fleet ann && runuser -u ann -- sh -c 'fleetctl list-units && systemctl restart flanneld && ! systemctl restart hello'
$ ! runuser -u nobody fleetctl list-units
permission denied
$ for name in etcd etcdctl fleetd fleetctl flanneld locksmithd locksmithctl coreos-cloudinit discovery; do man $name | grep -A1 ^OPTIONS | grep -e -- || exit; done
$ . /usr/share/bash-completion/completions/flanneld && complete -p flanneld && COMP_LINE='flanneld le' flanneld
^leases$
$ dpkg --install strake.deb && systemctl is-active etcd && systemctl is-enabled etcd
$ apt-get remove -y strake && ! pgrep 'etcd|fleetd|flanneld|locksmithd|discovery' && ! ls /etc/systemd/system/*/{etcd,fleet}.* /usr/bin/etcd 2>/dev/null | grep .
$ ls /var/lib/etcd/*
`)
}
