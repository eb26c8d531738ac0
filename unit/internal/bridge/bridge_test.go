package bridge_test

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit/internal/bridge"
)

// machine has the files of a machine in a directory.
type machine struct {
	*testing.T
	root string
}

func newMachine(t *testing.T) machine { return machine{t, t.TempDir()} }

func (m machine) ok(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m machine) write(name, text string) {
	name = filepath.Join(m.root, name)
	m.ok(os.MkdirAll(filepath.Dir(name), 0o755))
	m.ok(os.WriteFile(name, []byte(text), 0o644))
}

func (m machine) book() bridge.Book {
	return bridge.Book{Dir: filepath.Join(m.root, "book"), Podman: bridge.ReadPodman(m.root)}
}

// create writes a network as Podman does.
func (m machine) create(name, subnet string) {
	gateway := netip.MustParsePrefix(subnet).Addr().Next()
	m.write("etc/containers/networks/"+name+".json", fmt.Sprintf(
		`{"id": "abc", "driver": "bridge", "network_interface": "podman1", "subnets": [{"subnet": %q, "gateway": "%s"}]}`, subnet, gateway))
}

// assign returns the addresses of the unit, whose container has the same name, or the error.
func (m machine) assign(d bridge.Definition, unit string, fixed ...netip.Addr) string {
	n, err := m.book().Open(d)
	m.ok(err)
	addresses, err := n.Assign(bridge.Request{Unit: unit, Container: unit, Fixed: fixed, Brief: unit == "once"})
	if err != nil {
		return err.Error()
	}
	m.ok(n.Save())
	return strings.Trim(fmt.Sprint(addresses), "[]")
}

func (m machine) want(got, want string) {
	m.Helper()
	if got != want {
		m.Errorf("got %q, want %q", got, want)
	}
}

// podmanRange returns the range in Podman's file, after the ID.
func (m machine) podmanRange(name string) string {
	text, err := os.ReadFile(filepath.Join(m.root, "etc/containers/networks", name+".json"))
	m.ok(err)
	var values []string
	for _, match := range regexp.MustCompile(`"(?:id|start_ip|end_ip)": "(.*?)"`).FindAllStringSubmatch(string(text), -1) {
		values = append(values, match[1])
	}
	return strings.Join(values, " ")
}

var shop = bridge.Definition{Name: "shop"}

func TestAUnitKeepsItsAddressAndPodmanStaysAway(t *testing.T) {
	m := newMachine(t)
	m.want(m.assign(shop, "php"), "10.89.255.239")
	m.create("shop", "10.89.255.0/24")
	m.want(m.assign(shop, "web"), "10.89.255.238")
	m.want(m.assign(shop, "php"), "10.89.255.239")
	m.want(m.podmanRange("shop"), "abc 10.89.255.2 10.89.255.237")

	// After a prune, the network returns with its subnet, unless another one has taken that.
	m.ok(m.book().Podman.Remove("shop"))
	m.want(m.assign(bridge.Definition{Name: "blog"}, "blog"), "10.89.254.239")
	m.want(m.assign(shop, "web"), "10.89.255.238")
	m.create("other", "10.89.255.0/24")
	m.want(m.assign(shop, "web"), "10.89.253.239")
}

func TestRunningContainersKeepTheAddressesFromPodman(t *testing.T) {
	m := newMachine(t)
	m.create("shop", "10.89.0.0/24")
	m.write("run/containers/networks/aardvark-dns/shop", "10.89.0.1\n1a 10.89.0.7  php,alias\n2b 10.89.0.239  stranger,web\n")
	m.want(m.assign(shop, "php"), "10.89.0.7")
	m.want(m.assign(shop, "web"), "10.89.0.238")
	m.want(m.podmanRange("shop"), "abc 10.89.0.8 10.89.0.237")
}

func TestTheFileDecidesWhatItStates(t *testing.T) {
	m := newMachine(t)
	d := bridge.Definition{Name: "lan", Subnets: []bridge.Subnet{
		{Prefix: netip.MustParsePrefix("172.20.0.0/16"), Range: bridge.ParseRange("172.20.5.0/29")},
		{Prefix: netip.MustParsePrefix("fd00::/120")},
	}}
	m.want(m.assign(d, "a"), "172.20.5.7 fd00::ef")
	m.want(m.assign(d, "b", netip.MustParseAddr("172.20.5.7")), "172.20.5.7 fd00::ef")
	m.want(m.assign(d, "a"), "172.20.5.6 fd00::ee")
}

