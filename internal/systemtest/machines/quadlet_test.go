//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// debianRoot returns a root file system with Podman.
func debianRoot(t *testing.T) string {
	t.Helper()
	root := os.Getenv("STRAKE_LAB_ROOT")
	if root == "" {
		t.Fatal("needs STRAKE_LAB_ROOT, see examples/lab/debian-root")
	}
	return root
}

// makeImage is a command that makes the image localhost/web. It serves the directory /www.
const makeImage = `mkdir -p /tmp/image/bin /tmp/image/www && cd /tmp/image && cp /bin/busybox bin &&
	for name in sh httpd wget ping; do ln -sf busybox bin/$name; done && echo ok >www/index.html &&
	tar -c . | podman import --quiet --change 'CMD ["/bin/httpd", "-f", "-h", "/www"]' - localhost/web`

var shop = map[string]string{
	"html/index.html": "welcome\n",
	"web.container": `[Container]
Image=localhost/web
RunInit=yes
PublishPort=8080:80
Volume=./html:/www:ro
HealthCmd=wget -q -O - http://127.0.0.1/
HealthInterval=2s
Notify=healthy
[X-Fleet]
Conflicts=db.container
HealthGrace=1s
`,
	// The database adds a line to its volume at each start.
	"db.container": `[Container]
Image=localhost/web
RunInit=yes
PublishPort=5432:80
Volume=data.volume:/data
EnvironmentFile=db.env
Exec=sh -c 'echo $$ROW >>/data/index.html; exec httpd -f -h /data'
`,
	"db.env":      "ROW=row\n",
	"data.volume": "[Volume]\n",
}

func TestContainersRunFromQuadletFiles(t *testing.T) {
	t.Parallel()
	_, hosts, machines := bootCluster(t, debianRoot(t))
	for _, m := range machines {
		run(t, m, makeImage)
		for name, text := range shop {
			write(t, m, "/root/shop/"+name, text)
		}
	}
	awaitOutput(t, machines[0], "fleetctl list-machines --no-legend | wc -l", "3")
	transcript(t, machines[0], `
$ fleetctl apply shop
$ fleetctl explain db.container
the data of systemd-data is only on
$ printf '[Container]\nImage=localhost/web\nColor=red\n' >bad.container && ! fleetctl start bad.container && fleetctl destroy bad.container
bad.container: line 3: unsupported key 'Color'
`)
	machineOf := func(unit string) int {
		out := strings.TrimSpace(run(t, machines[0], "fleetctl list-unit-files --fields=unit,target | grep ^"+unit))
		return int(out[len(out)-1] - '1') // the address ends in 1, 2 or 3
	}
	db, web := machineOf("db"), machineOf("web")
	spare := 3 - db - web
	get := func(from *machinelab.Machine, machine, port int, want string) {
		t.Helper()
		awaitOutput(t, from, fmt.Sprintf("curl -s -m 5 http://%s:%d | xargs", hosts[machine].Addr(), port), want)
	}
	get(machines[spare], web, 8080, "welcome")
	get(machines[spare], db, 5432, "row")

	t.Log("a version whose health check fails is rolled back")
	awaitOutput(t, machines[db], "fleetctl list-units --no-legend --fields=active | xargs", "active active")
	transcript(t, machines[db], `
$ mv shop/html/index.html shop/html/typo.html && echo HealthTimeout=8s >>shop/web.container && ! fleetctl apply shop
rollout of web.container failed
`)
	get(machines[db], web, 8080, "welcome")

	t.Log("the web server leaves a dead machine, and returns with a drain")
	machines[web].PowerOff()
	get(machines[db], spare, 8080, "welcome")
	ok(t, machines[web].PowerOn(t.Context()))
	awaitOutput(t, machines[db], "fleetctl list-machines --no-legend | wc -l", "3")
	run(t, machines[spare], "fleetctl drain $(cat /etc/machine-id)")
	get(machines[db], web, 8080, "welcome")
	awaitOutput(t, machines[spare], "podman ps --all --quiet; systemctl is-active web", "inactive")

	t.Log("the database stays with its data")
	run(t, machines[spare], "fleetctl uncordon $(cat /etc/machine-id)")
	transcript(t, machines[db], `
$ ! fleetctl drain $(cat /etc/machine-id) && fleetctl uncordon $(cat /etc/machine-id)
^db.container is placed on .* 0 may run it
$ systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot
`)
	get(machines[spare], db, 5432, "row row")

	t.Log("a container of the administrator is not replaced")
	transcript(t, machines[spare], `
$ printf '[Container]\nImage=localhost/web\nContainerName=mine\n[X-Fleet]\nMachineID=%s\n' $(cat /etc/machine-id) >same.container
$ podman create --name=mine localhost/web && ! fleetctl start same.container
another container with the name mine
`)
}
