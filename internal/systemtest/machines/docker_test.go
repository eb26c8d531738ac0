//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/kv"
)

// A scenario runs once under Docker Compose and once under Strake. Its commands use the functions and projects of
// testdata/docker.txtar.
type scenario struct {
	name string
	do   string // runs once, and must succeed
	see  string // changes nothing, and repeats until it prints the words of want
	want string
}

const (
	seeShop       = "get 8080; restarted shop; green"
	countImported = "inside slow db psql -U postgres -Atc 'select count(*) from imported'"
	threeOrders   = "get 8080/order && get 8080/order && get 8080/order"

	seeUploads  = "access uploads app /var/www/html; processes uploads | wc -l; green"
	uploadsOf33 = "33:33 1777 4 green"
	seeChosen   = "access chown app /new /var/lib/nginx /var/www/html"
	chosenByJob = "1000:1000 2770 1000:1000 2770 1000:1000 2770"
)

// scenarios has a list for each pair of machines. A scenario begins where the one before it has ended.
var scenarios = map[string][]scenario{
	"shop": {
		{"the first start", "up shop", "get 8080; green", "php=1 rows=0 key=0 note=no green"},
		{"orders", threeOrders + " && inside shop php touch /note", "get 8080", "php=1 rows=3 key=3 note=yes"},
		{"resolver 127.0.0.11", "true", "get 8081", "php=1 rows=3 key=3 note=yes"},
		{"no change", "mark shop; up shop", seeShop, "php=1 rows=3 key=3 note=yes restarted= green"},

		{"php crashes", "mark shop; slow_arp shop web && crash shop php", seeShop, "php=1 rows=3 key=3 note=yes restarted=php green"},
		{"db crashes", "mark shop; crash shop db", seeShop, "php=1 rows=3 key=3 note=yes restarted=db green"},
		{"cache crashes", "mark shop; crash shop cache", seeShop, "php=1 rows=3 key=3 note=yes restarted=cache green"},
		{"web crashes", "mark shop; crash shop web", seeShop, "php=1 rows=3 key=3 note=yes restarted=web green"},

		{"php stops", "mark shop; stop shop php", "get 8080; restarted shop", "down restarted="},
		{"php starts", "start shop php", seeShop, "php=1 rows=3 key=3 note=yes restarted=php green"},
		{"db stops", "mark shop; stop shop db", "get 8080; restarted shop", "php=1 rows=down key=3 note=yes restarted="},
		{"db starts", "start shop db", seeShop, "php=1 rows=3 key=3 note=yes restarted=db green"},
		{"cache stops", "mark shop; stop shop cache", "get 8080; restarted shop", "php=1 rows=3 key=down note=yes restarted="},
		{"cache starts", "start shop cache", seeShop, "php=1 rows=3 key=3 note=yes restarted=cache green"},
		{"web stops", "mark shop; stop shop web", "get 8080; restarted shop", "down restarted="},
		{"web starts", "start shop web", seeShop, "php=1 rows=3 key=3 note=yes restarted=web green"},

		{"a reboot", "reboot_soon", "rebooted && get 8080 && green", "php=1 rows=3 key=3 note=yes green"},

		{"db is updated", "mark shop; update shop db", seeShop, "php=1 rows=3 key=3 note=yes restarted=db green"},
		{"cache is updated", "mark shop; update shop cache", seeShop, "php=1 rows=3 key=3 note=yes restarted=cache green"},
		{"php is updated", "mark shop; slow_arp shop web && update shop php", seeShop, "php=2 rows=3 key=3 note=no restarted=php green"},
		{"web is updated", "mark shop; update shop web", seeShop, "php=2 rows=3 key=3 note=no restarted=web green"},
		{"resolver 127.0.0.11 after all that", "true", "get 8081", "php=2 rows=3 key=3 note=no"},
	},
	"networks": {
		{
			"a project reaches its own services",
			"up private && inside private cache redis-cli set key mine",
			"inside private web sh -c 'echo get key | nc -w 2 cache 6379' | tail -n 1", "mine",
		},
		{
			"another project does not",
			"up neighbor",
			"inside neighbor client timeout 3 redis-cli -h $(address private cache) get key; echo $?", "124",
		},
		{"but it reaches a published port", "true", "inside neighbor client wget -T 3 -qO - http://$(hostname -I | cut -d' ' -f1):8082", "nginx"},
		{"the volume of an image with a user", "crash private cache", "inside private cache sh -c 'id -un; redis-cli get key'", "redis mine"},
		{
			"an external network with a subnet",
			"up lan && up guest",
			"address guest client; inside guest client wget -T 3 -qO - http://172.29.5.10 http://web", "172.29.5.20 nginx nginx",
		},
		{"Traefik finds a service", "up proxy", "get 8083 -H Host:app.proxy.test; get 8083 -H Host:other.proxy.test", "app 1 down"},
		{"Traefik follows a crash", "mark proxy; crash proxy app", "restarted proxy; get 8083 -H Host:app.proxy.test", "restarted=app app 1"},
		{"Traefik follows an update", "mark proxy; update proxy app", "restarted proxy; get 8083 -H Host:app.proxy.test", "restarted=app app 2"},
		{
			"the networks after a reboot",
			"reboot_soon",
			"rebooted && get 8083 -H Host:app.proxy.test && inside guest client wget -T 3 -qO - http://172.29.5.10", "app 2 nginx",
		},
	},
	"owners": {
		{"readers leave an empty volume to its writer", "up uploads", seeUploads, uploadsOf33},
		{"a reader restarts", "stop uploads web && start uploads web", seeUploads, uploadsOf33},
		{"a reader with a user restarts", "stop uploads reader && start uploads reader", seeUploads, uploadsOf33},
		{"a reader with volumes_from restarts", "stop uploads heir && start uploads heir", seeUploads, uploadsOf33},
		{"the writer restarts", "stop uploads app && start uploads app", seeUploads, uploadsOf33},
		{"a reader is updated", "update uploads web", seeUploads, uploadsOf33},
		{"a command of a reader", "once uploads web true", seeUploads, uploadsOf33},
		{"a job chooses the owner", "up chown", seeChosen, chosenByJob},
		{"the service after that job restarts", "stop chown app && start chown app", seeChosen, chosenByJob},
		{"a reader with a user comes first", "up late", "access late app /var/www/html", "33:33 1777"},
		{"the owners after a reboot", "reboot_soon", "rebooted && access late app /var/www/html && " + seeUploads, "33:33 1777 " + uploadsOf33},
		{"a new image has another owner", "printf 'IMAGE=redis\\nFOLDER=/data\\n' >late/.env && up late", "access late app /data", "998:998 755"},
		{
			"a reader fails to start",
			"! up broken",
			"access broken app /var/www/html; echo $(($(grep -c /merged /proc/mounts) - $($engine ps -q | wc -l))) leaks", "33:33 1777 0 leaks",
		},
		{"the writer writes", "inside uploads app touch /var/www/html/photo", "inside uploads web ls -A /uploads", "photo"},
	},
	"starts": {
		{"a slow first start begins", "(up slow; echo $? >slow.exit) >slow.log 2>&1 &", countImported, "12"},
		{
			"new folders",
			"up folders",
			"cat /opt/appdata/notes/where; inside folders app stat -c %u /cache; inside folders app ping -c 1 127.0.0.1 | grep -c 'bytes from'", "/new/folder 1000 1",
		},
		{"variables of the shell", "MODE=production TOKEN=abc up shell", "inside shell app printenv MODE TOKEN", "production abc"},
		{
			"a command before the first start",
			"once setup app sh -c 'echo $GREETING $(redis-cli -h cache ping) | tee /state/key; exit 3' >once.out; echo $? >>once.out",
			"cat once.out; processes setup | cut -d' ' -f1; $engine ps -aq -f name=^setup-app | wc -l", "hello PONG 3 cache 0",
		},
		{"the first start after that command", "up setup", "inside setup app cat /tmp/seen", "hello PONG"},
		{"the user of an image writes its folder", "chown -R 998:998 owned && up owned", "inside owned cache redis-cli save", "OK"},
		{
			"a service reaches its own port, and its name on a network",
			"up loop",
			"inside loop web wget -T 3 -qO - http://host.docker.internal:8085 http://web.loop_default", "nginx nginx",
		},
		{
			"a command writes a folder that a service only reads",
			"up certs && once certs tool touch /certs/new.pem",
			"inside certs web ls /certs", "new.pem old.pem",
		},
		{"a service ends", "up ends", "get 8084/runs", "perms"},

		{"the slow start ends the wait", "true", "cat slow.exit", "1"},
		{"but it goes on", "sleep 20; inside slow db touch /tmp/go-on", countImported + "; $engine inspect -f {{.State.Health.Status}} slow-db-1", "24 healthy"},
		{"its client sees all rows", "up slow", "inside slow client cat /tmp/seen", "24"},
		{"the service that has ended is no fault", "true", "get 8084/runs; green", "perms green"},
		{"a service that fails stays down", "up fails; sleep 15", "cat /var/log/runs", "seed"},
	},
}

