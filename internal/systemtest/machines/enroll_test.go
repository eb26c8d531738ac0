//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// strakeTemplate has the units of a cloud-config for CoreOS. Each machine lacks its address until the config
// has set up the network.
const strakeTemplate = `#cloud-config
hostname: <HOSTNAME>
strake: <STRAKE>
write_files:
  - {path: /etc/strake.yaml, content: "{machine: {ttl: 30s}, network: {backend: vxlan}, dns: {enabled: false}}"}
coreos:
  fleet: {metadata: host=<HOSTNAME>}
  units:
    - {name: etcd2.service, command: start, enable: true}
    - {name: fleet.service, command: start}
    - name: flanneld.service
      command: start
      drop-ins: [{name: 50-key.conf, content: "[Service]\nRestart=on-failure\nExecStartPre=/usr/bin/etcdctl set /flannel/%H yes\n"}]
    - name: static.network
      runtime: true
      content: "[Match]\nName=eth0\n[Network]\nAddress=<IP>/24\nIPv6AcceptRA=no\nLinkLocalAddressing=no\n"
    - name: announce.service
      content: "[Unit]\nRequires=etcd2.service\nAfter=etcd2.service\n[Service]\nType=oneshot\nExecStart=/usr/bin/etcdctl set /hosts/%H yes\n"
`

func TestRenderedConfigsFormOneClusterInAnyOrder(t *testing.T) {
	t.Parallel()
	root, tree, dir := debianRoot(t), installed(t), t.TempDir()
	ok(t, os.WriteFile(dir+"/template", []byte(strakeTemplate), 0o644))
	render := exec.CommandContext(limited(t), tree+"/usr/bin/coreos-cloudinit", "-render-cluster=3", "-from-file="+dir+"/template", "-out="+dir, "-name-prefix=m", "-address-first=10.77.0.1")
	if out, err := render.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	network, err := netlab.New(1)
	ok(t, err)
	t.Cleanup(network.Close)
	s := &site{T: t, network: network, machines: make([]*machinelab.Machine, 3)}
	for i := range s.machines {
		host, err := network.AddHost(fmt.Sprint("m", i+1))
		ok(t, err)
		s.hosts = append(s.hosts, host)
	}
	install := func(i int) *machinelab.Machine {
		text, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("m%d.yaml", i+1)))
		ok(t, err)
		s.machines[i] = boot(t, machinelab.Config{Root: root, Tree: tree, Host: s.hosts[i], Files: map[string]machinelab.File{
			"/var/lib/coreos-install/user_data": {Content: string(text), Mode: 0o600},
			// Lab machines do not start multi-user.target.
			"/etc/systemd/system/lab.target.d/strake.conf": {Content: "[Unit]\nWants=user-config.target strake.service no-address.service\n"},
			// With a writable /sys, systemd-networkd would wait for udev.
			"/etc/systemd/system/no-address.service": {Content: "[Unit]\nBefore=system-config.target strake.service\n" +
				"[Service]\nType=oneshot\nExecStart=ip address flush dev eth0\nExecStart=mount -o remount,bind,ro /sys\n"},
		}})
		return s.machines[i]
	}
	awaitStatus := func(m *machinelab.Machine, text string) {
		t.Helper()
		awaitOutput(t, m, "strake status 2>&1 | grep -o '"+text+"'", text)
	}
	const settled = "systemctl is-active strake-enroll; systemctl is-system-running || systemctl --failed --plain --no-legend | cut -d. -f1"

	// The boot ends without the cluster, and a power cut does not end the attempts.
	m3, m2 := install(2), install(1)
	awaitOutput(t, m3, settled, "active\nrunning")
	awaitStatus(m3, "it keeps trying: check the address")
	s.powerOff(2)
	s.powerOn(2)
	awaitOutput(t, m2, settled, "active\nrunning")
	run(t, m2, "systemctl start --no-block announce flanneld")

	m1 := install(0)
	s.awaitHealthy(m1, threeMembers)
	awaitOutput(t, m1, "etcdctl ls /hosts; etcdctl ls /flannel | sort", "/hosts/m2\n/flannel/m1\n/flannel/m2\n/flannel/m3")
	for _, m := range s.machines {
		awaitOutput(t, m, settled, "inactive\nrunning")
		transcript(t, m, `
$ fleetctl list-machines | grep host=$(hostname)
$ ! pgrep -x 'etcd|fleetd|flanneld' && ! test -e /var/lib/etcd/member
$ secret='\b(S2|K1)\.[A-Z2-7]{26}'; ! journalctl -o export | grep -aE $secret && find /etc /run /var/lib -type f -readable -size -1000k -print0 | xargs -0 grep -slE $secret | xargs stat -c %a | xargs
^600 600$`)
	}

	identities := func() (all string) {
		for _, m := range s.machines {
			all += run(t, m, "sha256sum /var/lib/strake/identity.json")
		}
		return all
	}
	before := identities()
	for i := range s.machines {
		s.machines[i].PowerOff()
	}
	for _, i := range []int{1, 2, 0} {
		s.powerOn(i)
	}
	s.awaitHealthy(m1, threeMembers)
	for _, m := range s.machines {
		awaitOutput(t, m, settled+"; etcdctl get /hosts/m2", "inactive\nrunning\nyes")
	}
	if after := identities(); after != before {
		t.Errorf("got the identities\n%swant\n%s", after, before)
	}

	// The first machine starts no second cluster after it has left, or has lost its disk.
	run(t, m1, "strake leave")
	s.powerOff(0)
	s.powerOn(0)
	awaitOutput(t, m1, settled+"; journalctl -b -u strake-enroll | grep -c 'has left'", "inactive\nrunning\n1")
	awaitStatus(m1, "it has left its cluster")
	run(t, m1, "! systemctl start announce && ! pgrep -x etcd")
	m1.Close()
	m1 = install(0)
	awaitOutput(t, m1, settled, "failed\ndegraded\nstrake-enroll")
	awaitStatus(m1, "a cluster exists already at 10.77.0.")
	used := run(t, m2, "strake token")
	run(t, m1, used)
	awaitOutput(t, m1, settled, "inactive\nrunning")
	s.awaitHealthy(m1, threeMembers)

	// A machine with a used token stays outside and says so, until its config has a new one.
	m3.Close()
	m3 = install(2)
	awaitStatus(m3, "does not have the join key of the token")
	apply := func(line string) {
		words := strings.Fields(line)
		write(t, m3, "/root/config", fmt.Sprintf("#cloud-config\nstrake: {join: %s, token: %s}\n", words[2], words[3]))
		run(t, m3, "coreos-cloudinit -from-file /root/config")
	}
	apply(used)
	awaitOutput(t, m3, settled, "failed\ndegraded\nstrake-enroll")
	awaitStatus(m3, "the token is wrong, used or expired")
	awaitOutput(t, m3, "journalctl -u strake-enroll | grep -c 'used or expired'", "1")
	apply(run(t, m2, "strake remove m3 >&2 && strake token"))
	s.awaitHealthy(m3, threeMembers)
}
