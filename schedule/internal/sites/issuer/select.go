package issuer

import (
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// SecretLister is an optional interface of [Secrets]. With it, [Certificates] and an [Issuer] know that a
// certificate serves each name that it covers. Without it, they see only the secret [ingress.SecretName] of a host.
type SecretLister interface {
	// List returns the secrets whose names begin with a prefix. It leaves out those that are damaged.
	List(ctx context.Context, prefix string) (map[string][]byte, error)
}

// SelectCertificates returns the value for Routes.Certificates. secrets has the secrets with [hostcert.SecretPrefix] by
// their names. A host gets the first of these:
//
//  1. the secret [ingress.SecretName] of the host, if it is valid now;
//  2. the valid certificate that covers the host and ends last;
//  3. the secret SecretName of the host, in any state;
//  4. the certificate that covers the host and ends last.
//
// If a host is a wildcard, the names below it that have a valid certificate are hosts, too. The result depends
// on the time, so call SelectCertificates again now and then.
func SelectCertificates(secrets map[string][]byte, hosts []string, now time.Time) map[string][]byte {
	all := parseSecrets(secrets)
	selected := map[string][]byte{}
	for _, host := range slices.Concat(hosts, all.namesBelow(hosts, now)) {
		if secret := all.selectFor(host, now); secret != "" {
			selected[strings.ToLower(host)] = secrets[secret]
		}
	}
	return selected
}

// leaves has the certificate in each secret, by the name of the secret. It is nil for an unusable one.
type leaves map[string]*x509.Certificate

func parseSecrets(secrets map[string][]byte) leaves {
	all := leaves{}
	for name, text := range secrets {
		all[name], _, _ = hostcert.ParsePEM(text) // the host that selects the secret reports the error
	}
	return all
}

// selectFor returns the name of the secret for a host, or "".
func (l leaves) selectFor(host string, now time.Time) string {
	own := ingress.SecretName(host)
	var valid, covering string
	for _, name := range slices.Sorted(maps.Keys(l)) {
		leaf := l[name]
		if leaf == nil || leaf.VerifyHostname(host) != nil {
			continue
		}
		endsAfter := func(other string) bool { return other == "" || leaf.NotAfter.After(l[other].NotAfter) }
		if isValid(leaf, now) && name == own {
			return own
		}
		if isValid(leaf, now) && endsAfter(valid) {
			valid = name
		}
		if endsAfter(covering) {
			covering = name
		}
	}
	_, hasOwn := l[own]
	switch {
	case valid != "":
		return valid
	case hasOwn:
		return own
	}
	return covering
}

// namesBelow returns the names of the valid certificates that match a wildcard among the hosts.
func (l leaves) namesBelow(hosts []string, now time.Time) (names []string) {
	for _, leaf := range l {
		if leaf == nil || !isValid(leaf, now) {
			continue
		}
		for _, name := range leaf.DNSNames {
			_, domain, _ := strings.Cut(name, ".")
			isParent := func(host string) bool { return strings.EqualFold(host, hostcert.Wildcard+domain) }
			if ingress.CheckName(name) == nil && slices.ContainsFunc(hosts, isParent) {
				names = append(names, name)
			}
		}
	}
	return names
}

func isValid(leaf *x509.Certificate, now time.Time) bool {
	return !now.Before(leaf.NotBefore) && !now.After(leaf.NotAfter)
}

// sharedCertificates finds certificates in the secrets of other names. It reads them at its first use.
type sharedCertificates struct {
	secrets Secrets
	values  map[string][]byte
	leaves  leaves // nil before the first use
}

// find describes the certificate that a proxy selects for a host. It reports false unless that is in the
// secret of another name.
func (s *sharedCertificates) find(ctx context.Context, host string, now time.Time) (_ ingress.Certificate, found bool, err error) {
	lister, ok := s.secrets.(SecretLister)
	if !ok {
		return ingress.Certificate{}, false, nil
	}
	if s.leaves == nil {
		ctx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		if s.values, err = lister.List(ctx, hostcert.SecretPrefix); err != nil {
			return ingress.Certificate{}, false, fmt.Errorf("read the secrets %s*: %w", hostcert.SecretPrefix, err)
		}
		s.leaves = parseSecrets(s.values)
	}
	secret := s.leaves.selectFor(host, now)
	if secret == "" || secret == ingress.SecretName(host) {
		return ingress.Certificate{}, false, nil
	}
	c := ingress.Inspect(host, s.values[secret], now)
	c.Secret = secret
	return c, true, nil
}