const (
	// Without dns, Docker would pass unknown names to a public server.
	dockerInLab = `{"data-root": "/var/lib/containers/docker", "dns": ["10.77.0.2"]}`
	startDocker = "systemctl unmask containerd docker docker.socket && systemctl add-wants lab.target docker.service && systemctl start docker"
)

// The judge is docker-compose, which must be in PATH.
func TestComposeProjectsBehaveAsOnDocker(t *testing.T) {
	t.Parallel()
	compose, err := exec.LookPath("docker-compose")
	ok(t, err)
	for name, list := range scenarios {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, 2, func(c *machinelab.Config) {
				withImages(t)(c)
				c.Programs["/usr/bin/docker-compose"] = compose
				c.Files["/etc/strake.yaml"] = machinelab.File{Content: calm}
				c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: dockerInLab}
			})
			strake := newComposeHost(t, s.machines[0], "strake")
			docker := newComposeHost(t, s.machines[1], "docker")
			load := "$engine load -q </images/servers.tar"
			if name == "networks" {
				load += " && $engine load -q </images/traefik.tar"
			}
			run(t, docker.machine, startDocker)
			run(t, strake.machine, "/root/strake up")
			playOn(t, scenario{do: load, see: "true"}, docker, strake)
			for _, row := range list {
				t.Run(row.name, func(t *testing.T) { playOn(t, row, docker, strake) })
			}
		})
	}
}

