//go:build linux

package machines_test

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/kv"
)

// innerURLs are the servers of private.txtar.
const innerURLs = "1.cache.strake.internal 2.cache.strake.internal 3.cache.strake.internal web.strake.internal local.strake.internal:8080 " +
	"duo.strake.internal:9000 spread.strake.internal project-app.strake.internal open.strake.internal:8081"

// firewallCommands returns the block of docs/host.md that has a word, without its prompts.
func firewallCommands(t *testing.T, word string) string {
	page, err := os.ReadFile("../../../docs/host.md")
	ok(t, err)
	blocks := regexp.MustCompile(`(?m)(^    .*\n)+`).FindAllString(string(page), -1)
	i := slices.IndexFunc(blocks, func(block string) bool { return strings.Contains(block, word) })
	return strings.ReplaceAll(blocks[i], "all# ", "")
}

// awaitInnerAnswers asks each server from each machine, and from a container on each machine.
func (r *rented) awaitInnerAnswers(event string) {
	r.Log(event)
	for i, m := range r.machines {
		ask := "for url in " + innerURLs + "; do busybox timeout 3 busybox wget -q -O - $url | busybox grep -q inner-text || echo $url; done; echo done"
		awaitOutput(r.T, m, ask, "done")
		awaitOutput(r.T, m, fmt.Sprintf("podman exec systemd-cache_%d sh -c '%s'; true", i+1, ask), "done")
	}
	for i := range r.machines {
		addr := fmt.Sprint("203.0.113.", i+1)
		for _, path := range []string{"", "local", "plain", "app"} {
			r.awaitFromOutside(fmt.Sprintf("curl -skm 3 --resolve %[1]s:443:%[2]s https://%[1]s/%[3]s", shopName, addr, path), "inner-text\n")
		}
		r.awaitFromOutside("curl -sm 3 "+addr+":9000", "inner-text\n")
	}
}

func (r *rented) awaitFromOutside(command, want string) {
	r.Helper()
	for start := time.Now(); ; pause(start) {
		got, err := r.fromOutside(command)
		if got == want {
			return
		}
		if time.Since(start) > enough {
			r.Fatalf("%s: got %q and %v, want %q", command, got, err, want)
		}
	}
}

// checkProjectWithoutOptions applies a project that publishes its ports as it would on a laptop.
func (r *rented) checkProjectWithoutOptions() {
	transcript(r.T, r.machines[0], `
$ fleetctl apply pay
port 5432 stays private on a public address: to open it to the Internet, write 0.0.0.0:5432:80$
port 8085 stays private
port 5672 of all machines stays private
publishes port 2525 on the public address
$ fleetctl apply pay
Nothing to change
$ curl -sSm 3 127.0.0.1:5432 pay-db.strake.internal:5432 203.0.113.2:5672 | grep -c inner-text
\A3$
$ podman exec pay-site-1 busybox wget -q -T 9 -O - db pay-db.strake.internal:5432 pay-cache.strake.internal:6379 | grep -c inner-text
\A3$
$ strake status | grep ^Warning:.pay
\AWarning: pay-db.container publishes port 2525 on the public address 203.0.113.1\n\z`)
	for _, addr := range []string{"203.0.113.1", "203.0.113.3"} {
		r.awaitFromOutside(fmt.Sprintf("curl -skm 3 --resolve %[1]s:443:%[2]s https://%[1]s/pay", shopName, addr), "inner-text\n")
	}
	r.awaitFromOutside("curl -sm 3 203.0.113.1:2525", "inner-text\n")
	probes := "for at in 203.0.113.1:{5432,8085,5672} 203.0.113.2:5672 [2001:db8:1::1]:{5432,8085}; do curl -gsm 1 $at; [[ $? =~ ^(7|28)$ ]] || echo $at; done"
	if got, _ := r.fromOutside(probes); got != "" {
		r.Errorf("from outside: got %q, want no connection", got)
	}
	r.checkStrangers()
}

