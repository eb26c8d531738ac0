package deploy_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// namedUnits has a unit in each line: its name, its application or "-", and its name in a Compose file.
const namedUnits = `
prod-db.container       prod     db
prod-web.container      prod     web
prod-web@2.container    prod     web
prod-nightly.container  prod     nightly
prod-nightly.timer      prod
staging-web.container   staging  web
gitea-gitea.container   gitea    gitea
gitea-cache.container   gitea    cache
notes.container         notes
cache.container         notes
worker@.container       notes
worker@1.container      notes
solo.container          solo
bk.service              -
bk.timer                -
tick.timer              -
twin.container          -
twin.pod                -
plain@1.service         -
a\x2db.container        -`

func storeNamedUnits(t *testing.T) *fakecluster.World {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	w := &fakecluster.World{T: t}
	server, err := api.NewServer(api.ServerConfig{Registry: registry.New(store, registry.Config{})})
	w.OK(err)
	w.Client, err = server.Client(api.ClientConfig{})
	w.OK(err)
	t.Cleanup(w.Client.Close)
	texts := map[string]string{
		".container": "[Container]\nImage=app\n",
		".service":   "[Service]\nExecStart=/bin/true\n",
		".timer":     "[Timer]\nOnCalendar=daily\n",
		".pod":       "[Pod]\nPodName=twin\n",
	}
	for line := range strings.Lines(strings.TrimSpace(namedUnits)) {
		words := strings.Fields(line)
		text := texts[unit.Name(words[0]).Suffix()]
		if len(words) > 2 {
			text += fmt.Sprintf("[X-Compose]\nProject=%s\nService=%s\n", words[1], words[2])
		}
		f, err := unit.Parse([]byte(text))
		w.OK(err)
		u := api.NewUnit(words[0], f, record.Inactive)
		u.OwnApplication = record.ApplicationName(strings.TrimSuffix(words[1], "-"))
		w.OK(w.Client.PutUnit(t.Context(), u))
	}
	return w
}

// resolverAt takes "", "in PROJECT" for a directory, "in broken" for one that has a mistake, or "-p APPLICATION".
func resolverAt(w *fakecluster.World, place string) *deploy.Resolver {
	var o deploy.ResolverOptions
	switch how, name, _ := strings.Cut(place, " "); {
	case how == "-p":
		o.Application = name
	case name == "broken":
		o.Project = func(context.Context) (string, error) { return "", errors.New("bad file") }
	default:
		o.Project = func(context.Context) (string, error) { return name, nil }
	}
	return deploy.NewResolver(w.Client, o)
}

// describeSelection leaves out the type of containers.
func describeSelection(s deploy.Selection, err error) string {
	if missing, ok := errors.AsType[*deploy.NotFoundError](err); ok && missing.MaySkip {
		return "skip: " + missing.Suggestion
	}
	if err != nil {
		return flagtext.Of(err)
	}
	text := string(s.Kind)
	for _, u := range s.Units {
		text += " " + strings.TrimSuffix(u.Name, ".container")
	}
	return text
}

