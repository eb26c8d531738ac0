package strake

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule/node"
)

func TestHTTPSKeepsTheSettingsThatACallDoesNotName(t *testing.T) {
	present := &node.HTTPSConfig{
		Addrs:     []netip.Addr{netip.MustParseAddr("192.0.2.10")},
		Email:     "a@b.test",
		Directory: "https://ca.test",
		Roots:     "PEM",
		Behind:    []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	}
	const ca, behind = " --acme-directory https://ca.test --acme-roots (stored)", " --behind 10.0.0.0/8"
	for args, want := range map[string]string{
		"":                             "192.0.2.10 --acme a@b.test" + ca + behind,
		"--behind 198.51.100.0/24":     "192.0.2.10 --acme a@b.test" + ca + " --behind 198.51.100.0/24",
		"--all-machines":               "--all-machines --acme a@b.test" + ca + behind,
		"192.0.2.11 --acme c@d.test":   "192.0.2.11 --acme c@d.test" + ca + behind,
		"--unset behind":               "192.0.2.10 --acme a@b.test" + ca,
		"--unset acme":                 "192.0.2.10" + behind,
		"--unset acme-directory":       "192.0.2.10 --acme a@b.test" + behind,
		"--unset acme-roots,behind":    "192.0.2.10 --acme a@b.test --acme-directory https://ca.test",
		"--unset acme --acme c@d.test": "--acme and --unset acme contradict each other",
		"192.0.2.11 --all-machines":    "give either an address or --all-machines, see strake https --help",
	} {
		var cmd httpsCmd
		if _, err := kong.Must(&cmd).Parse(strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
		h, err := cmd.change(present)
		got := httpsFlags(h)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
	if h, err := (httpsCmd{ACME: "a@b.test"}).change(nil); err == nil {
		t.Errorf("a first call without an address: got %+v, want an error", h)
	}
}

func TestBehindTakesSeveralNetworks(t *testing.T) {
	for args, want := range map[string]string{
		"--behind 10.0.0.0/8 2001:db8::/32 --all-machines": "[10.0.0.0/8 2001:db8::/32] []",
		"--behind=10.0.0.0/8,::1 --behind 192.0.2.7":       "[10.0.0.0/8 ::1/128 192.0.2.7/32] []",
		"--behind 10.0.0.0/8 192.0.2.10":                   "[10.0.0.0/8] [192.0.2.10]",
		"--behind cdn.example.com":                         `"cdn.example.com" is neither an address nor a network`,
		"--behind 10.0.0.0/8 10.0.0.0/33":                  `"10.0.0.0/33" is neither`,
		"--behind ,":                                       "expected a network",
		"--behind --all-machines":                          "expected network",
	} {
		var cmd httpsCmd
		_, err := kong.Must(&cmd).Parse(strings.Fields(args))
		if got := fmt.Sprint(cmd.Behind, cmd.Addresses, err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}