// The project joins the network of another one. Both must come up on a machine that has never had that network.
func TestAComposeProjectFailsOverWithTheVolumesOfItsImages(t *testing.T) {
	s, hosts := bootComposeCluster(t)
	playOn(t, scenario{do: "cp failover.yaml shop/compose.override.yaml && up lan && up shop", see: "green", want: "green"}, hosts[0])

	lost := s.indexOf("shop-db")
	playOn(t, scenario{do: threeOrders, see: "get 8080; " + allCopied + " && echo copied", want: "php=1 rows=3 key=3 note=no copied"}, hosts[lost])
	s.powerOff(lost)
	const anywhere = "for m in 1 2 3; do curl -sf -m 2 10.77.0.$m:8080; done"
	playOn(t, scenario{do: "true", see: anywhere, want: "php=1 rows=3 key=3 note=no"}, hosts[(lost+1)%3])
	playOn(t, scenario{
		do:   "get 8080/order",
		see:  "get 8081; inside shop php wget -T 3 -qO - http://172.29.5.10",
		want: "php=1 rows=4 key=4 note=no nginx",
	}, hosts[s.indexOf("shop-db")])
}

// Docker leaves the new volume of a user to root, so it is no judge here.
func TestEmptyComposeVolumesWithCopiesKeepTheirOwners(t *testing.T) {
	s, hosts := bootComposeCluster(t)
	playOn(t, scenario{do: "cp pooled.yaml uploads/compose.override.yaml && up uploads", see: "true"}, hosts[0])

	const (
		see      = "stat -fc %T /var/lib/containers/storage/volumes/uploads_files/_data | grep -c btrfs; access uploads app /var/www/html; access uploads reader /own"
		want     = "1 33:33 1777 101:101 755"
		restarts = "for s in reader web app; do stop uploads $s && start uploads $s || exit; done"
	)
	first := s.indexOf("uploads-app")
	second := (first + 1) % 3
	playOn(t, scenario{do: "true", see: see, want: want}, hosts[first])
	playOn(t, scenario{do: restarts, see: see, want: want}, hosts[first])
	playOn(t, scenario{do: fmt.Sprint("fleetctl volume move uploads_files m", second+1), see: see, want: want}, hosts[second])
	playOn(t, scenario{do: restarts, see: see, want: want}, hosts[second])
}

