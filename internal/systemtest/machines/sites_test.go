//go:build linux

package machines_test

import (
	"testing"
)

// faultyServer answers /broken with 500. The variable FAULT, or a file in /run, makes more paths fail.
const faultyServer = `import http.server, os

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        def has(fault):
            return os.environ.get("FAULT") == fault or os.path.exists("/run/fault-" + fault)
        status = 200
        if has("all") or has("paths") and self.path != "/":
            status = 502
        if self.path == "/broken" or has("root") and self.path == "/":
            status = 500
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
`

func faultyUnit(fault string) string {
	return "[Service]\nExecStart=/usr/bin/python3 /srv/server.py\nEnvironment=FAULT=" + fault +
		"\n[X-Fleet]\nPorts=8080\nHealthTimeout=15s\nHost=" + shopName + "\n"
}

func TestGreenMeansThatTheSiteAnswers(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, calm)
	m1 := r.machines[0]
	onAll := func(command string) {
		for _, m := range r.machines {
			run(t, m, command)
		}
	}
	for _, m := range r.machines {
		write(t, m, "/srv/server.py", faultyServer)
	}
	for _, fault := range []string{"none", "other", "all", "paths"} {
		write(t, m1, "/root/"+fault+"/shop/web.service", faultyUnit(fault))
	}
	r.form()
	transcript(t, m1, "\n$ eventually strake status\n^Cluster level: [6-9]")
	r.ownCertificate()
	const (
		site    = "https://" + shopName
		metrics = "curl -fsS --unix-socket /run/fleet.sock http://fleet/metrics"
		// A probe that ended at the proxy of its own machine would pass this rule.
		closeWay = "nft 'table inet lab { chain out { type filter hook postrouting priority 0; oifname != lo tcp dport 443 drop; }; }'"
		openWay  = "nft delete table inet lab"
	)
	transcript(t, m1, `
$ fleetctl apply none/shop
$ eventually strake status`)

	// The site has no visitors.
	onAll("touch /run/fault-all && " + closeWay)
	transcript(t, m1, `
$ eventually ! strake status
^Problem: `+site+` does not answer: GET / gets the status 502\n  See: fleetctl journal web.service
^Problem: m. does not reach the sites at the floating address `+floatingAddr+`:443: timeout$
$ `+metrics+`
^strake_site_up\{site="`+site+`"\} 0$
^strake_site_requests_total\{site="`+site+`"\} 0$
^strake_finding\{code="site-failing",.*subject="`+site+`"\} 1$`)
	t.Log(run(t, m1, "! strake status"))
	onAll("rm /run/fault-all && " + openWay + " && ! journalctl -u ingress | grep client=")
	transcript(t, m1, `
$ eventually strake status
# A reading of the proxy counts as fresh for 200 ms.
$ for page in a b c broken broken; do curl -sk `+site+`/$page; done; sleep 0.25; `+metrics+`
^strake_site_up\{site="`+site+`"\} 1$
^strake_site_requests_total\{site="`+site+`"\} 5$
^strake_site_errors_total\{site="`+site+`"\} 2$
$ ! fleetctl apply all/shop
`+site+` worked before, but has failed for 15s .*: GET / gets the status 502
$ strake status && fleetctl cat web.service
FAULT=none
$ systemd-run --unit=client sh -c 'while sleep 0.1; do curl -sk `+site+`/broken; done'
$ fleetctl apply other/shop && strake status && systemctl stop client
$ systemd-run --unit=clients sh -c 'while sleep 0.2; do curl -sk -m 2 `+site+`/a `+site+`/b; done'
$ eventually journalctl -u ingress -n 3 | grep -c status=200
^3$
$ ! fleetctl apply paths/shop
`+site+` worked before, but has failed for 15s .*: nearly all requests
$ eventually strake status && fleetctl cat web.service
FAULT=other
$ strake https --all-machines && sed -i 's/^`+floatingAddr+`/127.0.0.1/' /etc/hosts`)

	// Only the root works.
	onAll("touch /run/fault-paths")
	run(t, m1, closeWay)
	transcript(t, m1, `
$ eventually ! strake status
^Problem: `+site+` does not answer: \d+ of its last \d+ requests have ended with a status 5xx
^Problem: m1 does not reach the sites at 10.77.0.[23]:443 on m[23]: timeout$`)
	t.Log(run(t, m1, "! strake status"))
	onAll("rm /run/fault-paths")
	transcript(t, m1, `
$ strake https --all-machines --behind `+outsideAddr+`
$ eventually strake status`)
}

// oneWorkerServer handles one request at a time, as gunicorn does by default. /report takes 14 seconds.
const oneWorkerServer = `import http.server, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/report":
            time.sleep(14)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

http.server.HTTPServer.request_queue_size = 128
http.server.HTTPServer(("", 8080), Handler).serve_forever()
`

func TestVisitorsWaitForTheOnlyInstanceWhileItIsBusy(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 1, calm)
	m := r.machines[0]
	write(t, m, "/srv/server.py", oneWorkerServer)
	write(t, m, "/root/shop/web.service", faultyUnit("none"))
	run(t, m, "/root/strake up")
	r.ownCertificate()
	const (
		get      = `curl -sk -m 45 -w '%{http_code}\n' https://` + shopName
		visitors = get + `/report & for i in $(seq 13); do sleep 1; ` + get + `/ & done; wait`
	)
	transcript(t, m, `
$ fleetctl apply shop
$ eventually strake status && systemctl show -P MainPID web >pid
$ (`+visitors+`) | sort | uniq -c
\A *14 200\n\z
$ eventually strake status && systemctl show -P MainPID web | cmp - pid

# Two reports take longer than a failing check may last.
$ (`+get+`/report & `+get+`/report & for i in $(seq 13); do sleep 2; `+get+`/ & done; wait) | sort | uniq -c
\A *15 200\n\z
$ eventually strake status && systemctl show -P MainPID web | cmp - pid

# The check fails during the restart, and before the rollout.
$ (`+visitors+`) >codes & sleep 2 && fleetctl restart web && wait && sort codes | uniq -c
^ *14 200$
$ eventually strake status
$ (`+visitors+`) >codes & sleep 9 && echo Priority=1 >>shop/web.service && fleetctl apply shop && wait && sort codes | uniq -c
^ *14 200$`)
}
