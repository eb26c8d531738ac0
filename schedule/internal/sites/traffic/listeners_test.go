package traffic_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestADatabaseOfAUnitIsNamedIfItListensOnAPublicAddress(t *testing.T) {
	const onHost, open = "[Container]\nImage=postgres\nNetwork=host\n", "port 5432 on 203.0.113.1"
	service := func(command string) string { return "[Service]\nExecStart=" + command }
	own, proxy := traffic.Listener{Service: "db.service"}, traffic.Listener{Service: "docker.service"}
	inDocker := traffic.Listener{Service: "containerd.service", DockerImage: "postgres:17"}
	for _, c := range []struct {
		name, file, machine, listens string
		listener                     traffic.Listener
		want                         string
	}{
		{"the host's network", onHost, "203.0.113.1", "0.0.0.0:5432 0.0.0.0:80 [::]:5432", own, open},
		{"a private machine", onHost, "10.0.0.1", "0.0.0.0:5432", own, ""},
		{"its second address", onHost, "10.0.0.1", "203.0.113.1:5432", own, open},
		{"loopback and a private address", onHost, "203.0.113.1", "127.0.0.1:5432 [::1]:5432 10.0.0.1:5432", own, ""},
		{"a firewall", onHost, "203.0.113.1", "0.0.0.0:5432", traffic.Listener{Service: "db.service", IsFiltered: true}, ""},
		{"another program", onHost, "203.0.113.1", "0.0.0.0:5432", traffic.Listener{Service: "postgresql.service"}, ""},
		{"an unknown program", onHost, "203.0.113.1", "0.0.0.0:5432", traffic.Listener{}, ""},
		{"a port without effect", onHost + "PublishPort=127.0.0.1:5432:5432", "203.0.113.1", "0.0.0.0:5432", own, open},
		{"a port that its file shows", "[Container]\nImage=postgres\nPublishPort=0.0.0.0:5432:5432", "203.0.113.1", "0.0.0.0:5432", own, ""},
		{"a plain program", service("/usr/bin/postgres"), "203.0.113.1", "[::]:5432", own, open},
		{"docker run", service("/usr/bin/docker run -p 5432:5432 postgres"), "203.0.113.1", "0.0.0.0:5432", proxy, open},
		{"another number", service("/bin/sh -c 'podman run -dp 7000:5432 postgres'"), "203.0.113.1", "0.0.0.0:7000", own, "port 7000 on 203.0.113.1"},
		{"an address in a variable", service("/usr/bin/docker run --publish=${IP}:5432:5432 postgres"), "203.0.113.1", "10.0.0.1:5432", proxy, ""},
		{"another program at its number", service("/usr/bin/docker run -p 127.0.0.1:7000:5432 postgres"), "10.0.0.1", "203.0.113.1:7000", proxy, ""},
		{"a flag of the program", service("/usr/bin/docker run postgres -p 5432"), "203.0.113.1", "0.0.0.0:5432", proxy, ""},
		{"a web server", service("/usr/bin/docker run -p8080:80 nginx"), "203.0.113.1", "0.0.0.0:8080", proxy, ""},
		{"Docker on the host's network", service("/usr/bin/docker run --net=host postgres:17"), "203.0.113.1", "0.0.0.0:5432", inDocker, open},
		{"another container of that image", service("/usr/bin/docker run postgres:17"), "203.0.113.1", "0.0.0.0:5432", inDocker, ""},
	} {
		name := "db.service"
		if strings.HasPrefix(c.file, "[Container]") {
			name = "db.container"
		}
		file, err := unit.Parse([]byte(c.file))
		if err != nil {
			t.Fatal(err)
		}
		u, err := record.Unit{Name: name}.WithFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var addresses []netip.AddrPort
		for _, text := range strings.Fields(c.listens) {
			addresses = append(addresses, netip.MustParseAddrPort(text))
		}
		machine := record.Machine{PublicIP: netip.MustParseAddr(c.machine)}
		inspect := func(netip.AddrPort, netip.Addr) traffic.Listener { return c.listener }
		got := ""
		if p, isPublic := traffic.PublicDatabases(machine, []record.Unit{u}, addresses, inspect)[name]; isPublic {
			got = fmt.Sprint(p, " on ", p.Addr)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
