//go:build linux

package machines_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

func TestTheStatusSeesPublicDatabasesAndDockerWithIptablesLegacy(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 1, calm, func(c *machinelab.Config) {
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: dockerInLab}
	})
	m := r.machines[0]
	const server = " /bin/httpd -f -h /www -p "
	write(t, m, "/root/shop/compose.yaml", `services:
  db: {image: localhost/web, init: true, network_mode: host, command: /bin/httpd -f -p 5432}
  local: {image: localhost/web, init: true, network_mode: host, command: "/bin/httpd -f -p 127.0.0.1:5433"}
  web: {image: localhost/web, init: true, expose: [80]}
`)
	for name, command := range map[string]string{
		"podman-port": "podman run --rm --init -p 3306:80 localhost/web",
		"podman-host": "podman run --rm --init --network host localhost/web" + server + "6379",
		"docker-port": "docker run --rm --init -p 7000:27017 web" + server + "27017",
		"docker-host": "docker run --rm --init --net=host web" + server + "9200",
	} {
		write(t, m, "/root/plain/"+name+".service", "[Service]\nExecStart=/usr/bin/"+command+"\n[X-Fleet]\nHealthGrace=1s\n")
	}
	transcript(t, m, `
$ for p in iptables ip6tables; do update-alternatives --set $p /usr/sbin/$p-legacy; done && `+startDocker+` && iptables -P FORWARD ACCEPT
$ tar -C /tmp/image -c . | docker import - web && systemd-run -q busybox httpd -f -p 11211
$ ./strake up && fleetctl apply shop && fleetctl apply plain && strake status >status && ! grep port-public status
$ ip address add 203.0.113.9/32 dev eth0 && ip route replace default via 10.77.0.254
$ eventually strake status >status && grep -A 1 'listens at' status && grep -c 'Code: port-public' status
^Warning: shop-db.container listens at the database port 5432 on the public address 203.0.113.9\n  Remove network_mode: host
^Warning: podman-port.service listens at the database port 3306 .*\n.* -p 127.0.0.1:
^Warning: podman-host.service listens at the database port 6379
^Warning: docker-port.service listens at the database port 7000
^Warning: docker-host.service listens at the database port 9200
^5$
$ iptables-nft -A INPUT -p tcp --dport 5432 -j DROP
$ eventually strake status >status && ! grep 'shop-db.container listens' status
$ iptables -P FORWARD DROP && ! strake status >advice && cat advice
^Problem: firewall on m1: iptables-legacy blocks packets from podman
$ `+followAdvice+` && iptables --version
nf_tables`)
}
