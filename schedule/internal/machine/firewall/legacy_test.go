//go:build linux

package firewall

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
)

func FuzzLegacyRulesNeverPanic(f *testing.F) {
	f.Add(":FORWARD DROP [0:0]\n:A - [0:0]\n-A FORWARD ! -s 10.0.0.0/8 -i podman+ -g A\n-A A -m state --state NEW -j A\n-A A ! -o\n")
	link := &netlink.LinkAttrs{Name: "podman1"}
	addr := netip.MustParseAddr("192.0.2.1")
	f.Fuzz(func(_ *testing.T, saved string) {
		rules, forward := parseLegacy(saved)
		rules.drops(forward, packet{Flow: Flow{From: addr, To: addr}, in: link, out: link, isForwarded: true})
	})
}
