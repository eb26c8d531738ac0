//go:build linux

package firewall_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
)

const dockerRules = "iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER"

// newPodmanHost has two bridges with a container: podman1, and shop0 with a name of its own.
func newPodmanHost(t *testing.T) (func(string) string, firewall.PodmanBridges) {
	sh := newHost(t)
	sh(`add() { ip link add $1 up type bridge; ip address add $2 dev $1; ip link add v$1 up master $1 type veth peer name c$1; ip link set c$1 up; }
		add podman1 10.89.0.1/24; add shop0 172.29.0.1/24; ip route add default via 192.0.2.9
		until [ $(ip link show up type bridge | grep -c '\(podman1\|shop0\).*state UP') = 2 ]; do sleep 0.05; done`)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"shop.json":   `{"driver": "bridge", "network_interface": "shop0"}`,
		"lan.json":    `{"driver": "macvlan", "network_interface": "eth0"}`,
		"host.json":   `{"driver": "bridge", "network_interface": "br0", "options": {"mode": "unmanaged"}}`,
		"broken.json": `{"driver"`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return sh, firewall.PodmanBridges{Dir: dir}
}

func keepOnce(t *testing.T, b firewall.PodmanBridges) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := b.Keep(ctx, time.Hour, cancel); err != nil {
		t.Fatal(err)
	}
}

func TestPodmansBridgesPassThePolicyOfDocker(t *testing.T) {
	sh, bridges := newPodmanHost(t)
	sh(dockerRules + "; " + strings.ReplaceAll(dockerRules, "iptables", "ip6tables"))
	if err := firewall.Check(bridges.Flows()...); err == nil || !strings.Contains(err.Error(), "packets from shop0 to eth0") {
		t.Errorf("without rules: got %v, want a block", err)
	}
	for range 2 {
		keepOnce(t, bridges)
		sh(`rules=$(iptables-save); echo "$rules" | iptables-restore`)
	}
	if err := firewall.Check(bridges.Flows()...); err != nil {
		t.Errorf("got %v, want no block", err)
	}
	for _, program := range []string{"iptables", "ip6tables"} {
		got := sh(program + " -S")
		if strings.Count(got, "podman bridges") != 12 || strings.Contains(got, "eth0") || strings.Contains(got, "br0") {
			t.Errorf("%s: got\n%swant six rules each for podman+ and shop0", program, got)
		}
	}

	for name, flow := range map[string]firewall.Flow{
		"a stranger to a container": {From: netip.MustParseAddr("192.0.2.2"), To: netip.MustParseAddr("10.89.0.2")},
		"a container to Docker's":   {From: netip.MustParseAddr("10.89.0.2"), To: netip.MustParseAddr("10.244.1.2")},
	} {
		if firewall.Check(flow) == nil {
			t.Errorf("%s: got no block", name)
		}
	}
	err := bridges.Remove()
	if got := sh("iptables -S; ip6tables -S"); err != nil || strings.Contains(got, "podman") {
		t.Errorf("after Remove: got %v and\n%swant no rule", err, got)
	}
}

func TestAnotherFirewallOfTheBridgesStaysAndIsNamed(t *testing.T) {
	nft := func(rules string) string {
		return "nft 'table inet t { chain c { type filter hook forward priority 0; " + rules + "; }; }'"
	}
	const ownRules = "nft 'table ip flannel_admission { chain entry { type filter hook prerouting priority -140; ip daddr 10.89.0.3 drop; }; }'"
	for rules, want := range map[string]string{
		ownRules:                   "",
		"iptables -P FORWARD DROP": "iptables chain FORWARD blocks packets from podman1 to eth0",
		dockerRules + "; iptables -A DOCKER-USER -i shop0 -j DROP":    "iptables chain FORWARD blocks packets from shop0 to eth0",
		dockerRules + "; iptables -N ufw-user-input":                  "ufw blocks packets from podman1 to eth0",
		nft("policy drop; iifname { podman1, shop0 } accept"):         "nftables chain inet t c blocks replies from eth0 to podman1",
		nft("iifname podman1 oifname podman1 drop"):                   "nftables chain inet t c blocks packets from podman1 to podman1",
		nft("iifname eth0 ct state != { established, related } drop"): "",
	} {
		t.Run("", func(t *testing.T) {
			sh, bridges := newPodmanHost(t)
			sh("echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables; " + rules)
			keepOnce(t, bridges)
			err := firewall.Check(bridges.Flows()...)
			if err == nil && want == "" {
				return
			}
			blocked, ok := errors.AsType[*firewall.BlockedError](err)
			if !ok || want == "" || !strings.Contains(err.Error(), want) {
				t.Fatalf("%s\ngot %v, want %q", rules, err, want)
			}
			commands := strings.Join(blocked.Commands, "\n")
			if strings.Contains(commands, "0.0.0.0/0") {
				t.Errorf("%s\ngot\n%s\nwant no command for all sources", rules, commands)
			}
			if strings.HasPrefix(want, "ufw") {
				return
			}
			sh(commands)
			if err := firewall.Check(bridges.Flows()...); err != nil {
				t.Errorf("%s\n%s\ngot %v, want an open firewall", rules, commands, err)
			}
		})
	}
}

func TestThePolicyOfDockerInIptablesLegacyIsNamed(t *testing.T) {
	labtest.Require(t, "iptables-legacy")
	const docker = dockerRules + `; iptables -A DOCKER-USER -j RETURN
		iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
		iptables -A FORWARD -i docker0 ! -o docker0 -m comment --comment 'not -j DROP' -j ACCEPT; `
	const out = "iptables -I DOCKER-USER -i podman+ -j ACCEPT; iptables -I DOCKER-USER -s 172.29.0.0/24 -j ACCEPT; "
	for rules, want := range map[string]string{
		docker:       "iptables-legacy blocks packets from podman1 to eth0",
		docker + out: "iptables-legacy blocks replies from eth0 to podman1",
		docker + out + "iptables -A FORWARD -m state --state ESTABLISHED -j ACCEPT": "",
		docker + "iptables -A FORWARD -m mark --mark 1 -j ACCEPT":                   "",
		docker + "iptables -A FORWARD ! -i docker0 -j ACCEPT":                       "",
		docker + "iptables -P FORWARD ACCEPT":                                       "",
		"iptables -A FORWARD -i shop0 -j REJECT":                                    "iptables-legacy blocks packets from shop0 to eth0",
	} {
		t.Run("", func(t *testing.T) {
			sh, bridges := newPodmanHost(t)
			sh(strings.ReplaceAll(rules, "iptables", "iptables-legacy -w"))
			err := firewall.Check(bridges.Flows()...)
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%s\ngot %v, want %q", rules, err, want)
			}
		})
	}
}
