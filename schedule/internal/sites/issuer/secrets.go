package issuer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// Secrets stores the certificates and the key of the ACME account for all machines.
type Secrets interface {
	// Get returns a secret. The error matches fs.ErrNotExist only if the secret does not exist. Get
	// should not return a stale value: the issuer relies on it to leave the user's certificates alone.
	Get(ctx context.Context, name string) ([]byte, error)
	// Set creates or replaces a secret.
	Set(ctx context.Context, name string, value []byte) error
}

// Certificates returns the state of each host, in the given order; see [SelectCertificates].
// It only reads, and works on any machine.
// It uses the fields Secrets, Store, Key and Now of cfg. A secret that is not readable is a Problem of its host.
func Certificates(ctx context.Context, cfg Config, hosts []string) ([]ingress.Certificate, error) {
	i := New(cfg)
	all := make([]ingress.Certificate, len(hosts))
	var attempts map[string]attempt
	var reads errgroup.Group
	reads.SetLimit(parallelReads)
	reads.Go(func() (err error) {
		attempts, err = i.attempts(ctx, kv.GetOptions{})
		return err
	})
	for n, host := range hosts {
		reads.Go(func() (err error) {
			if all[n], err = i.certificate(ctx, host); err != nil {
				all[n].Problem = err.Error()
			}
			return ctx.Err()
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	shared := sharedCertificates{secrets: cfg.Secrets}
	for n, c := range all {
		if c.Expires.IsZero() || c.Problem != "" {
			other, found, err := shared.find(ctx, c.Name, i.cfg.Now())
			if err != nil {
				return nil, err
			}
			if found {
				c = other
			}
		}
		if a := attempts[strings.ToLower(c.Name)]; !c.Own || c.Secret != "" {
			c.Failure = a.Failure
			c.NextTry = a.NextTry
		}
		all[n] = c
	}
	return all, nil
}

// parallelReads keeps the time of Certificates short if the store is far away.
const parallelReads = 32

// certificate reads the secret of a host. A missing secret is no error.
func (i *Issuer) certificate(ctx context.Context, host string) (ingress.Certificate, error) {
	if err := ingress.CheckName(strings.TrimPrefix(host, hostcert.Wildcard)); err != nil {
		return ingress.Certificate{Name: host}, err
	}
	secret, err := getSecret(ctx, i.cfg.Secrets, ingress.SecretName(host))
	if secret == nil {
		return ingress.Certificate{Name: host}, err
	}
	return ingress.Inspect(host, secret, i.cfg.Now()), nil
}

// getSecret returns nil if a secret does not exist.
func getSecret(ctx context.Context, secrets Secrets, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	value, err := secrets.Get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the secret %s: %w", name, err)
	}
	return value, nil
}
