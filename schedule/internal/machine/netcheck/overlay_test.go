//go:build linux

package netcheck

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/strakeproject/strake/overlay"
)

func TestANewClusterGetsARangeThatTheHostDoesNotUse(t *testing.T) {
	for _, c := range []struct{ setting, routes, want string }{
		{"10.244.0.0/16", "0.0.0.0/0 0.0.0.0/1 10.0.0.0/16", "10.244.0.0/16  <nil>"},
		{"10.244.0.0/16", "10.244.0.1/32 10.244.0.0/16", "10.245.0.0/16 The overlay network gets the range 10.245.0.0/16, because 10.244.0.0/16 overlaps 10.244.0.0/16 on eth0."},
		{"10.244.0.0/16", "10.244.7.0/24 10.245.0.9/32", "10.246.0.0/16 The overlay network gets"},
		{"10.244.0.0/16", "10.0.0.0/8", "172.29.0.0/16 The overlay network gets"},
		{"10.244.0.0/16", "10.0.0.0/8 172.16.0.0/12", "10.244.0.0/16 The overlay network takes 10.244.0.0/16 out of the route 10.0.0.0/8 on eth0."},
		{"10.244.0.0/16", "10.244.0.1/32 10.0.0.0/8 172.16.0.0/12", "overlaps 10.244.0.1/32 on eth0\nSet network.range"},
		{"10.9.0.0/16", "10.0.0.0/8", "10.9.0.0/16 The overlay network takes"},
		{"10.9.0.0/16", "10.0.0.0/8 10.9.1.1/32 10.9.1.0/24", "overlaps 10.9.1.0/24 on eth0\nSet network.range"},
	} {
		var routes []Route
		for text := range strings.FieldsSeq(c.routes) {
			routes = append(routes, Route{To: netip.MustParsePrefix(text), Interface: "eth0"})
		}
		if got := fmt.Sprintln(chooseRange(netip.MustParsePrefix(c.setting), routes)); !strings.Contains(got, c.want) {
			t.Errorf("%s with the routes %s: got %q, want %q", c.setting, c.routes, got, c.want)
		}
	}
}

func TestTheAdviceForAnMTULosesAndShowsNoOtherKey(t *testing.T) {
	const (
		command  = `etcdctl set /coreos.com/network/config '{"Network": "10.1.0.0/16", "Backend": {"Type": "wireguard", "MTU": 1400}}'`
		sentence = `set the key "MTU": 1400 in the object Backend of /coreos.com/network/config`
	)
	for keys, want := range map[string]string{
		`"Backend": {"Type": "wireguard"}`:                  command,
		`"Backend": {"Type": "wireguard", "MTU": 1480}`:     command,
		`"Backend": {"Type": "wireguard", "PSK": "secret"}`: sentence,
		`"Backend": {"Type": "wireguard"}, "SubnetLen": 26`: sentence,
		`"Backend": {"Type": "udp"}`:                        "interfaces to 1400",
	} {
		network, err := overlay.ParseConfig([]byte(`{"Network": "10.1.0.0/16", ` + keys + `}`))
		if got := MTUAdvice(network, 1400); err != nil || !strings.HasSuffix(got, want) {
			t.Errorf("%s: got %q and %v, want %q", keys, got, err, want)
		}
	}
}
