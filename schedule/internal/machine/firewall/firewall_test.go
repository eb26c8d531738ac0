//go:build linux

package firewall_test

import (
	"errors"
	"net/netip"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
)

var network = netip.MustParsePrefix("10.244.0.0/16")

// newHost moves the test into a new network namespace, and returns its shell.
func newHost(t *testing.T) func(script string) string {
	labtest.Require(t, "ip", "nft", "iptables", "nsenter")
	runtime.LockOSThread() // the thread ends with the test
	if err := syscall.Unshare(syscall.CLONE_NEWNET); err != nil {
		t.Fatalf("make a network namespace: %v", err)
	}
	sh := func(script string) string {
		out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	sh(`add() { ip link add $1 up type bridge; ip address add $2 dev $1; }
		ip link set lo up; add eth0 192.0.2.1/24; add flannel-wg 10.244.1.0/16; add docker0 10.244.1.1/24`)
	return sh
}

func TestCheckNamesAChainOnlyIfItIsCertainToDrop(t *testing.T) {
	flows := []firewall.Flow{
		{From: netip.MustParseAddr("192.0.2.2"), To: netip.MustParseAddr("192.0.2.1"), UDP: true, Port: 51820},
		{From: netip.MustParseAddr("10.244.2.2"), To: netip.MustParseAddr("10.244.1.2"), Allow: network},
	}
	closed := func(hook, rules string) string {
		return "nft 'table inet t { chain empty { }; chain open { accept; }; chain c { type filter hook " + hook + " priority 0; policy drop; " + rules + "; }; }'"
	}
	const port, forward = "nftables chain inet t c blocks UDP port 51820", " blocks packets from flannel-wg to docker0"
	for _, c := range [][2]string{
		{"true", ""},
		{closed("input", "iif lo accept; ct state established,related accept; tcp dport 22 accept"), port},
		{closed("input", "ct state vmap { established: accept, invalid: drop }; udp dport { 53, 60000-61000 } accept"), port},
		{closed("input", "udp dport { 53, 51000-52000 } accept"), ""},
		{closed("input", "udp dport 51000-52000 accept"), ""},
		{closed("input", "udp dport 1000-2000 accept"), port},
		{closed("input", "ip saddr { 192.0.2.2, 192.0.2.3 } accept"), ""},
		{closed("input", "ip saddr != 192.0.2.0/25 accept"), port},
		{closed("input", "ip saddr . udp dport { 192.0.2.2 . 51820 } accept"), ""},
		{closed("input", "iifname vmap { eth0: jump open }"), ""},
		{closed("input", "iifname vmap { eth0: goto empty }; accept"), port},
		{closed("input", "jump empty; accept"), ""},
		{closed("input", "meta mark 1 drop; accept"), ""},
		{closed("input", "meta mark 1 accept"), ""},
		{closed("input", "drop") + "; nft 'add table inet t { flags dormant; }'", ""},
		{closed("forward", "iifname docker0 accept"), "nftables chain inet t c" + forward},
		{closed("forward", `iifname "flannel*" accept`), ""},
		{closed("forward", "tcp dport 5432 accept"), ""},
		{"iptables -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT; iptables -A FORWARD -j REJECT", "iptables chain FORWARD" + forward},
		{"iptables -P FORWARD DROP; iptables -A FORWARD -m conntrack --ctstate NEW -j ACCEPT", ""},
		{"iptables -A INPUT -p udp --dport 51820 -j DROP", "iptables chain INPUT blocks UDP port 51820"},
		{"iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport --dports 53,1000:2000,60000 -j ACCEPT", "iptables chain INPUT blocks UDP port 51820"},
		{"iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport --dports 53,51000:52000 -j ACCEPT", ""},
		{"iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport --dports 1000:2000,51820 -j ACCEPT", ""},
		{"iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport ! --dports 53,54 -j ACCEPT", ""},
		{"iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport --sports 53,54 -j ACCEPT", ""},
		// Docker 28 writes such rules.
		{"for c in DOCKER-USER DOCKER; do iptables -N $c; iptables -A FORWARD -j $c; done; iptables -A DOCKER ! -i docker0 -o docker0 -j DROP", "Docker" + forward},
		{"iptables -t raw -A PREROUTING -d 10.244.1.2 ! -i docker0 -j DROP", "Docker" + forward},
	} {
		t.Run("", func(t *testing.T) {
			sh, rules, want := newHost(t), c[0], c[1]
			sh(rules)
			err := firewall.Check(flows...)
			if err == nil && want == "" {
				return
			}
			blocked, ok := errors.AsType[*firewall.BlockedError](err)
			if !ok || err.Error() != want {
				t.Fatalf("%s\ngot %v, want %q", rules, err, want)
			}
			commands := strings.Join(blocked.Commands, "\n")
			sh(commands)
			if err := firewall.Check(flows...); err != nil && !strings.Contains(commands, "--allow-direct-routing") {
				t.Errorf("%s\n%s\ngot %v, want an open firewall", rules, commands, err)
			}
		})
	}
}

func TestAnySourcePassesAPortThatIsOpenToSelectedClients(t *testing.T) {
	flow := firewall.Flow{From: netip.MustParseAddr("192.0.2.2"), To: netip.MustParseAddr("192.0.2.1"), Port: 443, AnySource: true}
	const iptables = "iptables -P INPUT DROP; iptables -A INPUT -j ACCEPT -s 198.51.100.0/24 "
	nft := func(rule string) string {
		return "nft 'table inet t { chain c { type filter hook input priority 0; policy drop; ip saddr 198.51.100.0/24 " + rule + " accept; }; }'"
	}
	for rules, isOpen := range map[string]bool{
		iptables + "-p tcp --dport 443":                  true,
		iptables + "-p tcp -m multiport --dports 80,443": true,
		iptables + "-p tcp --dport 22":                   false,
		iptables:                                         false,
		nft("tcp dport { 80, 443 }"):                     true,
		nft("udp dport 443"):                             false,
		nft(""):                                          false,
	} {
		t.Run("", func(t *testing.T) {
			newHost(t)(rules)
			if err := firewall.Check(flow); (err == nil) != isOpen {
				t.Errorf("%s\ngot %v, want it open: %v", rules, err, isOpen)
			}
		})
	}
}

func TestSavedRulesOfTheOverlayAreNotAddedAgain(t *testing.T) {
	sh := newHost(t)
	sh("iptables -P FORWARD DROP")
	for range 3 {
		if err := nat.Apply(nat.Config{Forward: true}, network, netip.MustParsePrefix("10.244.1.0/24")); err != nil {
			t.Fatal(err)
		}
		if got := sh(`rules=$(iptables-save); echo "$rules" | iptables-restore; iptables -S`); strings.Count(got, "flannel") != 2 {
			t.Fatalf("got\n%swant two rules", got)
		}
	}
	err := nat.RemoveAll()
	if got := sh("iptables -S"); err != nil || strings.Contains(got, "flannel") {
		t.Errorf("after RemoveAll: got %v and\n%swant no rule", err, got)
	}
}
