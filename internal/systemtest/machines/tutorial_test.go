//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// newcomer has a laptop with the clone, and servers without Strake. The laptop is the last machine of the
// site. It also stands in for the registry of the images, and for the bucket.
type newcomer struct {
	reader
	configs   []machinelab.Config // of the machines
	laptopIP  string
	authority string // signs the certificates of the bucket and of the CA's own server
	sshKey    string
}

// equip returns the adjustment for a site whose last machine has the given name.
func (n *newcomer) equip(t *testing.T, laptop string) func(*machinelab.Config) {
	rclone, err := exec.LookPath("rclone")
	ok(t, err)
	shop := exampleShop(t)
	images := withImages(t)
	return func(c *machinelab.Config) {
		withLoopDevices(c)
		if c.Name == laptop {
			images(c)
			c.Programs["/usr/bin/rclone"] = rclone
			c.Programs["/root/examples/shop"] = shop
		} else {
			delete(c.Programs, "/root/strake")
		}
		n.configs = append(n.configs, *c)
	}
}

// begin starts the servers of others. The test CA has the address caIP on the host outside, and finds the shop at shopIP.
func (n *newcomer) begin(s *site, outside *netlab.Host, caIP, shopIP string, inLab ...string) {
	last := len(s.machines) - 1
	n.site = s
	n.laptop = s.machines[last]
	n.laptopIP = s.hosts[last].Addr().String()
	n.values = map[string]string{}
	n.inLab = strings.NewReplacer(append(inLab,
		"CGO_ENABLED=0 GOOS=linux GOARCH=amd64 go build ./cmd/strake", "test -x strake",
		"apt install --update --yes", "dpkg --status >/dev/null",
		" unattended-upgrades\n", " && install -D /bin/true /etc/kernel/postinst.d/unattended-upgrades\n",
		"strake alerts --url https://chat.example.com/hooks/XXXX", "strake alerts --command 'cat >>/root/alerts'",
		"the webhook at chat.example.com", "the command: cat >>/root/alerts",
		" --acme admin", " --acme-directory https://"+caIP+":14000/dir --acme admin",
	)...)

	authority, _ := startPebble(s.T, outside, caIP, shopIP, 90*24*time.Hour)
	n.authority = n.readFile(authority.File())
	cert, key := authority.Issue(s.T, "s3", "s3.example.com")
	write(s.T, n.laptop, "/srv/s3.pem", n.readFile(cert)+n.readFile(key))
	write(s.T, n.laptop, "/srv/registry.yml", "version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/containers/registry}}\nhttp: {addr: ':5000'}\n")
	write(s.T, n.laptop, "/root/s3.env", "AWS_ACCESS_KEY_ID=strake\nAWS_SECRET_ACCESS_KEY=sesame\n")
	write(s.T, n.laptop, "/root/root.pem", rootOfPebble(s.T, outside, caIP, authority))
	write(s.T, n.laptop, "/root/.curlrc", "silent\nshow-error\nmax-time = 20\ncacert = /root/root.pem\n")
	write(s.T, n.laptop, "/root/.ssh/config", "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n")
	transcript(s.T, n.laptop, `
$ mkdir -p /srv/s3/strake && systemd-run rclone serve s3 --auth-key strake,sesame --addr :443 --cert /srv/s3.pem --key /srv/s3.pem /srv/s3
$ systemd-run docker-registry serve /srv/registry.yml && podman load -q </images/servers.tar && podman load -q </images/python.tar
$ for image in postgres:17 python:3.13-slim; do podman push -q --tls-verify=false --compression-level 1 localhost/${image%:*} 127.0.0.1:5000/library/$image; done
$ ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519`)
	n.sshKey = run(s.T, n.laptop, "cat /root/.ssh/id_ed25519.pub")
	n.pointName(shopIP)
	for _, m := range s.machines[:last] {
		n.handOver(m)
	}
}

func (n *newcomer) readFile(name string) string {
	text, err := os.ReadFile(name)
	ok(n.T, err)
	return string(text)
}

// handOver makes a machine look as a provider delivers it.
func (n *newcomer) handOver(m *machinelab.Machine) {
	write(n.T, m, "/root/.ssh/authorized_keys", n.sshKey)
	write(n.T, m, "/etc/ssl/certs/ca-certificates.crt", n.authority)
	write(n.T, m, "/etc/hosts", "127.0.0.1 localhost\n"+n.laptopIP+" s3.example.com\n")
	write(n.T, m, "/etc/containers/registries.conf.d/lab.conf", fmt.Sprintf("[[registry]]\nprefix = 'docker.io'\nlocation = '%s:5000'\ninsecure = true\n", n.laptopIP))
	run(n.T, m, "systemctl unmask ssh && systemctl start ssh")
}

// pointName sets the DNS record of the shop.
func (n *newcomer) pointName(addr string) {
	write(n.T, n.laptop, "/etc/hosts", "127.0.0.1 localhost\n"+addr+" "+shopName+"\n")
}

// reinstall gives a machine an empty disk. Its cable must be in.
func (n *newcomer) reinstall(i int) {
	n.machines[i].Close()
	n.machines[i] = bootWithResolver(n.T, n.configs[i])
	n.handOver(n.machines[i])
}

