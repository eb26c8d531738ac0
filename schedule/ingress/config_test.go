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
		f.Add(name, "127.0.0.1:80", "thumb")
	}
	f.Add("shop.test", "[fe80::1%a\nb]:80", "a b\nc")
	f.Add("shop.test", "[::ffff:0.0.0.0]:80", "%[src]")
	harmless := regexp.MustCompile(`^(|  description [0-9a-f]+|backend site:[a-z0-9][a-z0-9.-]*` +
		`|  acl known var\(txn.host\) -m str [a-z0-9][a-z0-9.-]*` +
		`|  server [0-9a-f:.]+ [][0-9a-f:.]+ check inter 500ms fall 2 rise 1` +
		`|  http-request return status 200 content-type text/plain lf-string %\[path,field\(4,/\)\]\.[\w-]+ if challenge)$`)
	text := func(thumbprint string, sites ...Site) string {
		c := config{ProxyConfig: ProxyConfig{Dir: "/run/a"}}
		if checkThumbprint(thumbprint) == nil {
			c.thumbprint = thumbprint
		}
		c.addSites(append(sites, Site{Name: "other.test"}), nil)
		return string(c.text())
	}
	fixed := text("a")
	f.Fuzz(func(t *testing.T, name, backend, thumbprint string) {
		addr, _ := netip.ParseAddrPort(backend)
		for line := range strings.Lines(text(thumbprint, Site{Name: name, Backends: []netip.AddrPort{addr}})) {
			if !strings.Contains("\n"+fixed, "\n"+line) && !harmless.MatchString(strings.TrimSuffix(line, "\n")) {
				t.Errorf("name %q, backend %q, thumbprint %q: got the line %q", name, backend, thumbprint, line)
			}
		}
		if err := unit.CheckSecretName(SecretName(name)); err != nil && CheckName(name) == nil {
			t.Errorf("name %q: %v", name, err)
		}
	})
}
