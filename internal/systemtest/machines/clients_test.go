//go:build linux

package machines_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

const (
	floatingAddr = "10.77.0.10"
	outsideAddr  = "10.77.0.254"
	shopName     = "shop.example.com"
	byPort       = "http://" + floatingAddr + ":81/cgi-bin/order"
	byName       = "https://" + shopName + "/cgi-bin/order"
)

// rack is a site on an Ethernet segment. The host outside is its gateway, and has the clients.
type rack struct {
	*site
	segment *netlab.Segment
	outside *netlab.Host
	stopCA  func() // set by startCA
}

// orderScript takes some time, so that a careless stop hits open requests.
const orderScript = "#!/bin/sh\n/bin/busybox usleep 200000; printf 'Content-Type: text/plain\\r\\n\\r\\nordered\\n'\n"

// bootRack boots machines that have the image localhost/web, with the script /cgi-bin/order.
func bootRack(t *testing.T, n int, config string, adjust ...func(*machinelab.Config)) *rack {
	debianRoot(t)
	segment, err := netlab.NewSegment()
	ok(t, err)
	t.Cleanup(segment.Close)
	r := &rack{site: &site{T: t}, segment: segment}
	r.outside, err = segment.AddHost("outside", netip.MustParsePrefix(outsideAddr+"/24"))
	ok(t, err)
	addHost := func(name string) (*netlab.Host, error) {
		return segment.AddHost(name, netip.MustParsePrefix("10.77.0."+name[1:]+"/24"))
	}
	r.bootAll(n, addHost, func(c *machinelab.Config) {
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: config}
		c.Files["/etc/hosts"] = machinelab.File{Content: "127.0.0.1 localhost\n" + floatingAddr + " " + shopName + "\n"}
		c.Files[oneThread] = machinelab.File{} // one slow goroutine must not delay the routing
		c.Files["/etc/systemd/system/lab.target.d/logind.conf"] = machinelab.File{Content: "[Unit]\nWants=systemd-logind.service\n"}
		for _, f := range adjust {
			f(c)
		}
	})
	for _, m := range r.machines {
		write(t, m, "/tmp/image/www/cgi-bin/order", orderScript)
		run(t, m, "ip route add default via "+outsideAddr+" && chmod +x /tmp/image/www/cgi-bin/order && "+makeImage)
	}
	t.Cleanup(func() {
		for i, m := range r.machines {
			if t.Failed() {
				log, _ := m.Run(context.Background(), "", "sh", "-c", "journalctl -o short-precise -n 150 | grep -v 'podman\\[' | cut -c-250; strake status; true") // it may be off
				t.Logf("m%d:\n%s", i+1, log)
			}
		}
	})
	return r
}

// setCut also drops the frames of a machine's kernel, which outlives its power.
func (r *rack) setCut(i int, cut bool) { ok(r.T, r.segment.SetCut(r.hosts[i], cut)) }

func (r *rack) powerOff(i int) {
	r.setCut(i, true)
	r.machines[i].PowerOff()
}

func (r *rack) powerOn(i int) {
	r.setCut(i, false)
	ok(r.T, r.machines[i].PowerOn(limited(r.T)))
}

// holder waits until exactly one of the machines has the floating address, and returns its index.
func (r *rack) holder(except ...int) int {
	r.Helper()
	var holders []int
	for deadline := time.Now().Add(enough); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		holders = nil
		for i, m := range r.machines {
			if !slices.Contains(except, i) && run(r.T, m, "ip -o address show to "+floatingAddr) != "" {
				holders = append(holders, i)
			}
		}
		if len(holders) == 1 {
			return holders[0]
		}
	}
	r.Fatalf("got the holders %v, want one", holders)
	return 0
}

func (r *rack) awaitGreen(m *machinelab.Machine) {
	r.Helper()
	transcript(r.T, m, "\n$ eventually strake status")
}

// ownCertificate turns on HTTPS with a certificate that no CA has signed.
func (r *rack) ownCertificate() {
	run(r.T, r.machines[0], "strake https "+floatingAddr+" && "+setOwnCertificate)
}

const setOwnCertificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout - " +
	"-subj /CN=" + shopName + " -addext subjectAltName=DNS:" + shopName + " 2>/dev/null | fleetctl secret set tls-" + shopName

// client is outside the cluster. It keeps its connections alive, and never repeats a POST.
func (r *rack) client(trust *tls.Config) *http.Client {
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		return r.outside.DialContext(ctx, network, strings.Replace(addr, shopName, floatingAddr, 1))
	}
	return &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: dial, TLSClientConfig: trust, MaxIdleConnsPerHost: 20}}
}

// load sends ten requests a second to each URL.
type load struct {
	*site
	mu       sync.Mutex
	requests []*request // guarded by mu; since the last check
}

