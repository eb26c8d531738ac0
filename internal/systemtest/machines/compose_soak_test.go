//go:build linux && soak

package machines_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// The judge is docker-compose, which must be in PATH.
func TestSoakComposeGivesContainersWhatDockerDoes(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("docker-compose")
	ok(t, err)
	s := newSite(t, 2, func(c *machinelab.Config) {
		c.Programs["/usr/bin/docker-compose"] = program
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: `{"data-root": "/var/lib/containers/docker"}`}
	})
	cluster := s.unpack("compose.txtar")
	docker := (&site{T: t, machines: s.machines[1:]}).unpack("compose.txtar")
	run(t, cluster, "cd /root && ./strake up && fleetctl secret set judged_key <judged/key.txt && fleetctl apply judged")
	run(t, docker, "systemctl unmask containerd docker docker.socket && systemctl start docker && podman save web | docker load && cd /root/judged && docker-compose up -d")
	got, want := run(t, cluster, "/root/describe.sh podman"), run(t, docker, "/root/describe.sh docker")
	if got != want || strings.Count(want, "== ") != 4 || !strings.Contains(want, "finds rear") {
		t.Errorf("the containers of the cluster see\n%s\nand those of Docker\n%s", got, want)
	}
}

func TestSoakComposeWithPostgreSQLSurvivesItsMachine(t *testing.T) {
	t.Parallel()
	r := bootPostgres(t, "machine: {copy-interval: 2s}\nreboot: {enabled: false}\n").rack
	r.form()
	r.ownCertificate()
	const order = "curl -skf -m 5 https://" + shopName + "/cgi-bin/order.sh"
	transcript(t, r.unpack("compose.txtar"), `
$ fleetctl apply pg
$ eventually curl -skf https://`+shopName+`
$ for i in $(seq 20); do `+order+`; done
^20$
$ eventually `+allCopied)
	lost := r.indexOf("pg-db")
	r.powerOff(lost)
	transcript(t, r.machines[(lost+1)%3], fmt.Sprintf(`
$ eventually fleetctl list-units --fields=unit,host,active | grep -v m%d | grep -c '^pg-.*\sactive'
^2$
$ eventually curl -skf -m 2 https://%s
$ %s
^21$`, lost+1, shopName, order))
}