func TestAComposeProjectOfTheLastReleaseKeepsItsDataThroughAnUpgrade(t *testing.T) {
	t.Parallel()
	release := withRelease(t, lastRelease)
	s := newSite(t, 1, func(c *machinelab.Config) {
		release(c)
		withImages(t)(c)
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: calm}
	})
	strake := newComposeHost(t, s.machines[0], "strake")
	const page = "php=1 rows=3 key=3 note=no"
	for _, row := range []scenario{
		{"the release starts", "podman load -q </images/servers.tar && ./strake up", "green", "green"},
		{"it applies the project", "up shop && " + threeOrders, "get 8080", page},
		{
			"the upgrade restarts nothing",
			"mark shop; new/strake upgrade",
			"strake status | grep level; " + seeShop, fmt.Sprint("Cluster level: ", kv.MaxLevel, " ", page, " restarted= green"),
		},
		{"the next apply keeps the data", "up shop", "get 8081; get 8080; green", page + " " + page + " green"},
		{"a second apply changes nothing", "mark shop; up shop >second && fleetctl diff shop", "cat second; " + seeShop, "Nothing to change " + page + " restarted= green"},
		{"the data lasts", "mark shop; stop shop cache && start shop cache", seeShop, page + " restarted=cache green"},
	} {
		t.Run(row.name, func(t *testing.T) { playOn(t, row, strake) })
	}
}

// bootComposeCluster returns three machines with pools and the images of the servers.
func bootComposeCluster(t *testing.T) (*site, []*composeHost) {
	s := bootPools(t, 3, quickCopies, withImages(t))
	s.form()
	var hosts []*composeHost
	for _, m := range s.machines {
		hosts = append(hosts, newComposeHost(t, m, "strake"))
	}
	playOn(t, scenario{do: "podman load -q </images/servers.tar", see: "true"}, hosts...)
	return s, hosts
}

// withImages gives a machine the archives of examples/lab/images in /images.
func withImages(t *testing.T) func(*machinelab.Config) {
	dir := os.Getenv("STRAKE_LAB_IMAGES")
	if dir == "" {
		t.Fatal("needs STRAKE_LAB_IMAGES, see examples/lab/images/build")
	}
	return func(c *machinelab.Config) { c.Programs["/images"] = dir }
}

// A composeHost is a machine that runs Compose projects.
type composeHost struct {
	name     string // docker or strake
	machine  *machinelab.Machine
	patience time.Duration // shrinks after a failure, which often makes later scenarios fail, too
}

func newComposeHost(t *testing.T, m *machinelab.Machine, name string) *composeHost {
	(&site{T: t, machines: []*machinelab.Machine{m}}).unpack("docker.txtar")
	return &composeHost{name: name, machine: m, patience: enough}
}

// playOn plays a scenario on all hosts at once. Each must give the wanted result.
func playOn(t *testing.T, row scenario, hosts ...*composeHost) {
	t.Helper()
	got := make([]string, len(hosts))
	var playing sync.WaitGroup
	for i, h := range hosts {
		playing.Go(func() { got[i] = h.play(t, row) })
	}
	playing.Wait()

	var report strings.Builder
	failed := false
	for i, h := range hosts {
		fmt.Fprintf(&report, "\n%6s: %s", h.name, got[i])
		if got[i] != row.want {
			failed = true
			h.patience = enough / 6
		}
	}
	if failed {
		t.Errorf("\n$ %s\n$ %s\n  want: %s%s", row.do, row.see, row.want, &report)
	}
}

// play returns the words that row.see has printed last, or else the error of row.do.
func (h *composeHost) play(t *testing.T, row scenario) string {
	functions := "cd /root; . ./common.sh; . ./" + h.name + ".sh; "
	if out, err := runLimited(t, h.machine, "bash", functions+row.do); err != nil {
		return fmt.Sprintf("%v\n%s", err, out)
	}
	for start := time.Now(); ; pause(start) {
		out, _ := runLimited(t, h.machine, "bash", "exec 2>&1; "+functions+row.see) // fails while the machine reboots
		got := strings.Join(strings.Fields(out), " ")
		if got == row.want || time.Since(start) > h.patience {
			return got
		}
	}
}
