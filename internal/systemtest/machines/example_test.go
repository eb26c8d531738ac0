//go:build linux

package machines_test

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// exampleShop returns a copy of examples/shop with the password that its user must make.
func exampleShop(t *testing.T) string {
	dir := filepath.Join(t.TempDir(), "shop")
	ok(t, os.CopyFS(dir, os.DirFS("../../../examples/shop")))
	ok(t, os.WriteFile(dir+"/db-password.txt", []byte(rand.Text()+"\n"), 0o644))
	return dir
}

// The folder examples/shop runs unchanged. The lab's images get the names of the official ones.
func TestTheExampleShopKeepsItsOrdersOnDockerAndOnStrake(t *testing.T) {
	compose, err := exec.LookPath("docker-compose")
	ok(t, err)
	folder := exampleShop(t)
	s := bootPools(t, 2, calm, withImages(t), func(c *machinelab.Config) {
		c.Programs["/usr/bin/docker-compose"] = compose
		c.Programs["/example"] = folder
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: dockerInLab}
	})
	strake := newComposeHost(t, s.machines[0], "strake")
	docker := newComposeHost(t, s.machines[1], "docker")
	for _, h := range []*composeHost{strake, docker} {
		write(t, h.machine, "/root/example.sh", exampleFunctions)
		run(t, h.machine, "cd /root && rm -r shop && cp -r /example shop && echo '. ./example.sh' >>"+h.name+".sh")
	}
	run(t, docker.machine, startDocker)
	run(t, strake.machine, "/root/strake up && strake https --all-machines")

	const (
		eve    = `<b>Eve');--`
		orders = "1: rope for Ann, 12.50 2: oar for " + eve + ", 39.00"
		later  = orders + " 3: anchor for Bob, 95.00"
	)
	for _, row := range []scenario{
		{"the image of PostgreSQL", "load servers postgres:17", "true", ""},
		{"the image of Python", "load python python:3.13-slim", "true", ""},
		{"the first start", "deploy", "visit / | grep -c '<option'", "3"},
		{"orders", `order Ann rope && order "` + eve + `" oar`, "visit /orders", orders},
		{"a name stays text", "true", "visit / | grep Eve", "<li>2: oar for &lt;b&gt;Eve&#39;);--, 39.00</li>"},
		{"bad orders", "true", "order Ann anchor; order '' oar; visit /orders", "400 400 " + orders},
		{
			"a new migration",
			`echo "insert into products values ('anchor', 95);" >shop/app/migrations/002-anchor.sql && deploy && retry visit / && order Bob anchor`,
			"visit /orders", later,
		},
		{"the database stops", "mark shop; stop shop db", "curl -s -m 20 127.0.0.1:8000", "The database is not available."},
		{"the shop reconnects", "start shop db", "visit /orders; restarted shop", later + " restarted=db"},
		{"a stop lets an open order finish", "slow_order Cy sail >answer & retry order_waits && stop shop web && wait $!", "cat answer", "303"},
		{"the last start", "start shop web", "visit /orders", later + " 4: sail for Cy, 480.00"},
	} {
		if !t.Run(row.name, func(t *testing.T) { playOn(t, row, docker, strake) }) {
			break
		}
	}
}

// exampleFunctions adds to the shell functions of testdata/docker.txtar.
const exampleFunctions = `
load() { $engine load -q </images/$1.tar && $engine tag localhost/${2%:*} docker.io/library/$2; }
retry() { until "$@"; do sleep 0.2; done; }

if [ $engine = docker ]; then
	deploy() { (cd shop && docker-compose up -d --build); }
	visit() { curl -sf -m 20 "${@:2}" http://127.0.0.1:8000$1; }
else
	deploy() { fleetctl apply shop; }
	visit() { curl -sfk -m 20 "${@:2}" --resolve shop.example.com:443:127.0.0.1 https://shop.example.com$1; }
fi

# order CUSTOMER PRODUCT prints the status.
order() { visit /orders -o /dev/null -w '%{http_code}\n' --data-urlencode "customer=$1" --data-urlencode "product=$2"; }

# slow_order sends the second half of its form when the web server has got SIGTERM.
slow_order() {
	local form="customer=$1&product=$2"
	exec 3<>/dev/tcp/$(address shop web)/8000
	printf 'POST /orders HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: %d\r\n\r\n%s' ${#form} "${form:0:5}" >&3
	touch order-waits
	retry web_is_stopping
	printf %s "${form:5}" >&3
	head -n 1 <&3 | cut -d' ' -f2
}
order_waits() { test -e order-waits; }
web_is_stopping() { $engine logs shop-web-1 2>&1 | grep -q 'Handling signal: term'; }
`
