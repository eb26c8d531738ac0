package ingress_test

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
)

func TestProxyRoutesByWildcardAndPathAndRedirects(t *testing.T) {
	t.Parallel()
	site := func(name, path string) ingress.Site {
		server := newBackend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%s%s got %s", name, path, r.RequestURI) })
		return ingress.Site{Name: name, Path: path, Backends: []netip.AddrPort{server.addr}}
	}
	m := serve(t, ingress.Routes{Sites: []ingress.Site{
		site("shop.test", ""), site("shop.test", "/api"), site("shop.test", "/api/v2"), site("shop.test", "/api-docs"),
		site("*.shop.test", ""), site("*.shop.test", "/api"), site("vip.shop.test", ""), site("half.shop.test", "/own"),
		site("only.test", "/api"),
		{Name: "www.shop.test", Redirect: "shop.test"},
		{Name: "bad.test", Path: "api"},
	}})
	for url, want := range map[string]string{
		"https://shop.test/api":             "200 shop.test/api got /api",
		"https://shop.test/api?a=b":         "200 shop.test/api got /api?a=b",
		"https://shop.test/api/v1/a":        "200 shop.test/api got /api/v1/a",
		"https://shop.test/api/v2/a":        "200 shop.test/api/v2 got",
		"https://shop.test/api-docs/":       "200 shop.test/api-docs got",
		"https://shop.test/apis":            "200 shop.test got",
		"https://shop.test/API":             "200 shop.test got",
		"https://A.shop.test:443/":          "200 *.shop.test got",
		"https://a.shop.test/api/b":         "200 *.shop.test/api got",
		"https://vip.shop.test/api":         "200 vip.shop.test got",
		"https://half.shop.test/own":        "200 half.shop.test/own got",
		"https://half.shop.test/":           "200 *.shop.test got",
		"https://a.b.shop.test/":            "404",
		"https://ashop.test/":               "404",
		"https://a.shop.test.other.test/":   "404",
		"https://only.test/":                "404",
		"https://only.test/api/a..b":        "200 only.test/api got",
		"https://only.test/api/../admin":    "400",
		"https://only.test/api/%2e%2E%2fa":  "400",
		"https://only.test/api/%2e%2e/a%00": "400",
		"https://www.shop.test/a/b?c=d":     "308 https://shop.test/a/b?c=d",
		"http://www.shop.test/a":            "308 https://www.shop.test/a",
		"http://a.shop.test/a":              "308 https://a.shop.test/a",
		"http://only.test/api":              "308 https://only.test/api",
	} {
		m.expect(url, want)
	}
	got := m.send(loopback, true, "", "GET /admin HTTP/1.1\r\nHost: only.test/api\r\n\r\n")
	check(t, want(strings.HasPrefix(got, "40"), "a path in the header Host: got %q, want a refusal", got))
	problems := m.Status().Sites
	check(t, want(len(problems) == 1 && strings.Contains(problems["bad.test"], "not a path"), "got %q, want a problem for bad.test", problems))
}

func TestCertificateServesEachNameThatItCovers(t *testing.T) {
	t.Parallel()
	secrets := map[string][]byte{
		"tls-any":           newBundle(t, "*.shop.test", nil).all(),
		"tls-own.shop.test": newBundle(t, "own.shop.test", nil).all(),
		"tls-bad.shop.test": []byte("typo"),
		"tls-customer":      newBundle(t, "a.blog.test", nil).all(),
		"tls-unused":        newBundle(t, "unused.test", nil).all(),
	}
	hosts := []string{"*.shop.test", "*.blog.test", "own.shop.test", "bad.shop.test", "plain.shop.test", "shop.test"}
	routes := ingress.Routes{Certificates: issuer.SelectCertificates(secrets, hosts, time.Now())}
	for _, host := range hosts {
		routes.Sites = append(routes.Sites, ingress.Site{Name: host})
	}
	m := serve(t, routes)
	const selfSigned = "Strake has no certificate for this name"
	for name, want := range map[string]string{
		"a.shop.test":     "*.shop.test",
		"plain.shop.test": "*.shop.test",
		"bad.shop.test":   "*.shop.test",
		"own.shop.test":   "own.shop.test",
		"a.blog.test":     "a.blog.test",
		"b.blog.test":     selfSigned,
		"shop.test":       selfSigned,
		"unused.test":     selfSigned,
	} {
		if got := m.chain(name)[0].Subject.CommonName; got != want {
			t.Errorf("%s: got the certificate %q, want %q", name, got, want)
		}
	}
	check(t, want(len(m.Status().Sites) == 0, "got the problems %q, want none", m.Status().Sites))
}

func TestValidCertificateWinsOverAnExpiredOne(t *testing.T) {
	year := func(n int) time.Time { return time.Date(n, 1, 1, 0, 0, 0, 0, time.UTC) }
	secrets := map[string][]byte{
		"tls-a.shop.test": newBundleUntil(t, "a.shop.test", nil, year(2030)).all(),
		"tls-early":       newBundleUntil(t, "*.shop.test", nil, year(2040)).all(),
		"tls-late":        newBundleUntil(t, "*.shop.test", nil, year(2050)).all(),
	}
	for now, want := range map[int]string{2029: "tls-a.shop.test tls-late", 2031: "tls-late tls-late", 2051: "tls-a.shop.test tls-late"} {
		selected := issuer.SelectCertificates(secrets, []string{"a.shop.test", "b.shop.test"}, year(now))
		var got []string
		for _, host := range slices.Sorted(maps.Keys(selected)) {
			for name, text := range secrets {
				if slices.Equal(text, selected[host]) {
					got = append(got, name)
				}
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("in %d: got %s, want %s", now, got, want)
		}
	}
}

func TestOnlyBackendGetsRequestsAfterLostChecks(t *testing.T) {
	t.Parallel()
	addr := netip.AddrPortFrom(loopback, freePort(t))
	m := serve(t, ingress.Routes{
		Sites:          []ingress.Site{{Name: "*.shop.test", Path: "/api", Backends: []netip.AddrPort{addr}}},
		ConnectTimeout: 2 * time.Second,
	})
	eventually(t, func() error {
		got := m.Status().Unreachable
		return want(slices.Equal(got, []string{"*.shop.test/api"}), "got the unreachable sites %q, want the only one", got)
	})
	answers := make(chan string, 1)
	go func() { answers <- post(m.client(false), "https://a.shop.test/api") }()
	select {
	case got := <-answers:
		t.Fatalf("got %q, want the proxy to keep trying", got)
	case <-time.After(time.Second):
	}
	l, err := net.Listen("tcp", addr.String())
	check(t, err)
	t.Cleanup(func() { l.Close() })
	go http.Serve(l, says(t, "back").Config.Handler)
	got := <-answers
	check(t, want(got == "200 back", "got %q, want the answer of the backend", got))
}

func TestConnectTimeoutLimitsTheWaitForABackend(t *testing.T) {
	t.Parallel()
	routes := shop(cutOff(t))
	routes.ConnectTimeout = time.Second
	m := serve(t, routes)
	begin := time.Now()
	m.expect("https://shop.test/", "503")
	took := time.Since(begin)
	check(t, want(took > 5*time.Second, "got the answer after %v, want six attempts of a second", took))
}
