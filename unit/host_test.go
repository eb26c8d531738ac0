package unit_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

const hostOption = "[X-Fleet]\nPorts=8080\nHost="

func TestHostTakesAWildcardAPathAndARedirect(t *testing.T) {
	for text, want := range map[string]string{
		"*.Shop.test.":                              "https://*.shop.test>8080",
		"shop.test/":                                "https://shop.test>8080",
		"shop.test shop.test/API/v1.0/:81":          "https://shop.test>8080 https://shop.test/API/v1.0>81",
		"*.shop.test/.well-known/matrix":            "https://*.shop.test/.well-known/matrix>8080",
		"WWW.shop.test->Shop.test shop.test:81":     "https://shop.test>81 https://www.shop.test>81shop.test",
		"shop.test/a\nHost=*.shop.test->shop.test.": "https://shop.test/a>8080 https://*.shop.test>8080shop.test",
	} {
		o, _, err := serviceOptions(t, "a.service", hostOption+text)
		var got []string
		for _, r := range o.Routes {
			got = append(got, fmt.Sprintf("%s>%d%s", r.Frontend, r.Target, r.Redirect))
		}
		if strings.Join(got, " ") != want || err != nil {
			t.Errorf("%q: got %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestRedirectOfATemplateMayEndAtANameOfTheInstance(t *testing.T) {
	const text = hostOption + "%i.test\nHost=www.test->a.test"
	for name, isValid := range map[string]bool{"web@.service": true, "web@a.service": true, "web@b.service": false} {
		if _, _, err := serviceOptions(t, name, text); (err == nil) != isValid {
			t.Errorf("%s: got %v, want it valid: %v", name, err, isValid)
		}
	}
}

func TestRedirectSharesThePrivatePortOfItsDestination(t *testing.T) {
	const container = "[Container]\nImage=web\n[X-Fleet]\nHost=www.a.test->a.test a.test/api"
	o, _, err := serviceOptions(t, "a.container", container+":80")
	if err != nil || !o.Routes[1].Private || o.Routes[1].Target != 80 {
		t.Errorf("got %+v, %v, want two routes to the private port 80", o.Routes, err)
	}
	_, _, err = serviceOptions(t, "a.container", container)
	if want := "write a.test/api:80"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("without a port: got %v, want %s", err, want)
	}
}

func TestWrongFormsOfHostAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"*":                                    "is not NAME[:TARGET]",
		"*shop.test":                           "is not NAME[:TARGET]",
		"a.*.shop.test":                        "is not NAME[:TARGET]",
		"*.*.shop.test":                        "is not NAME[:TARGET]",
		"/api":                                 "is not NAME[:TARGET]",
		"shop.test:8080/api":                   "shop.example.com/api:8080",
		"shop.test//":                          "invalid path",
		"shop.test/a//b":                       "invalid path",
		"shop.test/a/../b":                     "invalid path",
		"shop.test/api/*":                      "includes all paths below it",
		"shop.test/a?b=c":                      "invalid path",
		"a.test/" + strings.Repeat("a", 124):   "more than 124",
		"shop.test/.well-known/strake/ready":   "the proxy itself answers",
		"shop.test/api shop.test/api/":         "occurs twice",
		"a.test b.test b.test->a.test":         "occurs twice",
		"a.test->a.test":                       "redirects to itself",
		"a.test www.a.test->b.test":            "a name that this unit serves",
		"a.test b.test->a.test c.test->b.test": "a name that this unit serves",
		"*.a.test a.test->*.a.test":            "is not NAME->NAME",
		"a.test b.test->https://a.test":        "is not NAME->NAME",
		"a.test b.test/c->a.test":              "is not NAME->NAME",
	} {
		_, _, err := serviceOptions(t, "a.service", hostOption+text)
		if got := fmt.Sprint(err); !strings.Contains(got, want) || !strings.Contains(got, "line 3: Host") {
			t.Errorf("%q: got %s, want line 3 and %s", text, got, want)
		}
	}
}

// FuzzHost checks that a route has only harmless characters, and means the same when it is written back.
func FuzzHost(f *testing.F) {
	for _, text := range []string{"Shop.test.:81", "*.shop.test/api/", "a.test www.a.test->a.test", "a.test/%i", "a.test/a=b", "a->b->c"} {
		f.Add(text)
	}
	harmless := regexp.MustCompile(`^https://(\*\.)?[a-z0-9.-]+(/[\w.-]+)* [a-z0-9.-]*$`)
	f.Fuzz(func(t *testing.T, text string) {
		file, err := unit.Parse([]byte(hostOption + text))
		if err != nil || strings.ContainsAny(text, "\r\n") {
			t.Skip("the text is no value of an option")
		}
		o, _, _ := unit.ParseOptions("a@1.service", file)
		for _, r := range o.Routes {
			if !harmless.MatchString(r.String() + " " + r.Redirect) {
				t.Fatalf("got the route %+v", r)
			}
			again, _, err := serviceOptions(t, "a.service", hostOption+r.Host+r.Path)
			if err != nil || again.Routes[0].Frontend != r.Frontend {
				t.Errorf("%s: got %v, %v when it is read again", r, again.Routes, err)
			}
		}
	})
}
