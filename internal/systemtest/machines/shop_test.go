//go:build linux

package machines_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/certtest"
)

// startPebble runs the test CA Pebble on a host with the address own. For the CA, each name has the address site.
func startPebble(t *testing.T, host *netlab.Host, own, site string, life time.Duration) (*certtest.Authority, *netlab.Process) {
	var conn net.PacketConn
	ok(t, host.Do(func() (err error) { conn, err = net.ListenPacket("udp", "127.0.0.1:53"); return err }))
	t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if q := query.Question[0]; q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(site)}}
		}
		_ = w.WriteMsg(reply) // the CA retries
	}))

	authority := certtest.New(t)
	cert, key := authority.Issue(t, "pebble", own)
	config := filepath.Join(t.TempDir(), "pebble.json")
	ok(t, os.WriteFile(config, fmt.Appendf(nil, `{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000",
		"certificate": %q, "privateKey": %q, "httpPort": 80, "certificateValidityPeriod": %.0f}}`, cert, key, life.Seconds()), 0o600))
	cmd := exec.Command("pebble", "-config", config, "-dnsserver", "127.0.0.1:53")
	cmd.Env = []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"}
	pebble, err := host.Start(cmd, nil)
	ok(t, err)
	return authority, pebble
}

// startCA runs the test CA Pebble outside the cluster. It returns the flags for strake https, and the
// root of the certificates, which live for a minute.
func (r *rack) startCA() (flags, root string) {
	authority, pebble := startPebble(r.T, r.outside, outsideAddr, floatingAddr, time.Minute)
	r.stopCA = pebble.Kill

	signer, err := os.ReadFile(authority.File())
	ok(r.T, err)
	write(r.T, r.machines[0], "/root/ca.pem", string(signer))
	flags = " --acme-directory https://" + outsideAddr + ":14000/dir --acme-roots /root/ca.pem"
	return flags, rootOfPebble(r.T, r.outside, outsideAddr, authority)
}

// rootOfPebble waits for the CA, and returns the root of the certificates that it issues.
func rootOfPebble(t *testing.T, host *netlab.Host, own string, authority *certtest.Authority) string {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: host.DialContext, TLSClientConfig: authority.Client(t, "")}}
	defer client.CloseIdleConnections()
	for deadline := time.Now().Add(enough); ; time.Sleep(100 * time.Millisecond) {
		response, err := client.Get("https://" + own + ":15000/roots/0")
		if err == nil {
			text, _ := io.ReadAll(response.Body) // an incomplete root fails later
			response.Body.Close()
			return string(text)
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// serial returns the number of the certificate that a client gets, after it has verified it.
func (r *rack) serial(root string) (string, error) {
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AppendCertsFromPEM([]byte(root))
	client := r.client(trust)
	defer client.CloseIdleConnections()
	response, err := client.Get("https://" + shopName)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	return response.TLS.PeerCertificates[0].SerialNumber.String(), nil
}

func TestAFloatingAddressSurvivesAPulledPlug(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, "machine: {copy-interval: 2s}\n", withLoopDevices)
	flags, root := r.startCA()
	m := r.machines[0]
	const tags = "registry.example.com/shop:1 registry.example.com/shop:2 registry.example.com/db:1"
	image := run(t, m, "podman tag web "+tags+" && podman save -q -m "+tags+" | base64")
	for _, m := range r.machines { // all have the same image, as from a registry
		write(t, m, "/tmp/shop", image)
		run(t, m, "base64 -d /tmp/shop | podman load -q")
	}
	const container = "[Container]\nRunInit=yes\nImage=registry.example.com/"
	write(t, m, "/root/root.pem", root)
	write(t, m, "/root/shop/web@.container", container+"shop:1\n[X-Fleet]\nHost=shop.example.com:80\n")
	write(t, m, "/root/shop/invoices.container", container+"shop:1\n[X-Fleet]\nAtMostOnce=yes\n")
	write(t, m, "/root/shop/db.container", container+"db:1\nVolume=orders:/data\n[X-Fleet]\nCopies=2\nFailover=30s\n")
	r.form()
	transcript(t, m, `
$ strake https `+floatingAddr+` --acme admin@example.com`+flags+`
$ fleetctl apply shop && fleetctl scale web=2
$ eventually strake status
$ curl -f --cacert root.pem https://`+shopName)
	l := r.startClients(byName)
	transcript(t, m, "\n$ sed -i s/shop:1/shop:2/ shop/web@.container && fleetctl apply shop")
	l.wantNoLoss("the new image")

	first, err := r.serial(root)
	ok(t, err)
	renewed := first
	for deadline := time.Now().Add(enough); renewed == first && time.Now().Before(deadline); time.Sleep(500 * time.Millisecond) {
		renewed, err = r.serial(root)
		ok(t, err)
	}
	if r.stopCA(); renewed == first {
		t.Fatal("the certificate is not renewed")
	}
	l.wantNoLoss("a renewal, and the loss of the CA")

	holder := r.holder() // one plug hits both the address and the database
	run(t, r.machines[0], fmt.Sprint("fleetctl volume move orders m", holder+1))
	r.on("db", "podman exec systemd-db sh -c 'echo paid >/data/order'", "")
	transcript(t, r.machines[0], "\n$ eventually "+allCopied)
	crash := time.Now()
	r.powerOff(holder)
	r.holder(holder)
	if got, err := r.serial(root); got != renewed || err != nil {
		t.Errorf("the next holder has the certificate %s, %v, want %s", got, err, renewed)
	}
	transcript(t, r.machines[(holder+1)%3], fmt.Sprintf("\n$ eventually fleetctl list-units --fields=unit,host,active | grep -v m%d | grep -c 'container.*\\sactive'\n^4$", holder+1))
	l.wantOneGap("the pulled plug", crash)
	const read = "podman exec systemd-db busybox cat /data/order 2>/dev/null; true"
	if got := run(t, r.machines[(holder+1)%3], read) + run(t, r.machines[(holder+2)%3], read); got != "paid\n" {
		t.Errorf("the other machines have the orders %q, want one that is paid", got)
	}
}
