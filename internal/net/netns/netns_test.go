package netns_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/internal/net/netns"
)

// namespace writes the files of a process with some addresses and routes.
func namespace(t *testing.T, routes string, addresses ...string) netns.Namespace {
	dir := t.TempDir()
	trie := ""
	for _, addr := range addresses {
		trie += "|-- " + addr + "\n   /32 host LOCAL\n"
	}
	if err := os.Mkdir(filepath.Join(dir, "net"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"fib_trie": trie, "route": routes} {
		if err := os.WriteFile(filepath.Join(dir, "net", name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return netns.Namespace(dir)
}

func route(subnet, gateway string) string {
	word := func(bytes []byte) uint32 { return binary.NativeEndian.Uint32(bytes) }
	p := netip.MustParsePrefix(subnet)
	const line = "eth0\t%08X\t%08X\t0003\t0\t0\t100\t%08X\t0\t0\t0\n"
	return fmt.Sprintf(line, word(p.Addr().AsSlice()), word(netip.MustParseAddr(gateway).AsSlice()), word(net.CIDRMask(p.Bits(), 32)))
}

func TestAContainerIsBehindTheHostOnlyOnABridgeWithADefaultRoute(t *testing.T) {
	host := namespace(t, "", "10.89.0.1", "10.89.1.1", "192.0.2.5")
	links := "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n" +
		route("10.89.0.0/24", "0.0.0.0") + route("10.89.1.0/24", "0.0.0.0") + route("192.0.2.0/24", "0.0.0.0")
	for _, c := range []struct{ kind, routes, want string }{
		{"an internal and an open network", route("0.0.0.0/0", "10.89.1.1"), "10.89.1.7"},
		{"macvlan and a bridge", route("0.0.0.0/0", "192.0.2.1") + route("0.0.0.0/0", "10.89.0.1"), "10.89.0.7"},
		{"macvlan", route("0.0.0.0/0", "192.0.2.1"), "invalid IP"},
		{"internal networks", "", "invalid IP"},
	} {
		container := namespace(t, links+c.routes, "10.89.0.7", "10.89.1.7", "127.0.0.1", "192.0.2.7")
		if got := container.Behind(host).String(); got != c.want {
			t.Errorf("%s: got %s, want %s", c.kind, got, c.want)
		}
	}
}

func FuzzFiles(f *testing.F) {
	f.Add(route("0.0.0.0/0", "10.89.0.1"))
	f.Fuzz(func(t *testing.T, text string) {
		n := namespace(t, text, "10.89.0.7")
		if got := n.Behind(n); got.IsValid() && got.String() != "10.89.0.7" {
			t.Errorf("%q: got the foreign address %s", text, got)
		}
	})
}