type request struct {
	url  string
	sent time.Time
	done chan struct{}
	took time.Duration // set before done is closed, as is err
	err  error
}

func post(client *http.Client, url string) error {
	response, err := client.Post(url, "text/plain", strings.NewReader("one"))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != "ordered\n" {
		err = fmt.Errorf("%s: %.60q", response.Status, body)
	}
	return err
}

// startClients waits until the URLs answer, and then sends requests until the end of the test.
func (r *rack) startClients(urls ...string) *load {
	return r.startRequests(r.client(&tls.Config{InsecureSkipVerify: true}), urls...)
}

// startRequests is startClients with a client of your own.
func (s *site) startRequests(client *http.Client, urls ...string) *load {
	l := &load{site: s}
	var sending sync.WaitGroup
	s.Cleanup(sending.Wait)
	for _, url := range urls {
		for deadline := time.Now().Add(enough); post(client, url) != nil; time.Sleep(100 * time.Millisecond) {
			if time.Now().After(deadline) {
				s.Fatal(post(client, url))
			}
		}
		sending.Go(func() {
			for ; s.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
				req := l.add(url)
				sending.Go(func() { req.end(post(client, url)) })
			}
		})
	}
	return l
}

// add notes a request that is about to be sent. The caller must end it.
func (l *load) add(url string) *request {
	req := &request{url: url, sent: time.Now(), done: make(chan struct{})}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests = append(l.requests, req)
	return req
}

func (req *request) end(err error) {
	req.err = err
	req.took = time.Since(req.sent)
	close(req.done)
}

// take waits for the results of all requests since the last call, logs them, and returns the failures.
func (l *load) take(event string) (lost []*request) {
	l.Helper()
	time.Sleep(time.Second) // for late effects of the event
	l.mu.Lock()
	all := l.requests
	l.requests = nil
	l.mu.Unlock()
	var slowest time.Duration
	for _, req := range all {
		if <-req.done; req.err != nil {
			lost = append(lost, req)
		} else {
			slowest = max(slowest, req.took)
		}
	}
	l.Logf("%s: %d of %d requests lost, the slowest other one took %.1f s", event, len(lost), len(all), slowest.Seconds())
	return lost
}

func (l *load) wantNoLoss(event string) {
	l.Helper()
	lost := l.take(event)
	for _, req := range lost[:min(len(lost), 20)] {
		l.Errorf("%s: a loss at %s: %v", event, req.sent.Format(time.StampMilli), req.err)
	}
}

// gapLimit allows for a busy host. The benchmark of the package floating measures the gap.
const gapLimit = 6 * time.Second

// wantOneGap requires that no request is lost once the gap after a crash is over.
func (l *load) wantOneGap(event string, crash time.Time) {
	l.Helper()
	time.Sleep(time.Until(crash.Add(gapLimit + time.Second)))
	for _, req := range l.take(event) {
		if after := req.sent.Sub(crash); after > gapLimit {
			l.Errorf("%s: a loss after %.1f s: %s: %v", event, after.Seconds(), req.url, req.err)
			return
		}
	}
}

// guardedUnit ignores SIGTERM, and writes the time of the host's kernel and its PID ten times a second.
const guardedUnit = `[Service]
ExecStart=/bin/bash -c 'trap "" TERM; while read now idle </proc/uptime; do echo $$now $$$$ >>/root/beats; read -t 0.1 <> <(:); done'
TimeoutStopSec=8
Restart=always
[X-Fleet]
AtMostOnce=yes
`

// life is the time for which one copy of guardedUnit has run, in seconds of /proc/uptime.
type life struct {
	machine, pid string
	begin, end   float64
}

func uptime(t *testing.T) float64 {
	text, err := os.ReadFile("/proc/uptime")
	ok(t, err)
	return number(t, strings.Fields(string(text))[0])
}

// lives returns the copies of guardedUnit in their order, and fails if two of them overlap. All machines must be on.
func (s *site) lives() (all []life) {
	s.Helper()
	for i, m := range s.machines {
		for line := range strings.Lines(run(s.T, m, `cat /root/beats 2>/dev/null | awk '$2 != p { if (p) print p, b, e; p = $2; b = $1 } { e = $1 } END { if (p) print p, b, e }'`)) {
			words := strings.Fields(line)
			all = append(all, life{"m" + strconv.Itoa(i+1), words[0], number(s.T, words[1]), number(s.T, words[2])})
		}
	}
	slices.SortFunc(all, func(a, b life) int { return cmp.Compare(a.begin, b.begin) })
	for i := 1; i < len(all); i++ {
		if all[i].begin <= all[i-1].end {
			s.Errorf("two copies overlap: %+v and %+v", all[i-1], all[i])
		}
	}
	return all
}
