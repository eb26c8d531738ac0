//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/schedule/ingress"
)

// clientPage is a format for a script that answers with a name, and the address of the client.
const clientPage = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n%s sees %%s\\n' \"$HTTP_X_FORWARDED_FOR\"\n"

// pageServer returns a unit that serves clientPage at /cgi-bin/who.
func pageServer(name string, port int, hosts string) string {
	return fmt.Sprintf("[Service]\nExecStart=/bin/busybox httpd -f -p %[2]d -h /srv/%[1]s\n[X-Fleet]\nPorts=%[2]d\nHealthGrace=1s\nHost=%[3]s\n", name, port, hosts)
}

// expectOutside repeats curl on the outside host until its output matches a regular expression.
func (r *rented) expectOutside(args, want string) {
	r.Helper()
	for begin := time.Now(); ; pause(begin) {
		out, err := r.fromOutside("curl -sSk -m 3 -w '%{http_code} %{redirect_url}' " + args)
		if regexp.MustCompile(want).MatchString(out) {
			return
		}
		if time.Since(begin) > enough {
			r.Fatalf("curl %s: got %q, %v, want %s", args, out, err, want)
		}
	}
}

// makeLegoImage is a command that imitates the image of lego 5, which the lab cannot pull. It has Debian's lego 4 behind
// the script /root/lego-5, and the files for the test CA.
const makeLegoImage = `mkdir -p /tmp/lego/usr/bin && cd /tmp/lego && ln -s usr/bin bin && cp /bin/busybox bin &&
	for name in sh cat wget; do ln -s busybox bin/$name; done &&
	cp --parents -L /usr/bin/lego $(ldd /usr/bin/lego | grep -o '/[^ ]*') . &&
	cp /root/ca.pem /root/provider /root/lego-5 . && chmod +x provider lego-5 &&
	tar -c . | podman import --quiet --change 'ENTRYPOINT ["/lego-5"]' - docker.io/goacme/lego:v5.6.0`

// orderWildcard runs the example for lego on a machine, with the test CA Pebble and its DNS server.
func orderWildcard(t *testing.T, m *machinelab.Machine) {
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "pebble", "127.0.0.1")
	for name, path := range map[string]string{"ca.pem": authority.File(), "cert.pem": cert, "key.pem": key} {
		text, err := os.ReadFile(path)
		ok(t, err)
		write(t, m, "/root/"+name, string(text))
	}
	write(t, m, "/root/pebble.json", `{"pebble": {"listenAddress": "127.0.0.1:14000", "certificate": "/root/cert.pem", "privateKey": "/root/key.pem"}}`)
	write(t, m, "/root/provider", `#!/bin/sh
test "$(cat $CLOUDFLARE_DNS_API_TOKEN_FILE)" = token || exit 1
test $1 = cleanup || wget -q -O - --post-data "{\"host\": \"$2\", \"value\": \"$3\"}" http://127.0.0.1:8055/set-txt
`)
	write(t, m, "/root/lego-5", `#!/bin/sh -e
test "$1 $2" = "run --no-random-sleep"
shift 2
if test -d /data/certificates; then task=renew; else task=run; fi
exec /usr/bin/lego "$@" $task
`)
	run(t, m, makeLegoImage)
	service := strings.NewReplacer(
		"DOMAIN=example.com", "DOMAIN=shop.test",
		"PROVIDER=cloudflare", "PROVIDER=exec EXEC_PATH=/provider EXEC_SEQUENCE_INTERVAL=1 LEGO_CA_CERTIFICATES=/ca.pem",
		"=FLAGS=", `="FLAGS=--server https://127.0.0.1:14000/dir --dns.resolvers 127.0.0.1:8053 --dns.disable-cp"`,
	).Replace(example(t, "units/wildcard/wildcard.service"))
	write(t, m, "/root/wildcard/wildcard.service", service+"MachineMetadata=hostname=m1\n")
	write(t, m, "/root/wildcard/wildcard.timer", example(t, "units/wildcard/wildcard.timer"))
	transcript(t, m, `
$ systemd-run pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01= -https01= -tlsalpn01= -doh=
$ systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 pebble -config /root/pebble.json -dnsserver 127.0.0.1:8053
$ eventually curl -fsS --cacert ca.pem https://127.0.0.1:14000/dir
$ printf token | fleetctl secret set dns-token && fleetctl apply wildcard
$ eventually fleetctl status wildcard.service | grep 'Last run: success'
$ fleetctl secret list && systemctl start wildcard.service && journalctl -u wildcard.service
^tls-_\.shop\.test
no renewal`)
}

