//go:build linux

package machines_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

// providerSection has the commands that need the API of a provider.
const providerSection = "sites.md#with-the-api-of-your-provider"

// overrideOfPage returns the first Compose file that a page of the manual shows.
func overrideOfPage(t *testing.T, name string) string {
	text, err := os.ReadFile("../../../docs/" + name)
	ok(t, err)
	override := regexp.MustCompile(`(?m)^    services:\n(    .*\n)+`).Find(text)
	if override == nil {
		t.Fatalf("%s has no Compose file", name)
	}
	return string(override)
}

// followManual runs the commands of the manual for rented servers, with a test CA and a mock provider.
func (p *provider) followManual(withFirewall bool) {
	m1 := p.machines[0]
	write(p.T, m1, "/root/shop/compose.override.yaml", overrideOfPage(p.T, "ports.md"))
	p.copyUnits("floating-address.service", "claim-address.service")
	const caAddr = "198.51.100.1"
	authority, _ := startPebble(p.T, p.outside, caAddr, "203.0.113.1", 90*24*time.Hour)
	signer, err := os.ReadFile(authority.File())
	ok(p.T, err)
	write(p.T, m1, "/root/ca.pem", string(signer))

	r := reader{site: p.site, inLab: strings.NewReplacer("TOKEN", "sesame")}
	r.follow("host.md#systemd-resolved", nil)
	if withFirewall {
		r.follow("host.md#firewalls", nil)
	}
	p.form()
	run(p.T, m1, "strake https --all-machines --acme admin@example.com --acme-directory https://"+caAddr+":14000/dir --acme-roots /root/ca.pem")
	r.follow("ports.md#close-a-published-port", nil)
	r.follow(providerSection, nil)
}

// openPorts tries the well-known ports of an address from outside, and each port that a process in the lab listens on.
func (r *rented) openPorts(addr string) (open []int) {
	var ports []int
	for port := range 1024 {
		ports = append(ports, port+1)
	}
	for _, m := range r.machines {
		const listening = `for pid in 1 $(podman ps --format '{{.Pid}}'); do nsenter -t $pid -n ss -Hltn; done | awk '{sub(/.*:/, "", $4); print $4}'`
		for word := range strings.FieldsSeq(run(r.T, m, listening)) {
			port, err := strconv.Atoi(word)
			ok(r.T, err)
			ports = append(ports, port)
		}
	}
	var mu sync.Mutex
	for batch := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(ports))), 400) {
		var dials sync.WaitGroup
		for _, port := range batch {
			dials.Go(func() {
				ctx, cancel := context.WithTimeout(r.Context(), 4*time.Second)
				defer cancel()
				conn, err := r.outside.DialContext(ctx, "tcp", net.JoinHostPort(addr, strconv.Itoa(port)))
				if err != nil {
					return
				}
				conn.Close()
				mu.Lock()
				defer mu.Unlock()
				open = append(open, port)
			})
		}
		dials.Wait()
	}
	slices.Sort(open)
	return open
}

func TestThePageForRentedServersOpensOnlyItsPorts(t *testing.T) {
	t.Parallel()
	for name, withFirewall := range map[string]bool{"open": false, "ufw": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := bootRented(t, calm, []netlab.Access{netlab.Public, netlab.Public, netlab.Public}, withLoopDevices, withImages(t))
			r.unpack("docker.txtar")
			for _, m := range r.machines {
				run(t, m, "podman load -q </images/servers.tar && ufw logging off && systemctl unmask ssh && systemctl start ssh")
			}
			stop := r.internet.Capture()
			startProvider(r).followManual(withFirewall)
			for i, addr := range []string{"203.0.113.1", "203.0.113.2", "203.0.113.3", rentedAddr} {
				r.awaitFromOutside(fmt.Sprintf("curl -skm 5 --connect-to ::%s: https://%s | cut -d ' ' -f 1", addr, shopName), "php=1\n")
				order := fmt.Sprintf("curl -skm 20 --connect-to ::%s: https://%s/order", addr, shopName)
				r.awaitFromOutside(order, fmt.Sprintf("php=1 rows=%d key=%[1]d note=no\n", i+1))
			}
			transcript(t, r.machines[0], "\n$ eventually "+allCopied+"\n$ eventually strake status >status && ! grep port-public status")

			if withFirewall {
				home := run(t, r.machines[0], "fleetctl list-units --fields=unit,host | awk '/^shop-db/ {print $2}'")
				transcript(t, r.machines[home[1]-'1'], `
$ ufw delete allow in on podman+ to any port 53 && ! strake status
^Problem: firewall on m.: ufw blocks UDP port 53$
$ strake status | grep '^ *ufw allow from 10.89.0.0/16' | sh -e && strake status`)
			}

			packets := stop()
			for _, plain := range []string{"php=1", "GET /", "orders", shopName + "\r\n"} {
				if i := slices.IndexFunc(packets, func(p []byte) bool { return bytes.Contains(p, []byte(plain)) }); i >= 0 {
					t.Errorf("a packet between the machines has %q in plain text: %q", plain, packets[i])
				}
			}
			if len(packets) < 1000 {
				t.Errorf("the capture has %d packets, want the traffic of the cluster", len(packets))
			}
			for i := 1; i <= 3; i++ {
				for addr, want := range map[string][]int{
					fmt.Sprint("203.0.113.", i):      {22, 80, 443, 2379, 2380, 49153},
					fmt.Sprintf("2001:db8:%d::1", i): {22, 80, 443, 49153},
				} {
					if got := r.openPorts(addr); !slices.Equal(got, want) {
						t.Errorf("%s has the open ports %v, want %v", addr, got, want)
					}
				}
			}
		})
	}
}