// checkStrangers lets the containers of another application try the project pay, from its machine and from another one.
func (r *rented) checkStrangers() {
	const ask = "for url in pay-db.strake.internal:2525 pay-db.strake.internal:5432 pay-cache.strake.internal:6379 pay-site.strake.internal:8085; " +
		"do busybox timeout 2 busybox wget -q -O /dev/null $url 2>/dev/null && echo $url; done"
	for i, m := range r.machines[:2] {
		awaitOutput(r.T, m, fmt.Sprintf("podman exec systemd-cache_%d sh -c '%s'; true", i+1, ask), "pay-db.strake.internal:2525")
	}
}

// m1 has no firewall, m2 has ufw, and m3 has firewalld.
func TestOnlyTheClusterReachesPrivatePortsOnRentedServers(t *testing.T) {
	t.Parallel()
	r := bootRented(t, calm+"api: {listen-all: false}\n", []netlab.Access{netlab.Public, netlab.Public, netlab.Public})
	m1, m2, m3 := r.unpack("private.txtar"), r.machines[1], r.machines[2]
	run(t, m2, "ufw logging off\n"+firewallCommands(t, "ufw allow 2379"))
	run(t, m3, "systemctl enable --now firewalld\n"+firewallCommands(t, "firewall-cmd"))
	run(t, m2, "systemctl enable ufw")
	r.form()
	transcript(t, m1, `
$ eventually strake status
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`
$ strake https --all-machines && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout - -subj /CN=shop -addext subjectAltName=DNS:`+shopName+` 2>/dev/null | fleetctl secret set tls-`+shopName+`
$ for i in 1 2 3; do ln -s cache@.container inner/cache@$i.container; done; ln -s web@.container inner/web@1.container
$ fleetctl apply inner >log 2>&1 && fleetctl apply project >>log 2>&1; result=$?; cat log; ! grep 'public address' log && exit $result
$ fleetctl apply open
^WARNING: open.container: line 4: the unit publishes port 8081 on the public address of its machine: .*127.0.0.1
$ eventually strake status
^Warning: open.container publishes port 8081 on the public address 203.0.113.1\n.*\n  Code: port-public$
$ curl -sk https://127.0.0.1:49153/login -o /dev/null`)
	r.checkProjectWithoutOptions()

	stop := r.internet.Capture()
	r.awaitInnerAnswers("at first")
	packets := stop()
	if i := slices.IndexFunc(packets, func(p []byte) bool {
		return bytes.Contains(p, []byte("inner-text")) || bytes.Contains(p, []byte("GET /"))
	}); i >= 0 {
		t.Errorf("a packet between the machines is in plain text: %q", packets[i])
	}
	if len(packets) < 100 {
		t.Errorf("the capture has %d packets, want the traffic of the tunnel", len(packets))
	}
	run(t, m1, "! curl -sm 3 project-app.strake.internal:81") // Compose opens only what the file names

	// The router of the provider is the closest that a stranger gets. It can even route the range of the overlay.
	private := strings.Fields(run(t, m1, "for name in 1.cache 2.cache 3.cache project-app; do getent ahostsv4 $name.strake.internal | head -n 1 | cut -d ' ' -f 1; done"))
	probes := "curl -skm 1 https://[2001:db8:1::1]:49153 -o /dev/null && echo 49153; curl -sm 3 203.0.113.1:8081"
	for i, host := range r.hosts {
		probes += fmt.Sprintf("; curl -sm 1 203.0.113.%d:8080 203.0.113.%[1]d:3000", i+1)
		for _, addr := range private {
			ok(t, r.internet.Route(netip.MustParseAddr(addr), host))
			if got, err := r.fromOutside("curl -sm 1 " + addr); err == nil {
				t.Errorf("from outside through m%d to %s: got %q, want no answer", i+1, addr, got)
			}
		}
	}
	if got, _ := r.fromOutside(probes); got != "inner-text\n" {
		t.Errorf("from outside: got %q, want only the answer of the published port", got)
	}

	// Planned work loses no request.
	run(t, m1, `systemd-run --unit=requests sh -c 'while sleep 0.05; do curl -sSfkm 5 --resolve `+shopName+`:443:203.0.113.1 https://`+shopName+` 2.cache.strake.internal; done >/root/answers 2>&1'`)
	for _, m := range r.machines {
		run(t, m, "systemctl restart strake")
		transcript(t, m1, "\n$ eventually strake status")
	}
	transcript(t, m1, `
$ sed -i '/^Image/a Environment=V=2' inner/web@.container && fleetctl apply inner
$ systemctl stop requests 2>stop.log && sort answers | uniq -c
\A *\d+ inner-text\n\z
$ sed -i s/:80/:82/ inner/web@.container && echo HealthTimeout=10s >>inner/web@.container && ! fleetctl apply inner
listen on all addresses of the container`)

	before := run(t, m1, "getent ahostsv4 2.cache.strake.internal")
	run(t, m1, "nft flush ruleset")
	run(t, m3, "firewall-cmd --reload")
	r.powerOff(1)
	list := strings.Fields(run(t, m3, "strake grant add ann --role read 2>&1 >/root/token | grep -o 'https:[^ ]*' | tr , '\n' | sort -r | sed '1{h;d};2G'"))
	if len(list) != 3 || !strings.Contains(list[0], "203.0.113.2") {
		t.Fatalf("grant add: got %q, want all machines, here m2 first", list)
	}
	run(t, m3, "timeout 8 fleetctl --token-file /root/token --endpoint "+strings.Join(list, ",")+" list-units")
	r.powerOn(1)
	r.awaitInnerAnswers("after a flush, a reload and a power cut")
	r.checkStrangers()
	if after := run(t, m1, "getent ahostsv4 2.cache.strake.internal"); after != before {
		t.Errorf("after the boot: got %q, want the same address %q", after, before)
	}
}

// All machines talk over a private network, and m2 also has a public address.
func TestPortsKeepToThemselvesInAMixedCluster(t *testing.T) {
	s := bootSite(t, 3, calm)
	m1, m2 := s.unpack("mixed.txtar"), s.machines[1]
	s.form()
	transcript(t, m1, `
$ eventually strake status
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`
$ fleetctl apply near >log 2>&1; result=$?; cat log; ! grep -i 'public address' log && exit $result
$ ip address add 10.9.9.1/32 dev eth0 && curl -sSm 3 10.9.9.1:5432
inner-text`)
	run(t, m2, "ip address add 203.0.113.2/32 dev eth0")
	transcript(t, m1, `
$ fleetctl apply far && fleetctl apply stack && fleetctl apply other
$ curl -sSm 3 `+s.hosts[1].Addr().String()+`:{3305,3306,5672,6379,27017} | grep -c inner-text
\A5$
$ eventually strake status | grep ^Warning.*publishes
\AWarning: range.container publishes port 3305 on the public address 203.0.113.2\n\z

# A job reaches its application on another machine with its first call.
$ fleetctl apply job`)
	transcript(t, m2, `
$ for at in 127.0.0.1:3306 203.0.113.2:{3305,3306,6379,27017}; do curl -so /dev/null -m 3 $at; echo $?; done | xargs
\A0 0 7 7 7$`)

	store := strings.TrimSpace(run(t, m2, "podman inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' stack-store-1"))
	get := func(container string) string {
		return "podman exec " + container + " busybox timeout 3 busybox wget -q -O - " + store + " 2>/dev/null || echo closed"
	}
	check := func() {
		awaitOutput(t, m1, get("stack-app-1"), "inner-text")
		awaitOutput(t, m1, get("other-far-1"), "closed")
		awaitOutput(t, m2, get("other-near-1"), "closed")
	}
	run(t, m2, "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables || true")
	check()
	for _, m := range s.machines {
		run(t, m, "systemctl stop strake")
	}
	run(t, m1, "systemctl restart stack-app")
	check()
	// Without a quorum, the daemon has only its file.
	run(t, m1, "nft delete table ip flannel_admission && nft delete table bridge flannel_admission && systemctl start --no-block strake")
	check()
}
