//go:build linux

package machines_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

const projectWithDefaults = `services:
  own:
    image: localhost/web
    init: true
    user: "1000:1000"
    tmpfs: /www
    x-fleet: {HealthGrace: 1s}
  host:
    image: localhost/web
    init: true
    command: busybox sleep 1000
    network_mode: host
    x-fleet: {HealthGrace: 1s}
`

// The machine has the defaults of Podman, a proxy, and a name that a service has, too.
func TestAComposeServiceHasTheDefaultsOfDocker(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, func(c *machinelab.Config) {
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: calm}
		c.Files["/etc/hosts"] = machinelab.File{Content: "127.0.0.1 localhost\n127.0.1.1 own\n"}
		c.Files[machinelab.PidsFile] = machinelab.File{}
	})
	m := s.machines[0]
	run(t, m, makeImage)
	write(t, m, "/root/shop/compose.yaml", projectWithDefaults)
	run(t, m, "/root/strake up && systemctl set-environment ftp_proxy=ftp://proxy.example.com")
	transcript(t, m, `
$ fleetctl apply shop
$ for s in own host; do grep -c '"pids":{' $(podman inspect -f '{{.OCIConfigPath}}' shop-$s-1); done; true
\A0\n0\n\z
$ podman exec shop-own-1 busybox cat /proc/sys/net/ipv4/ping_group_range /etc/hosts
^0\s65535$
^127.0.0.1\s+localhost
$ for s in own host; do podman exec shop-$s-1 busybox grep -c 127.0.1.1 /etc/hosts; done
\A0\n1\n\z
$ podman exec shop-own-1 sh -c 'busybox ls /www; echo "<$ftp_proxy>"'
\A<>\n\z`)
}
