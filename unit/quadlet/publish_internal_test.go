package quadlet

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestOnlyAMachineWithAPublicAddressMovesPrivatePorts(t *testing.T) {
	for _, c := range []struct{ kind, inCluster, interfaces, want string }{
		{"private", "10.0.0.1", "127.0.0.1 10.0.0.1 100.64.0.1 fe80::1 fd00::1", "[]"},
		{"public", "203.0.113.1", "127.0.0.1 203.0.113.1 10.0.0.1", "[127.0.0.1]"},
		{"behind NAT", "203.0.113.1", "127.0.0.1 192.168.1.2", "[127.0.0.1]"},
		{"both", "10.0.0.1", "127.0.0.1 203.0.113.1 10.0.0.1", "[127.0.0.1 10.0.0.1]"},
		{"public only in IPv6", "10.0.0.1", "127.0.0.1 2001:db8::1 10.0.0.1", "[127.0.0.1 10.0.0.1]"},
		{"a cluster on loopback", "127.0.0.1", "127.0.0.1 203.0.113.1", "[127.0.0.1]"},
	} {
		if got := fmt.Sprint(chooseInner(netip.MustParseAddr(c.inCluster), parseAddresses(strings.Fields(c.interfaces)...))); got != c.want {
			t.Errorf("%s: got %s, want %s", c.kind, got, c.want)
		}
	}
}

func TestPodmanGetsPrivatePortsWithTheirAddresses(t *testing.T) {
	const yaml = "kind: Pod\nspec:\n  containers:\n  - ports: [{hostPort: 15432, containerPort: 5432}, {hostPort: 25, containerPort: 25}]\n"
	for _, c := range []struct{ name, text, want string }{
		{"a.container", "[Container]\nPublishPort=5432:5432\nPublishPort=25:25", "A:5432:5432 25:25"},
		{"a.container", "[Container]\nPublishPort=6379\nPublishPort=0.0.0.0:6379:6379", "A::6379 0.0.0.0:6379:6379"},
		{"a.container", "[Container]\nPublishPort=${PORT}:6379/tcp", "A:${PORT}:6379/tcp"},
		{"a.container", "[Container]\nPublishPort=3300-3310:4300-4310", "3300-3305:4300-4305 A:3306:4306 3307-3310:4307-4310"},
		{"a.container", "[Container]\nPodmanArgs=--init -p 3306:3306", "A:3306:3306"},
		{"a@7.container", "[Container]\nPublishPort=700%i:6379", "A:700%i:6379"},
		{"a.pod", "[Pod]\nPublishPort=5432:5432", "A:5432:5432"},
		{"a.kube", "[Kube]\nYaml=a.yaml", "A:15432:5432"},
	} {
		f, err := unit.Parse([]byte(c.text + "\n[X-Fleet]\nPrivatePorts=yes\n"))
		if err == nil {
			f, err = f.WithFiles(map[string]string{"a.yaml": yaml})
		}
		if err != nil {
			t.Fatal(err)
		}
		u := unit.Unit{Name: c.name, File: f}
		b := unpack(u).Bundle
		main := b.Parts[0]
		main.Options = publishAt([]netip.Addr{netip.IPv6Loopback()}, u, b, main)
		if got := strings.ReplaceAll(strings.Join(main.Published(), " "), "[::1]", "A"); got != c.want {
			t.Errorf("%s\ngot %q, want %q", c.text, got, c.want)
		}
	}
}