func TestWhatANameMeans(t *testing.T) {
	const (
		prod    = "application prod-db prod-nightly prod-nightly.timer prod-web prod-web@2"
		web     = "service prod-web prod-web@2"
		gitea   = "application gitea-cache gitea-gitea"
		anyName = "matches units of any name: add a part of the name, or --application"
	)
	w := storeNamedUnits(t)
	for _, c := range []struct {
		place, name string
		read        string
		change, one string // "" for the same as read
	}{
		{name: "bk", read: "unit bk.service"},
		{name: "dir/bk", read: "unit bk.service"},
		{name: "prod-web.container", read: "unit prod-web"},
		{name: "tick", read: "service tick.timer"},
		{name: `a\x2db`, read: `service a\x2db`},
		{name: "prod-web", read: web, one: "service prod-web"},
		{name: "prod-web@2", read: "service prod-web@2"},
		{name: "prod-nightly", read: "service prod-nightly prod-nightly.timer", one: "service prod-nightly"},
		{name: "worker", read: "service worker@ worker@1", one: "service worker@1"},
		{name: "worker@", read: "service worker@"},
		{name: "twin", read: "twin can mean twin.container or twin.pod: give one of these"},

		{name: "prod", read: prod, one: "prod can mean prod-db or prod-nightly or prod-web: give one of these"},
		{name: "staging/", read: "application staging-web"},
		{name: "solo", read: "service solo"},
		{name: "notes", read: "service notes", change: "notes can mean notes.container or --application notes: give one of these"},
		{name: "gitea", read: gitea, one: "application gitea-gitea"},
		{place: "in gitea", name: "gitea", read: gitea, change: "gitea can mean --application gitea or gitea-gitea: give one of these", one: "service gitea-gitea"},
		{place: "-p gitea", name: "gitea", read: "service gitea-gitea"},

		{name: "db", read: "service prod-db"},
		{name: "web", read: "web can mean prod-web or staging-web: give one of these"},
		{name: "cache", read: "service cache"},
		{place: "in gitea", name: "cache", read: "service cache", change: "cache can mean cache.container or gitea-cache: give one of these"},
		{place: "in prod", name: "web", read: web, one: "service prod-web"},
		{place: "in prod", name: "staging-web", read: "service staging-web"},
		{place: "in staging", name: "db", read: `"db" is no application, service or unit, did you mean "prod-db"?`},
		{place: "in broken", name: "db", read: "cannot tell which project has the service db: bad file"},
		{place: "in broken", name: "prod-db", read: "service prod-db"},
		{place: "-p staging", name: "web", read: "service staging-web"},
		{place: "-p staging", name: "bk.service", read: `"bk.service" is no application, service or unit`},
		{place: "-p stagin", name: "web", read: `application "stagin" does not exist, did you mean "staging"?`},

		{name: "prod-w*", read: "pattern prod-web prod-web@2", one: "pattern prod-web"},
		{name: "b?", read: "pattern bk.service bk.timer", one: "pattern bk.service"},
		{name: "bk.*", read: "pattern bk.service bk.timer", one: "pattern bk.service"},
		{name: "plain@*.service", read: "pattern plain@1.service"},
		{name: "*.pod", read: "pattern twin.pod", change: "the pattern *.pod " + anyName},
		{place: "-p staging", name: "*", read: "pattern staging-web"},
		{name: "dir/*.service", read: "no unit matches dir/*.service"},
		{name: "*ner", read: "no unit matches *ner"},
		{name: "[", read: "no unit matches ["},

		{name: "stagin", read: `"stagin" is no application, service or unit, did you mean "staging"?`},
		{name: "prod-wbe", read: `"prod-wbe" is no application, service or unit, did you mean "prod-web"?`},
		{name: "prod-web@3", read: "skip: prod-web"},
		{name: "prod-db.service", read: "skip: prod-db.container"},
		{name: "plain", read: "skip: "},
		{name: "nothing-like-it", read: "skip: "},
		{name: "", read: "skip: "},
	} {
		r := resolverAt(w, c.place)
		for use, test := range map[string]struct {
			resolve func(context.Context, string) (deploy.Selection, error)
			want    string
		}{
			"read":   {r.Resolve, c.read},
			"change": {r.ResolveForChange, cmp.Or(c.change, c.read)},
			"one":    {r.ResolveOne, cmp.Or(c.one, c.read)},
		} {
			if got := describeSelection(test.resolve(t.Context(), c.name)); got != test.want {
				t.Errorf("%q %s, for %s:\ngot  %s\nwant %s", c.name, c.place, use, got, test.want)
			}
		}
	}
}

func TestASelectionHasLaterUnits(t *testing.T) {
	w := storeNamedUnits(t)
	later := []api.Unit{
		{Name: "prod-web@3.container", Application: "prod"},
		{Name: "prod-mail.container", Application: "prod"},
		{Name: "prod-nightly.timer", Application: "prod"},
		{Name: "cache@1.container", Application: "notes"},
	}
	for name, want := range map[string]string{
		"prod":               "prod-web@3.container prod-mail.container prod-nightly.timer",
		"prod-web":           "prod-web@3.container",
		"prod-web.container": "",
		"prod-nightly":       "",
		"cache":              "",
		"prod-*l*":           "prod-mail.container prod-nightly.timer",
	} {
		s, err := resolverAt(w, "").Resolve(t.Context(), name)
		w.OK(err)
		var got []string
		for _, u := range later {
			if s.Has(u) {
				got = append(got, u.Name)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestScaleSendsAComposeServiceToItsFile(t *testing.T) {
	w := storeNamedUnits(t)
	for _, name := range []string{"prod-web", "prod-web.container", "prod-web@2", "web"} {
		_, err := deploy.Instances(t.Context(), w.Client, name)
		if !errors.Is(err, deploy.ErrComposeReplicas) || !strings.Contains(err.Error(), "deploy.replicas of the service web") {
			t.Errorf("%s: got %v, want the advice to set deploy.replicas", name, err)
		}
	}
}
