package ingress

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// Routes is all that a proxy serves, and the settings that can change while it runs.
type Routes struct {
	Sites []Site
	// Thumbprint is that of the key of an ACME account. If it is empty, the proxy answers no ACME challenge.
	Thumbprint string
	// Certificates has PEM by host name. The Certificate of a Site wins over it.
	Certificates map[string][]byte

	// PublicHTTPPort and PublicHTTPSPort serve the same as the ports of ProxyConfig. They are usually 80
	// and 443. The proxy leaves such a port to another program that has it. Default: none.
	PublicHTTPPort, PublicHTTPSPort uint16
	// PrivateAddress limits the ports of ProxyConfig to one address. The machine may lack it at times.
	// Default: ProxyConfig.Address.
	PrivateAddress netip.Addr
	// Behind has the networks of the proxies in front of this one. They may send a PROXY header of version
	// 1 or 2, and their headers X-Forwarded-* count. Each network must pass [CheckBehind]. Default: none.
	Behind []netip.Prefix
	// ConnectTimeout limits each of the six attempts to connect to a backend. It is also the limit of a
	// check, and the interval of the checks after a failed connection. Default: 500 ms.
	ConnectTimeout time.Duration
}

// Site is a host name, or a path of one, with the servers behind it. Sites with the same name and path are merged.
type Site struct {
	// Name must pass [CheckName], after an optional "*." that stands for one label. A site with the exact
	// name wins over such a wildcard.
	Name string
	// Backends speak HTTP/1.1 without TLS. A site without backends answers 503.
	Backends []netip.AddrPort
	// Certificate is PEM: the chain and the key, in any order. If it is empty, the site gets a
	// self-signed certificate. If it is unusable, the site keeps the certificate that it has.
	Certificate []byte
	// Path limits the site to a path such as "/api/v1", and those below it. It has letters, digits and
	// ._- between its slashes. The longest path wins, and the backends get the whole path. Default: all paths.
	Path string
	// Redirect is a host name. If it is set, the site sends its clients there, and uses no backends.
	Redirect string
	// Hold makes new requests wait until a later Set clears it, within the limits of [ProxyConfig]. Open
	// requests continue. A change of Hold alone needs no reload, so keep the Backends that may return.
	Hold bool
	// Cut comes with Hold if the Backends are about to stop. When only streams, downloads and long polls are left at
	// them, the proxy ends these. A server would wait for them in its stop, and so would the held requests.
	Cut bool
}

const (
	digits       = "0123456789"
	alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ" + digits
)

// CheckName returns an error if a name is not a DNS host name. Case does not matter. Wildcards,
// IP addresses and a final dot are not valid.
func CheckName(name string) error {
	labels := strings.Split(name, ".")
	bad := func(label string) bool {
		return label == "" || len(label) > 63 || !consistsOf(label, alphanumeric+"-") || strings.Trim(label, "-") != label
	}
	if len(name) > 253 || slices.ContainsFunc(labels, bad) || consistsOf(labels[len(labels)-1], digits) {
		return fmt.Errorf("%q is not a host name: use letters, digits, dots and hyphens, as in shop.example.com", name)
	}
	return nil
}

// checkSiteName is like CheckName, but accepts a wildcard.
func checkSiteName(name string) error { return CheckName(strings.TrimPrefix(name, hostcert.Wildcard)) }

// CheckBehind returns an error if a network is not valid for Routes.Behind.
func CheckBehind(network netip.Prefix) error {
	switch {
	case !network.IsValid(), network.Addr().Is4In6():
		return fmt.Errorf("%s is not a network such as 192.0.2.0/24 or 2001:db8::/32", network)
	case network != network.Masked():
		return fmt.Errorf("%s is ambiguous: write %s for the address, or %s for the network", network, network.Addr(), network.Masked())
	case network.Bits() == 0:
		return fmt.Errorf("%s would let each client choose its own address: name only the networks of your proxies", network)
	}
	return nil
}

// checkSettings returns an error if a value is invalid that concerns all sites.
func (r Routes) checkSettings() error {
	for _, network := range r.Behind {
		if err := CheckBehind(network); err != nil {
			return err
		}
	}
	if r.PrivateAddress.Zone() != "" {
		return fmt.Errorf("private address %q of the proxy: a zone is not supported", r.PrivateAddress)
	}
	if r.ConnectTimeout != 0 && r.ConnectTimeout < time.Millisecond {
		return fmt.Errorf("the connect timeout %v is shorter than 1ms", r.ConnectTimeout)
	}
	return nil
}

// check returns an error if the name, the path or the redirect is invalid.
func (s Site) check() error {
	if err := checkSiteName(s.Name); err != nil {
		return err
	}
	segments := strings.Split(s.Path, "/")
	isBad := func(segment string) bool {
		return slices.Contains([]string{"", ".", ".."}, segment) || !consistsOf(segment, alphanumeric+"._-")
	}
	if segments[0] != "" || len(s.Path) > 255 || slices.ContainsFunc(segments[1:], isBad) {
		return fmt.Errorf("%q is not a path such as /api/v1", s.Path)
	}
	if s.Redirect != "" {
		return CheckName(s.Redirect)
	}
	return nil
}

func checkThumbprint(s string) error {
	if !consistsOf(s, alphanumeric+"-_") || len(s) > 128 {
		return errors.New("the thumbprint of the ACME account is invalid")
	}
	return nil
}

// clone returns a copy that shares no memory with r.
func (r Routes) clone() Routes {
	r.Behind = slices.Clone(r.Behind)
	r.Sites = slices.Clone(r.Sites)
	for i, s := range r.Sites {
		r.Sites[i].Backends = slices.Clone(s.Backends)
		r.Sites[i].Certificate = slices.Clone(s.Certificate)
	}
	r.Certificates = maps.Clone(r.Certificates)
	for name, text := range r.Certificates {
		r.Certificates[name] = slices.Clone(text)
	}
	return r
}

func consistsOf(s, characters string) bool { return strings.Trim(s, characters) == "" }
