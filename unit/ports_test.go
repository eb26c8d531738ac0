package unit_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestATargetThatIsNotPublishedOnAllAddressesIsPrivate(t *testing.T) {
	for _, c := range []struct{ name, ports, route, want string }{
		{"a.container", "", "Host=a.example:80", "80 private []"},
		{"a.container", "", "Expose=5432", "5432 private []"},
		{"a.container", "ExposeHostPort=3000\nExposeHostPort=53/udp", "Host=a.example", "3000 private []"},
		{"a.container", "ExposeHostPort=3000", "Expose=80", "3000 private []"},
		{"a.container", "PublishPort=127.0.0.1:8080:80", "Host=a.example", "8080 private [8080]"},
		{"a.container", "PublishPort=127.0.0.1:8080:80", "Expose=8080", "8080 private [8080]"},
		{"a.container", "PublishPort=8080:80", "Host=a.example:80", "80 private [8080]"},
		{"a.container", "PublishPort=2222:22", "Host=a.example:3000", "3000 private [2222]"},
		{"a.container", "PublishPort=2222:22\nExposeHostPort=3000", "Host=a.example", "2222 published [2222]"},
		{"a.container", "Network=container:vpn", "Ports=8080\nHost=a.example", "8080 published [8080]"},
		{"a.container", "Network=host", "Host=a.example:80", "80 published [80]"},
		{"a.pod", "", "Host=a.example:80", "80 private []"},
	} {
		text := fmt.Sprintf("[%s]\n%s\n[X-Fleet]\n%s", unit.Name(c.name).QuadletSection(), c.ports, c.route)
		o, _, err := serviceOptions(t, c.name, text)
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		kind := map[bool]string{true: "private", false: "published"}[o.Routes[0].Private]
		if got := fmt.Sprint(o.Routes[0].Target, " ", kind, " ", o.Ports); got != c.want {
			t.Errorf("%q: got %s, want %s", text, got, c.want)
		}
	}
}

func containerPorts(t *testing.T, lines string) []unit.ContainerPort {
	f, err := unit.Parse([]byte("[Container]\n" + lines + "\n"))
	if err != nil {
		t.Skip(err)
	}
	return unit.ProfileOf("a@7.container", f).Ports
}

func TestTheProfileHasThePortsOfAContainer(t *testing.T) {
	for lines, want := range map[string]string{
		"PublishPort=808%i:80\nExposeHostPort=80": "0.0.0.0:8087>80",
		"PublishPort=[::1]:53-54:63-64/udp":       "[::1]:53>63/udp private, [::1]:54>64/udp private",
		"PublishPort=192.0.2.1::80":               "192.0.2.1:0>80",
		"PublishPort=80":                          "0.0.0.0:0>80",
		"PodmanArgs=-p 25:25 --expose=65535":      "0.0.0.0:25>25, invalid AddrPort>65535 private",
		"PublishPort=${PORT}\nExposeHostPort=9-8": "",
	} {
		var got []string
		for _, p := range containerPorts(t, lines) {
			got = append(got, fmt.Sprint(p.Published, ">", p.Port, map[bool]string{true: " private"}[p.IsPrivate()]))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%q: got %q, want %s", lines, got, want)
		}
	}
}

func FuzzContainerPorts(f *testing.F) {
	f.Add("[::1]:53-54:63-64/udp")
	f.Fuzz(func(t *testing.T, value string) {
		for _, p := range containerPorts(t, "PublishPort="+value+"\nExposeHostPort="+value) {
			if p.Port.Number == 0 {
				t.Errorf("%q: got the port 0", value)
			}
		}
	})
}
