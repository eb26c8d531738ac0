package unit_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
)

func serviceOptions(t testing.TB, name, text string) (unit.Options, []unit.Warning, error) {
	f, err := unit.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return unit.ParseOptions(name, f)
}

const published = "[Container]\nImage=web\nPublishPort=8080:80\n"

func TestRoutesLeadToAPortOfTheUnit(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"db.service", "[X-Fleet]\nPorts=53/udp 5432\nExpose=192.0.2.11:5432", "192.0.2.11:5432>5432 [53/udp 5432]"},
		{"db.service", "[X-Fleet]\nExpose=[2001:db8::1]:80:81 443:82/tcp", "[2001:db8::1]:80>81 *:443>82 [81 82]"},
		{"web.service", "[X-Fleet]\nPorts=dynamic:1\nExpose=80", "*:80>0 []"},
		{"web.container", published + "[X-Fleet]\nHost=Shop.Example.com. b.example:8080", "https://shop.example.com>8080 https://b.example>8080 [8080]"},
		{"web.container", "[Container]\nImage=web\nNetwork=host\n[X-Fleet]\nHost=a.example:3000", "https://a.example>3000 [3000]"},
		{"web@7.container", "[Container]\nImage=web\nPublishPort=808%i:80\n[X-Fleet]\nHost=w%i.example", "https://w7.example>8087 [8087]"},
		{"web@.container", "[Container]\nImage=web\nPublishPort=808%i:80\n[X-Fleet]\nHost=w.example", "[]"},
		{"web.socket", "[Socket]\nListenStream=8080\n[X-Fleet]\nPorts=auto\nExpose=80", "*:80>8080 [8080]"},
	} {
		o, _, err := serviceOptions(t, c.name, c.text)
		got := ""
		for _, r := range o.Routes {
			got += fmt.Sprintf("%s>%d ", r.Frontend, r.Target)
		}
		if got += fmt.Sprint(o.Ports); got != c.want || err != nil {
			t.Errorf("%q: got %s, %v, want %s", c.text, got, err, c.want)
		}
	}
}

func TestWrongServiceOptionsAreRefusedWithTheirLine(t *testing.T) {
	const plain = "[X-Fleet]\nPorts=8080\n"
	for _, c := range []struct{ name, text, want string }{
		{"a.service", plain + "AtMostOnce=10s", `line 3: AtMostOnce "10s" is neither yes, no, nor a time from 20s`},
		{"a.service", plain + "AtMostOnce=yes\nGlobal=yes", "line 3: AtMostOnce cannot be used with Global"},
		{"a.timer", plain + "AtMostOnce=yes", "line 3: AtMostOnce works only in"},
		{"a.timer", plain + "Expose=80", `line 3: Expose "80" works only in`},
		{"a.service", plain + "Expose=192.0.2.10", "is not [ADDRESS:]PORT"},
		{"a.service", plain + "Expose=192.0.2.10/24:80", "is not [ADDRESS:]PORT"},
		{"a.service", plain + "Expose=2001:db8::1:80", "is not [ADDRESS:]PORT"},
		{"a.service", plain + "Expose=65536", "is not [ADDRESS:]PORT"},
		{"a.service", plain + "Expose=53/udp", "only TCP"},
		{"a.service", plain + "Expose=0.0.0.0:80", "needs a free address"},
		{"a.service", plain + "Expose=127.0.0.1:80", "needs a free address"},
		{"a.service", plain + "Expose=8080", "must listen on another one"},
		{"a.service", plain + "Expose=80\nExpose=80:8080", `line 4: Expose "80:8080" occurs twice`},
		{"a.service", "[X-Fleet]\nHost=a.example", `line 2: Host "a.example" needs the port of the unit`},
		{"a.service", plain + "Host=https://a.example", "is not NAME[:TARGET]"},
		{"a.service", plain + "Host=*.example", "is not NAME[:TARGET]"},
		{"a.service", plain + "Host=192.0.2.1", "is not NAME[:TARGET]"},
		{"a.service", plain + "Host=a.example}#", "is not NAME[:TARGET]"},
		{"a.service", plain + "Host=\u212a.example", "is not NAME[:TARGET]"},
		{"a.service", plain + "Expose=80\nDrainTimeout=soon", `line 4: DrainTimeout "soon" is not a time`},
		{"a.kube", "[Kube]\nYaml=a.yaml\nPublishPort=127.0.0.1:8080:80\n[X-Fleet]\nHost=a.example", "remove the address from PublishPort="},
		{"a.container", "[Container]\nImage=a\n[X-Fleet]\nHost=a.example", `line 4: Host "a.example" needs the port on which the container listens`},
		{"a.container", "[Container]\nExposeHostPort=80-81\n[X-Fleet]\nHost=a.example", "write a.example:80 for port 80"},
		{"a.container", "[Container]\nImage=a\n[X-Fleet]\nExpose=[2001:db8::1]:80", "private ports have only IPv4"},
		{"a.container", published + "[X-Fleet]\nExpose=8080:9000", "must listen on another one"},
	} {
		if _, _, err := serviceOptions(t, c.name, c.text); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %s", c.text, err, c.want)
		}
	}
}

