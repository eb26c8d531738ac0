//go:build linux && vm

package vm_test

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// newToken starts a discovery service, and returns the URL of a cluster with one member.
func (s *site) newToken() (url string) {
	const addr = subnet + "1:8087"
	_, err := s.host.Start(exec.Command(path("discovery"), "--addr="+addr, "--data-dir="+s.path("discovery")), nil)
	check(s.t, err)
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: s.host.DialContext, DisableKeepAlives: true}}
	s.await("the discovery service answers", time.Minute, func() error {
		response, err := client.Get("http://" + addr + "/new?size=1")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		url = strings.TrimSpace(string(body))
		return err
	})
	return url
}

const metalVersion = "100"

// The configs are from tutorials and talks about CoreOS. The test changes only their addresses, and fills their gaps.
func testConfigsWrittenForCoreOSBootOnASystemForRealMachines(t *testing.T) {
	buildVersion(t, "metal", metalVersion, nil)
	s := newSite(t, "gamma")
	s.channel = "metal"
	fill := strings.NewReplacer("192.168.249.20", subnet+"20", "192.168.249.2", subnet+"1", "192.168.249.1", subnet+"1", "192.168.15.1", subnet+"1",
		" units:\n   - name: flanneld", " units:\n   - {name: etcd.service, command: start}\n   - name: flanneld", // the slide leaves this part out
		"ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAABAQDVexample", s.publicKey(),
		"<IP>", subnet+"20", "<SSH_KEY>", s.publicKey(), "<HOSTNAME>", "core1", "https://discovery.etcd.io/<TOKEN>", s.newToken())
	for _, c := range []struct{ name, file, host, script, want string }{
		{"vmware", "vmware-static-network", "20", "hostname; systemctl is-active etcd docker; fleetctl list-machines; cat ~toor/.ssh/authorized_keys", `^coreos\nactive\nactive\n.*\.20\s.*toor@example$`},
		{"resolv", "slides-resolv-conf", "14", "etcdctl set /foo/bar hello; cat /etc/resolv.conf; getent shadow core", `^hello\nnameserver 192.0.2.2\n.*core:\$1\$allJZawX`},
		{"flannel", "slides-flannel", "14", "cat /run/flannel/subnet.env; ip -o address show flannel0", `FLANNEL_NETWORK=10.1.0.0/16.*inet 10\.1\.`},
		{"vbox", "virtualbox-cluster", "20", "hostname; id -Gn user; etcdctl -C http://" + subnet + "20:4001 cluster-health; fleetctl list-machines", `^core1\nuser sudo docker\n.*cluster is healthy.*\.20\s`},
	} {
		config, err := os.ReadFile("../../../cloudconfig/testdata/configs/" + c.file + ".yaml")
		check(t, err)
		m := s.add(c.name, 14)
		m.addr, m.parameters = subnet+c.host, func(int) string { return `sshkey="` + s.publicKey() + `"` }
		m.install(fill.Replace(string(config)))
		m.powerOn()
		m.awaitBoot(metalVersion, 10*time.Minute)
		m.awaitOutput("has applied "+c.file, 3*time.Minute, c.script, c.want)
		m.want("ls /usr/lib/firmware/intel-ucode /usr/lib/modules/*/kernel/drivers/gpu >/dev/null; haproxy -v; id -un haproxy", "^HAProxy.*haproxy$")
		m.powerOff()
	}
}