// prepare takes the first step of the tutorial for one machine.
func (n *newcomer) prepare(i int) {
	for _, step := range readPage(n.T, "tutorial.md", n.inLab) {
		if step.heading != "1. Prepare the servers" {
			continue
		}
		step.command = strings.Replace(step.command, "1 2 3", fmt.Sprint(i+1), 1)
		m := n.machines[i]
		if step.prompt == "$" {
			m = n.laptop
		}
		n.perform(step, m)
	}
}

// placeShop moves the data of the shop until it is on one machine, with a current copy on another one.
func (n *newcomer) placeShop(source, holder string) {
	m := n.machines[2]
	for range 4 {
		transcript(n.T, m, "\n$ eventually "+allCopied+" && fleetctl volume list --fields=copies | grep -c '^m. ([^(]*$'")
		now := strings.Fields(run(n.T, m, "fleetctl volume list --no-legend --fields=host,copies"))
		var target string
		switch {
		case slices.Equal(now[:2], []string{source, holder}):
			return
		case now[1] == holder:
			target = source
		case now[0] == holder: // the two machines exchange their roles
			target = now[1]
		default:
			target = holder
		}
		run(n.T, m, "fleetctl volume move shop_data "+target)
	}
	n.Fatalf("the shop is not on %s with a copy on %s: %s", source, holder, run(n.T, m, "fleetctl volume list"))
}

// Each procedure goes on with the cluster that the one before has left.
func TestTheTutorialAndTheProceduresForTheBadDayWorkAsShown(t *testing.T) {
	t.Parallel()
	var n newcomer
	r := bootRented(t, patient, slices.Repeat([]netlab.Access{netlab.Public}, 5), n.equip(t, "m5"))
	n.begin(r.site, r.outside, "198.51.100.1", "203.0.113.1")
	replace := func(i int) {
		r.internet.Set(r.hosts[i], netlab.Link{})
		n.reinstall(i)
	}
	damageStores := func(machines ...*machinelab.Machine) {
		for _, m := range machines {
			run(t, m, "systemctl stop strake && "+flipBit)
		}
		for _, m := range machines {
			run(t, m, "systemctl start --no-block strake")
		}
	}

	n.follow("tutorial.md", nil)

	n.placeShop("m1", "m2")
	n.follow("bad-day.md#an-update-has-damaged-the-data", map[string]func(){
		"4. Delete the damaged data, and mend the update": func() {
			n.values["a4kicsztqz"] = n.values["qhai244f7q-38"] // the two sections show different names of kept data
			n.follow("bad-day.md#fetch-writes-from-kept-data", nil)
		},
	})

	n.placeShop("m1", "m2")
	r.internet.Set(r.hosts[0], netlab.Link{Cut: true}) // so no copy gets the next order
	run(t, r.machines[0], "curl -sf -d customer=Bob -d product=oar 127.0.0.1:8000/orders")
	r.powerOff(0)
	n.follow("bad-day.md#a-machine-with-data-has-died", map[string]func(){
		"4. Check the site": func() { n.pointName("203.0.113.3") },
		"5. Bring back a third machine": func() { // the machine returns, and is then lost for good
			r.powerOn(0)
			transcript(t, r.machines[1], "\n$ eventually strake status | grep -q 'volume restore shop_data --kept'")
			n.follow("bad-day.md#fetch-writes-from-kept-data", nil)
			r.powerOff(0)
			replace(0)
			n.prepare(0)
		},
	})

	run(t, r.machines[1], "strake backup --now")
	n.follow("bad-day.md#a-restore-drill", nil)
	r.powerOff(3)

	n.follow("bad-day.md#the-store-is-down-or-damaged", map[string]func(){
		"One member is damaged":    func() { damageStores(r.machines[2]) },
		"Most members are damaged": func() { damageStores(r.machines[1], r.machines[2]) },
		"1. Try to bring the machines back": func() {
			n.placeShop("m2", "m3")
			r.powerOff(0)
			r.powerOff(1)
		},
	})

	r.powerOff(2)
	for i := range 3 {
		replace(i)
	}
	n.follow("bad-day.md#all-is-lost", nil)
}

func TestTheShopOfTheManualSurvivesAPulledPlug(t *testing.T) {
	t.Parallel()
	var n newcomer
	r := bootRack(t, 4, patient, n.equip(t, "m4"))
	n.begin(r.site, r.outside, outsideAddr, floatingAddr, "192.0.2.", "10.77.0.", "203.0.113.", "10.77.0.")
	for i := range 3 {
		n.prepare(i)
	}
	n.follow("tutorial.md#2-start-the-cluster", nil)
	n.follow("sites.md#a-floating-address", map[string]func(){
		"Pull the plug": func() {
			time.Sleep(time.Minute) // as the page says
			holder := r.holder()    // one plug hits both the address and the database
			n.placeShop(fmt.Sprint("m", holder+1), fmt.Sprint("m", (holder+1)%3+1))
			r.powerOff(holder)
			transcript(t, n.laptop, "\n$ eventually curl https://"+shopName+"\n503 Service Unavailable")
			time.Sleep(time.Minute) // half of the time of Failover
		},
	})
}
