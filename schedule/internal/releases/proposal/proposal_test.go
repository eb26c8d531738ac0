package proposal_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// parse reads "APPLICATION/NAME: LINE; LINE" as a launched container. Its lines begin in [Container].
func parse(t testing.TB, text string) record.Unit {
	t.Helper()
	head, lines, _ := strings.Cut(text, ":")
	application, name, _ := strings.Cut(head, "/")
	f, err := unit.Parse([]byte("[Container]\nImage=localhost/app\n" + strings.ReplaceAll(strings.TrimSpace(lines), "; ", "\n")))
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name + ".container", DesiredState: record.Launched, Application: record.ApplicationName(application)}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func clusterOf(t testing.TB, units ...string) proposal.Cluster {
	c := proposal.Cluster{
		Units:    map[string]record.Unit{},
		Machines: []record.Machine{{ID: "m1", Facts: map[string]string{label.ServicesFact: "yes"}}},
		Level:    kv.MaxLevel,
	}
	for i, text := range units {
		u := parse(t, text)
		u.Created = uint64(i + 1)
		c.Units[u.Name] = u
	}
	return c
}

func TestEachThingHasOneOwnerAfterwards(t *testing.T) {
	const (
		site   = "ExposeHostPort=80; [X-Fleet]; Host=a.example"
		expose = "ExposeHostPort=80; [X-Fleet]; Expose=8080:80"
	)
	for _, c := range []struct {
		has, put []string
		remove   string
		want     string // a part of the refusal
	}{
		{has: []string{"a/x: " + site}, put: []string{"b/y: " + site}, want: "y.container: line 5: Host is not possible: https://a.example belongs to x.container of the application a"},
		{has: []string{"a/x: " + site}, put: []string{"b/x@1: " + site}, want: "belongs to x.container"},
		{has: []string{"a/x: " + site}, put: []string{"a/x@1: " + site}},
		{has: []string{"a/x: " + site}, put: []string{"a/y: " + site}, want: "remove it from one of the two units"},
		{has: []string{"a/x: " + site}, put: []string{"a/y: " + site, "a/x:"}},
		{has: []string{"a/x: " + site}, put: []string{"a/y: " + site}, remove: "x.container"},
		{has: []string{"a/x: " + site}, put: []string{"b/y: " + site + "/api"}},
		{put: []string{"a/x: " + site, "a/y: " + site}, want: "belongs to"},

		{has: []string{"a/x: " + expose}, put: []string{"b/y: PublishPort=8080:80"}, want: "y.container: line 3: port 8080 of all machines belongs to x.container"},
		{has: []string{"a/x: " + expose}, put: []string{"b/y: PublishPort=8080:80/udp"}},
		{has: []string{"b/y: PublishPort=8080:80"}, put: []string{"a/x: " + expose}, want: "y.container of the application b listens on port 8080"},
		{has: []string{"b/y: PublishPort=8080:80"}, put: []string{"a/x: PublishPort=8080:80"}},

		{has: []string{"a/x: Volume=rows:/r"}, put: []string{"b/y: Volume=rows:/r"}, want: "rows has the data of the application a"},
		{has: []string{"a/x: Volume=rows:/r"}, put: []string{"a/y: Volume=rows:/r"}},
		{has: []string{"a/x: Volume=rows:/r"}, put: []string{"/y: Volume=rows:/r"}},
		{has: []string{"a/x: Volume=rows:/r"}, put: []string{"b/y: Volume=rows:/r:ro"}},
		{has: []string{"a/x: Volume=rows:/r"}, put: []string{"b/y: Volume=rows:/r; [X-Fleet]; External=rows"}},
		{has: []string{"a/x: Volume=/srv/a:/r"}, put: []string{"b/y: Volume=/srv:/r"}, want: "add External=/srv to"},
		{has: []string{"a/x: Volume=/srv/a:/r"}, put: []string{"b/y: Volume=/srv/a/b:/r"}, want: "/srv/a/b has the data"},
		{has: []string{"a/x: Volume=/srv/a:/r"}, put: []string{"b/y: Volume=/srv/ab:/r"}},
		{has: []string{"a/x: Volume=/srv:/r; [X-Fleet]; External=/srv/"}, put: []string{"b/y: Volume=/srv/b:/r"}},
		{has: []string{"a/x: Volume=/var/log:/l; Volume=/etc/localtime:/t"}, put: []string{"b/y: Volume=/var/log:/l; Volume=/etc/localtime:/t"}},
		{has: []string{"a/x: Volume=rows:/r", "b/y: Volume=rows:/r"}, put: []string{"b/y: Volume=rows:/r; Label=next"}},

		{has: []string{"a/x:"}, put: []string{"b/x: Label=next"}, want: "the unit belongs to the application a"},
		{has: []string{"/x:"}, put: []string{"b/x: Label=next"}},
	} {
		var p proposal.Proposal
		for _, text := range c.put {
			p.Put = append(p.Put, parse(t, text))
		}
		p.Application = p.Put[0].Application
		p.Remove = strings.Fields(c.remove)
		_, err := proposal.Admit(clusterOf(t, c.has...), p)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%q beside %q: got %v, want %q", c.put, c.has, err, c.want)
		}
	}
}

func TestAReleaseUnderWayHasItsClaims(t *testing.T) {
	c := clusterOf(t)
	c.Coming = []record.Unit{parse(t, "a/x: Volume=rows:/r")}
	_, err := proposal.Admit(c, proposal.Proposal{Application: "b", Put: []record.Unit{parse(t, "b/y: Volume=rows:/r")}})
	if refusals := proposal.Refusals(err); len(refusals) != 1 || refusals[0].Rival != "x.container" {
		t.Errorf("got %v, want a conflict with x.container", err)
	}
}

func TestOnlyANewFileGetsDefaults(t *testing.T) {
	const db = "PublishPort=5432:5432"
	c := clusterOf(t, "a/old: "+db, "a/old@: "+db)
	for text, want := range map[string]bool{
		"a/old: " + db:                  false,
		"a/old@1: " + db:                false,
		"a/old: " + db + "; Label=next": true,
		"a/new: " + db:                  true,
	} {
		admitted, err := proposal.Admit(c, proposal.Proposal{Kind: proposal.Single, Put: []record.Unit{parse(t, text)}})
		if err != nil {
			t.Fatal(err)
		}
		if got := regexp.MustCompile("PrivatePorts=yes\nAdmit=own").MatchString(admitted.Put[0].File.String()); got != want {
			t.Errorf("%s: got\n%s\nwant defaults: %v", text, admitted.Put[0].File, want)
		}
	}
}

func BenchmarkAdmit(b *testing.B) {
	for _, replicas := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(replicas), func(b *testing.B) {
			p := proposal.Proposal{Application: "a"}
			for i := range replicas {
				p.Put = append(p.Put, parse(b, fmt.Sprintf("a/x@%d: Volume=rows:/r; ExposeHostPort=80; [X-Fleet]; Host=a.example; [X-Compose]; Replica=%[1]d", i)))
			}
			c := clusterOf(b)
			for b.Loop() {
				if _, err := proposal.Admit(c, p); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
