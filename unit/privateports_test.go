package unit_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestPrivatePortsAreThoseOfDatabasesAndSites(t *testing.T) {
	for _, c := range []struct{ container, fleet, want string }{
		{"PublishPort=5432:5432", "", "5432>5432"},
		{"PublishPort=5432:80\nPublishPort=8080:80", "", "5432>80"},
		{"PublishPort=15432:5432/tcp", "", "15432>5432"},
		{"PublishPort=6379", "", "0>6379"},
		{"PublishPort=${PORT}:6379", "", "0>6379"},
		{"PublishPort=3305-3307:3305-3307", "", "3306>3306"},
		{"PodmanArgs=-p 27017:27017", "", "27017>27017"},
		{"PublishPort=11211:11211/udp", "", "11211>11211/udp"},
		{"PublishPort=10000-12000:10000-12000/udp", "", ""},
		{"PublishPort=25:25\nPublishPort=2222:22", "", ""},
		{"PublishPort=0.0.0.0:5432:5432\nPublishPort=[::]:6379:6379\nPublishPort=10.0.0.1:3306:3306", "", ""},
		{"PublishPort=5432:5432\nNetwork=host", "", ""},
		{"PublishPort=5432:5432", "PrivatePorts=no", ""},

		{"PublishPort=8080:80\nPublishPort=2222:22", "Host=a.example", "8080>80"},
		{"PublishPort=2222:22\nPublishPort=8080:80", "Host=a.example:80", "8080>80"},
		{"PublishPort=2222:22\nPublishPort=8080:80\nPublishPort=8080:80/udp", "Host=a.example:8080", "8080>80"},
		{"PublishPort=0.0.0.0:8080:80", "Host=a.example", ""},

		{"", "Expose=5432", "*:5432"},
		{"", "Expose=15432:5432 8000:80", "*:15432"},
		{"", "Expose=5432\nAllowFrom=all", ""},
		{"", "Expose=192.0.2.7:5432", ""},
		{"PublishPort=21001:6379", "Expose=7000:21001", "21001>6379 *:7000"},
		{"PublishPort=21001:80", "Expose=5672:21001", "21001>80 *:5672"},
		{"PublishPort=21001:80", "Expose=8080:21001\nHost=a.example", "21001>80 *:8080"},
		{"PublishPort=0.0.0.0:21001:6379", "Expose=6379:21001", ""},
		{"PublishPort=15432:5432", "Expose=[2001:db8::7]:5432:15432", ""},
	} {
		text := "[Container]\nImage=x\n" + c.container + "\n[X-Fleet]\nPrivatePorts=yes\n" + c.fleet + "\n"
		f, err := unit.Parse([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		o, _, err := unit.ParseOptions("db.container", f)
		var all []string
		for _, p := range o.PrivatePorts {
			all = append(all, fmt.Sprint(p.Published.Port(), ">", p.Port))
		}
		for _, r := range o.Routes {
			if r.Inner {
				all = append(all, r.Frontend.String())
			}
		}
		if got := strings.Join(all, " "); got != c.want || err != nil {
			t.Errorf("%s\ngot %q and %v, want %q", text, got, err, c.want)
		}
	}
}
