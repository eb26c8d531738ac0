//go:build linux

package machines_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

const plainShop = "[Service]\nExecStart=/bin/busybox httpd -f -p 8080 -h /www\n[X-Fleet]\nHealthGrace=1s\nPorts=8080\nHost=" + shopName + "\n"

// openRentedShop forms a cluster of three rented servers. All of them serve one instance of plainShop by HTTPS.
func openRentedShop(t *testing.T) *rented {
	r := bootRented(t, "reboot: {enabled: false}\n", []netlab.Access{netlab.Public, netlab.Public, netlab.Public}, func(c *machinelab.Config) {
		c.Files[oneThread] = machinelab.File{} // one slow goroutine must not delay the routing
		c.Files["/www/cgi-bin/order"] = machinelab.File{Content: orderScript, Mode: 0o755}
	})
	t.Cleanup(func() {
		for i, m := range r.machines {
			if t.Failed() {
				log, _ := m.Run(context.Background(), "", "sh", "-c", "journalctl -o short-precise -n 120 | grep -v 'haproxy\\[' | cut -c-250; true") // it may be off
				t.Logf("m%d:\n%s", i+1, log)
			}
		}
	})
	r.form()
	write(t, r.machines[0], "/root/shop/web.service", plainShop)
	transcript(t, r.machines[0], `
$ eventually strake status
$ strake https --all-machines
$ openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout - -subj /CN=`+shopName+
		` -addext subjectAltName=DNS:`+shopName+` 2>/dev/null | fleetctl secret set tls-`+shopName+`
$ fleetctl apply shop
$ eventually strake status`)
	return r
}

// shopClient is on the outside host. For each request, it asks the callback for the address of the shop.
func (r *rented) shopClient(timeout time.Duration, resolve func() string) *http.Client {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return r.outside.DialContext(ctx, network, resolve()+":443")
	}
	transport := &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	return &http.Client{Timeout: timeout, Transport: transport}
}

// farLink gives two machines with this link the round trip, and the loss in each direction.
func farLink(roundTrip time.Duration, loss float64) netlab.Link {
	return netlab.Link{Delay: roundTrip / 4, Loss: loss / 2}
}

func (r *rented) setLinks(l netlab.Link) {
	for _, h := range r.hosts {
		r.internet.Set(h, l)
	}
}

// starts returns the identity of each run of the given services, on all machines.
func (r *rented) starts(services string) (all string) {
	for i, m := range r.machines {
		all += fmt.Sprintln("m", i+1, strings.Fields(run(r.T, m, "systemctl show -P InvocationID "+services)))
	}
	return all
}

// deployGuarded starts db1.service to db3.service with AtMostOnce=, each on a machine of its own.
func (r *rented) deployGuarded() {
	for i := range 3 {
		write(r.T, r.machines[0], fmt.Sprintf("/root/db/db%d.service", i+1), "[Service]\nExecStart=/bin/sleep infinity\n[X-Fleet]\nHealthGrace=1s\nAtMostOnce=yes\nConflicts=db*\n")
	}
	run(r.T, r.machines[0], "fleetctl apply /root/db")
}

const farUnits = "web db1 db2 db3 ingress"

func TestAFarClusterRestartsItsDaemonsAndChangesItsTiming(t *testing.T) {
	t.Parallel()
	r := openRentedShop(t)
	r.deployGuarded()
	before := r.starts(farUnits)
	r.setLinks(farLink(300*time.Millisecond, 0))
	next := 0
	var mu sync.Mutex // guards next
	l := r.startRequests(r.shopClient(10*time.Second, func() string {
		mu.Lock()
		defer mu.Unlock()
		next++
		return r.hosts[next%3].Addr().String()
	}), byName)

	for i, m := range r.machines {
		run(t, m, "systemctl restart strake")
		time.Sleep(15 * time.Second) // the lease of the last process would have ended
		transcript(t, m, "\n$ eventually strake status")
		l.wantNoLoss(fmt.Sprint("restart of the daemon on m", i+1))
	}
	transcript(t, r.machines[1], `
$ ! strake timing 5s
from 10s to 2m
$ strake timing 30s
^Timing: 30s$
^m1 +30s +10.5s +1.875s$
^m3 +30s +10.5s +1.875s$
$ eventually strake status`)
	for i, m := range r.machines {
		begin := time.Now()
		run(t, m, "strake status")
		took := time.Since(begin)
		if t.Logf("strake status on m%d takes %.1f s", i+1, took.Seconds()); took >= 3*time.Second {
			t.Error("want less than 3 s")
		}
	}
	l.wantNoLoss("change of the timing")
	if after := r.starts(farUnits); after != before {
		t.Errorf("got the runs\n%swant\n%s", after, before)
	}
}

func TestMeasureIdleTraffic(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	r := openRentedShop(t)
	sent := func(_ int, m *machinelab.Machine) float64 {
		return number(t, run(t, m, "ip -s link show eth0 | awk '/TX:/ { getline; print $1 }'"))
	}
	report := func(state string) {
		time.Sleep(*measure / 3)
		before := r.each(sent)
		time.Sleep(*measure)
		for i, after := range r.each(sent) {
			t.Logf("%s: m%d sends %.2f GB a day", state, i+1, (after-before[i])/1e9*float64(24*time.Hour)/float64(*measure))
		}
	}
	report("one site, timing 10s")
	run(t, r.machines[0], "strake timing 30s")
	report("one site, timing 30s")
	run(t, r.machines[0], "fleetctl destroy web.service && strake https --off")
	report("no unit, timing 30s")
	run(t, r.machines[0], "strake timing 10s")
	report("no unit, timing 10s")
}