func TestRentedServersServeHTTPSAtTheRealPorts(t *testing.T) {
	t.Parallel()
	debianRoot(t)
	lego, err := exec.LookPath("lego")
	ok(t, err)
	r := bootRented(t, calm, []netlab.Access{netlab.Public, netlab.Public, netlab.Public}, func(c *machinelab.Config) {
		c.Programs["/usr/bin/lego"] = lego
	})
	m1, m2, m3 := r.machines[0], r.machines[1], r.machines[2]
	for _, m := range r.machines {
		for _, name := range []string{"web", "api"} {
			write(t, m, "/srv/"+name+"/cgi-bin/who", fmt.Sprintf(clientPage, name))
		}
		run(t, m, "chmod +x /srv/*/cgi-bin/who && mkdir /srv/api/api && echo the API >/srv/api/api/index.html")
	}
	r.form()
	const onM1 = "MachineMetadata=hostname=m1\n"
	write(t, m1, "/root/shop/web.service", pageServer("web", 8080, "shop.test *.shop.test www.shop.test->shop.test")+onM1)
	write(t, m1, "/root/shop/api.service", pageServer("api", 8081, "shop.test/api")+onM1)
	run(t, m3, "systemd-run --unit=other busybox httpd -f -p 127.0.0.1:80")
	transcript(t, m1, `
$ ! strake https --all-machines
\*:80 on m3: HAProxy cannot listen on 0.0.0.0:80, because another program has that port`)
	run(t, m3, "systemctl stop other")
	transcript(t, m2, `
$ ufw logging off && ufw allow 2379,2380,49153/tcp && ufw allow 51820/udp && ufw --force enable`)
	transcript(t, m1, `
$ strake https --all-machines && fleetctl apply shop
$ eventually ! strake status
^Problem: firewall on m2: ufw blocks TCP port 80; ufw blocks TCP port 443$
^ +ufw allow 443/tcp$
^Problem: \*\.shop\.test has no certificate.*\n  A wildcard needs a DNS-01 challenge`)
	awaitOutput(t, m2, "curl -s 127.0.0.1"+ingress.ReadyPath, "not ready")
	run(t, m2, "ufw allow 80,443/tcp")
	orderWildcard(t, m1)
	transcript(t, m1, `
$ eventually strake status
^https://\*\.shop\.test .* by CN=Pebble
^https://shop\.test/api .* by CN=Pebble.* api.service on m1:8081$
^https://www\.shop\.test .* by CN=Pebble.* redirect to shop.test$
$ curl -fsS --unix-socket /run/fleet.sock http://fleet/metrics | grep -c '^strake_certificate_expiry'
^3$`)
	t.Log(run(t, m1, "strake status"))

	const (
		viaM2 = "--connect-to ::203.0.113.2: "
		who   = "https://shop.test/cgi-bin/who"
		ready = "203.0.113.2" + ingress.ReadyPath
	)
	r.expectOutside(viaM2+who, "^web sees 198.51.100.1\n200")
	r.expectOutside("--connect-to '::[2001:db8:2::1]:' https://a.shop.test/cgi-bin/who", "^web sees 2001:db8:ff::1\n200")
	r.expectOutside(viaM2+"https://shop.test/api/", "^the API\n200")
	r.expectOutside(viaM2+"https://www.shop.test/a?b", `308 https://shop.test/a\?b$`)
	r.expectOutside("http://"+ready, "200 $")
	r.expectOutside("https://"+ready, "200 $")
	for _, addr := range []string{"203.0.113.1:10080", "203.0.113.1:10443", "[2001:db8:1::1]:10443"} {
		r.expectOutside("http://"+addr, `curl: \(7\)`)
	}
	transcript(t, m2, `
$ curl -fsSk --connect-to ::127.0.0.1: `+who+` && nft list table ip strake >rules && ! grep dnat rules
^web sees 127.0.0.1$`)

	const asBalancer = viaM2 + "-H 'X-Forwarded-For: 192.0.2.7' -H 'X-Forwarded-Proto: https' http://shop.test/cgi-bin/who"
	r.expectOutside(asBalancer, "308 "+who)
	transcript(t, m1, `
$ ! strake https --all-machines --behind 10.0.0.0/8
10.0.0.0/8 contains the overlay network 10.244.0.0/16
$ systemctl show -P InvocationID ingress >before && strake https --all-machines --behind 198.51.100.0/24 2001:db8:fe::/48
$ systemctl show -P InvocationID ingress | cmp - before`)
	r.expectOutside(asBalancer, "^web sees 192.0.2.7\n200")
	r.expectOutside(viaM2+"--haproxy-protocol "+who, "^web sees 198.51.100.1\n200")
	transcript(t, m2, `
$ eventually journalctl -u ingress | grep 'client=192.0.2.7 site=shop.test status=200'
$ curl -fsSk --connect-to ::127.0.0.1: -H 'X-Forwarded-For: 192.0.2.7' `+who+`
^web sees 127.0.0.1$
$ ! curl -fsSk --connect-to ::127.0.0.1: --haproxy-protocol `+who)

	awaitReadiness := func(event, status string) {
		t.Helper()
		begin := time.Now()
		awaitOutput(t, m2, "curl -s -o /dev/null -w '%{http_code}' 127.0.0.1"+ingress.ReadyPath, status)
		t.Logf("%s: %s after %.1f s", event, status, time.Since(begin).Seconds())
	}
	run(t, m1, "fleetctl drain m2")
	awaitReadiness("drain", "503")
	r.expectOutside(viaM2+who, "^web sees 198.51.100.1\n200")
	run(t, m1, "fleetctl uncordon m2")
	awaitReadiness("end of the drain", "200")

	run(t, m2, "nft 'table inet lab { chain out { type filter hook output priority 0; tcp dport 8081 drop; }; }'")
	awaitReadiness("no way to a backend", "503")
	run(t, m2, "nft delete table inet lab")
	awaitReadiness("the way is open again", "200")

	r.internet.Set(r.hosts[1], netlab.Link{Cut: true})
	awaitReadiness("cut off", "503")
	r.internet.Set(r.hosts[1], netlab.Link{})
	awaitReadiness("connected again", "200")

	write(t, m1, "/root/own.service", "[Service]\nExecStart=/bin/busybox httpd -f -p 80 -h /srv/api\nRestart=always\nRestartSec=2\n[X-Fleet]\nPorts=80\n"+onM1)
	transcript(t, m1, `
$ ! fleetctl start --no-block own.service
own.service: line 6: port 80 belongs to the proxy that serves HTTPS for all sites
$ eventually strake status`)

	// No machine reaches the backends now. A balancer must keep those that are left, for the other sites.
	r.powerOff(0)
	transcript(t, m2, `
$ eventually ! strake status
^Problem: m1 `)
	awaitReadiness("loss of the machine with the backends", "200")
	transcript(t, m2, `
$ strake https --off && ! fleetctl secret list | grep strake-https && ! curl -s 127.0.0.1`)
}