func TestANewSubnetAvoidsRoutesAndFollowsTheSettings(t *testing.T) {
	m := newMachine(t)
	m.write("etc/containers/containers.conf.d/pool.conf", "[network]\ndefault_subnet_pools = [\n  {\"base\" = \"172.30.0.0/22\", \"size\" = 24},\n]\n")
	book := m.book()
	book.Podman.Routes = []netip.Prefix{netip.MustParsePrefix("172.30.2.0/23"), netip.MustParsePrefix("172.16.0.0/12")}
	n, err := book.Open(shop)
	m.ok(err)
	m.want(n.Subnets[0].Prefix.String(), "172.30.1.0/24")
}

func TestAnAddressGoesAWeekAfterItsUnit(t *testing.T) {
	m := newMachine(t)
	m.create("shop", "10.89.0.0/29")
	for i, unit := range []string{"a", "b", "c", "d", "once"} {
		m.want(m.assign(shop, unit), fmt.Sprint("10.89.0.", 6-i))
	}
	const full = "the network shop has no free address from 10.89.0.1 to 10.89.0.6"
	m.want(m.assign(shop, "e"), full)
	now := time.Now()
	sweep := func(after time.Duration, loaded string) string {
		idle, err := m.book().Sweep(now.Add(after), func(unit, _ string) bool { return strings.Contains(loaded, unit) })
		m.ok(err)
		return fmt.Sprint(idle)
	}
	m.want(sweep(0, "a b c"), "[]")
	m.want(m.assign(shop, "e"), "10.89.0.2") // of the one-off container
	m.want(m.assign(shop, "f"), "10.89.0.3") // the network is full, and d is gone
	m.want(sweep(0, ""), "[shop]")
	sweep(bridge.AddressLife, "")
	m.want(m.assign(shop, "b"), "10.89.0.5")
	sweep(bridge.AddressLife+time.Second, "b")
	m.want(m.assign(shop, "f"), "10.89.0.6")

	sweep(0, "")
	sweep(2*bridge.AddressLife, "")
	m.want(sweep(0, ""), "[]")
	m.want(m.podmanRange("shop"), "abc 10.89.0.1 10.89.0.6")
}

func TestOnlyAStatedDifferenceCounts(t *testing.T) {
	m := newMachine(t)
	m.create("shop", "10.89.0.0/24")
	subnet := func(text string) []bridge.Subnet { return []bridge.Subnet{{Prefix: netip.MustParsePrefix(text)}} }
	for _, c := range []struct {
		d    bridge.Definition
		want bool
	}{
		{bridge.Definition{}, false},
		{bridge.Definition{Subnets: subnet("10.89.0.0/24")}, false},
		{bridge.Definition{Subnets: subnet("10.89.1.0/24")}, true},
		{bridge.Definition{Internal: true}, true},
		{bridge.Definition{Options: map[string]string{"mtu": "1400"}}, true},
		{bridge.Definition{Driver: "macvlan"}, true},
		{bridge.Definition{Driver: "macvlan", Any: true}, false},
	} {
		c.d.Name = "shop"
		if got := m.book().Differs(c.d); got != c.want {
			t.Errorf("%+v: got %v, want %v", c.d, got, c.want)
		}
	}

	// A definition that loses its subnet gets one from the pool.
	m.assign(bridge.Definition{Name: "shop", Subnets: subnet("10.89.0.0/24")}, "web")
	m.want(fmt.Sprint(m.book().Differs(shop)), "true")
	m.ok(m.book().Podman.Remove("shop"))
	m.want(m.assign(shop, "web"), "10.89.255.239")
}

// No text in a file makes the Book panic, or give an address outside the subnets.
func FuzzFiles(f *testing.F) {
	f.Add(`{"driver": "bridge", "subnets": [{"subnet": "10.0.0.0/30", "lease_range": {"end_ip": "::1"}}]}`, `{"Units": {"a": null}}`)
	f.Add(`{"driver": "bridge", "subnets": [{}]}`, "1 10.0.0.2  a")
	f.Add(`{"driver": "bridge", "subnets": [{"subnet": "255.255.255.255/32"}]}`, `{"Subnets": [{}]}`)
	f.Fuzz(func(t *testing.T, network, other string) {
		m := newMachine(t)
		m.write("etc/containers/networks/shop.json", network)
		for _, name := range []string{"book/shop.json", "run/containers/networks/aardvark-dns/shop", "proc/net/route", "etc/containers/containers.conf"} {
			m.write(name, other)
		}
		n, err := m.book().Open(shop)
		if err != nil || n == nil {
			return
		}
		addresses, _ := n.Assign(bridge.Request{Unit: "a", Container: "a"})
		for i, addr := range addresses {
			if n.Dynamic(n.Subnets[i]); !n.Subnets[i].Prefix.Contains(addr) {
				t.Errorf("got %s in %s", addr, n.Subnets[i].Prefix)
			}
		}
	})
}
