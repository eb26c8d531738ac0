package ingress

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

// FuzzConfig checks that a site adds only harmless words to the configuration, and only in known places.
func FuzzConfig(f *testing.F) {
	for _, name := range []string{"shop.test", "A-1.b", "a\nbackend b", "a b", "a#", "${HOME}", "%[src]", "-f", "../a", "*.test", "1.2.3.4", "K", "", strings.Repeat("a.", 126) + "a"} {
		f.Add(name, "", "", "127.0.0.1:80", "thumb")
		f.Add("shop.test", "/"+name, "", "127.0.0.1:80", "thumb")
		f.Add("shop.test", "", name, "127.0.0.1:80", "thumb")
	}
	f.Add("shop.test", "", "", "[fe80::1%a\nb]:80", "a b\nc")
	f.Add("shop.test", "", "", "[::ffff:0.0.0.0]:80", "%[src]")
	const backendName = `site:[a-z0-9_][a-z0-9.-]*(:[\w.-]+)*`
	harmless := regexp.MustCompile(`^(|  description [0-9a-f]+|backend (reuse:|stream:|hold:)?` + backendName +
		`|[a-z0-9*][a-z0-9.-]*/([\w.-]+/)* ` + backendName +
		`|  server [0-9a-f:.]+ [][0-9a-f:.]+ check inter \d+ms? observe layer4` +
		`|  server [0-9a-f:.]+ [][0-9a-f:.]+ track ` + backendName + `/[0-9a-f:.]+` +
		`|  http-request set-var\(proc\.turn_\w+\) var\(proc\.turn_\w+,0\),add\(1\),mod\(\d+\)` +
		`|  use-server [0-9a-f:.]+ if \{ var\(proc\.turn_\w+\) -m int \d+ \}` +
		`|  server unchecked:[0-9a-f:.]+ [][0-9a-f:.]+ backup` +
		`|  http-request track-sc0 base32\+src table ` + backendName +
		`|  http-request redirect prefix https://[a-z0-9.-]+ code 308` +
		`|  http-request return status 200 content-type text/plain lf-string %\[path,field\(4,/\)\]\.[\w-]+ if challenge)$`)
	text := func(thumbprint string, sites ...Site) string {
		routes := Routes{Thumbprint: thumbprint, Sites: append(sites, Site{Name: "other.test", Path: "/a"})}
		c, _ := newConfig(ProxyConfig{Dir: "/run/a"}, routes, nil, nil)
		dir, files := c.files()
		return strings.ReplaceAll(string(c.text()), dir, "DIR") + string(files[sitesFile])
	}
	fixed := text("a")
	f.Fuzz(func(t *testing.T, name, path, redirect, backend, thumbprint string) {
		addr, _ := netip.ParseAddrPort(backend)
		s := Site{Name: name, Path: path, Redirect: redirect, Backends: []netip.AddrPort{addr}}
		for line := range strings.Lines(text(thumbprint, s)) {
			if !strings.Contains("\n"+fixed, "\n"+line) && !harmless.MatchString(strings.TrimSuffix(line, "\n")) {
				t.Errorf("site %+v, thumbprint %q: got the line %q", s, thumbprint, line)
			}
		}
		if got, _ := siteOfBackend(site(s).Backend()); got != name+path && s.check() == nil {
			t.Errorf("site %+v: got %q from the name of its backend", s, got)
		}
		if err := unit.CheckSecretName(SecretName(name)); err != nil && checkSiteName(name) == nil {
			t.Errorf("name %q: %v", name, err)
		}
	})
}