func TestAllowFromListsNetworksOrIsIgnoredWithAWarning(t *testing.T) {
	const exposed = "[X-Fleet]\nExpose=80:8080\n"
	for text, want := range map[string]string{
		exposed + "AllowFrom=192.0.2.7 10.0.0.0/8\nAllowFrom=2001:db8::/32 ::1": "[192.0.2.7/32 10.0.0.0/8 2001:db8::/32 ::1/128] []",
		exposed + "AllowFrom=all":                      "[0.0.0.0/0 ::/0] []",
		exposed + "AllowFrom=::1\nHost=a.example:8080": "[::1/128] [{Host 4 AllowFrom does not limit HTTPS",
		exposed + "AllowFrom=::1\nAllowFrom=office":    `[] [{AllowFrom 4 AllowFrom "office" is neither`,
		exposed + "AllowFrom=fe80::1%%eth0":            "is neither",
		exposed + "AllowFrom=::ffff:192.0.2.7":         "is neither",
		exposed + "AllowFrom=10.0.0.0/33":              "is neither",
		exposed + "AllowFrom=192.0.2.7/2":              "write 192.0.2.7 for the address, or 192.0.0.0/2",
		exposed + "AllowFrom=all ::1":                  "[] [{AllowFrom 3 AllowFrom has all beside",
		exposed + "AllowFrom=::1\nAllowFrom=all":       "[] [{AllowFrom 4 AllowFrom has all beside",
		exposed + "AllowFrom=":                         "[] [{AllowFrom 3 AllowFrom is empty",
		"[X-Fleet]\nHost=a.example:80\nAllowFrom=all":  "[] [{AllowFrom 3 AllowFrom needs Expose=",
	} {
		o, warnings, err := serviceOptions(t, "a.service", text)
		if got := fmt.Sprint(o.AllowFrom, warnings); !strings.Contains(got, want) || err != nil {
			t.Errorf("%q: got %s, %v, want %s", text, got, err, want)
		}
	}
	f, err := unit.Parse([]byte(exposed + "AllowFrom=all"))
	if err != nil || unit.CheckLevel(f, 0) == nil || unit.CheckLevel(f, 7) != nil {
		t.Errorf("got %v, %v and %v, want an error only beside fleet 1.0", err, unit.CheckLevel(f, 0), unit.CheckLevel(f, 7))
	}
}

func TestAtMostOnceWarnsOfProcessesThatItCannotKill(t *testing.T) {
	for _, c := range []struct {
		name, text string
		warns      bool
	}{
		{"a.service", "[Service]\nExecStart=/bin/db\n", false},
		{"a.container", published, false},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker run db\n", true},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker-compose up\n", true},
		{"a.service", "[Service]\nExecStart=/bin/db\nKillMode=process\n", true},
		{"a.container", published + "CgroupsMode=enabled\n", true},
	} {
		o, warnings, err := serviceOptions(t, c.name, c.text+"[X-Fleet]\nAtMostOnce=1min")
		if o.AtMostOnce != time.Minute || err != nil || len(warnings) > 0 != c.warns {
			t.Errorf("%q: got %v, %v, %v, want a minute, and a warning: %v", c.text, o.AtMostOnce, warnings, err, c.warns)
		}
	}
}

func FuzzRoutes(f *testing.F) {
	f.Add("[2001:db8::1]:80:81", "shop.example.com:81")
	f.Add("192.0.2.1:80", "%i.example")
	f.Fuzz(func(t *testing.T, expose, host string) {
		text := "[X-Fleet]\nPorts=8080\nExpose=" + expose + "\nHost=" + host
		if _, err := unit.Parse([]byte(text)); err != nil {
			t.Skip("the text is no unit file")
		}
		o, _, _ := serviceOptions(t, "a@1.service", text)
		for _, r := range o.Routes {
			if (r.Host == "") == (r.Port == 0) || strings.Trim(r.Host, "*abcdefghijklmnopqrstuvwxyz0123456789.-") != "" {
				t.Errorf("got the route %+v", r)
			}
		}
	})
}
