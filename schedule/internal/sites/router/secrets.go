//go:build linux

package router

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
	"github.com/strakeproject/strake/schedule/internal/sites/issuer"
	"github.com/strakeproject/strake/schedule/record"
)

// secrets implements issuer.Secrets and issuer.SecretLister. It reads in parallel, because the store may be far away.
type secrets struct{ *recordstore.Registry }

func (s secrets) Get(ctx context.Context, name string) ([]byte, error) {
	var exists bool
	var asking errgroup.Group
	asking.Go(func() (err error) {
		exists, err = s.HasSecret(ctx, name)
		return err
	})
	value, err := s.Secret(ctx, name)
	if failed := asking.Wait(); err != nil && !exists {
		return nil, cmp.Or(failed, fs.ErrNotExist)
	}
	return value, err
}

func (s secrets) Set(ctx context.Context, name string, value []byte) error {
	return s.SetSecret(ctx, name, value)
}

func (s secrets) List(ctx context.Context, prefix string) (map[string][]byte, error) {
	uses, err := s.Secrets(ctx)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	values := map[string][]byte{}
	var reads errgroup.Group
	reads.SetLimit(32)
	for _, use := range uses {
		if !strings.HasPrefix(use.Name, prefix) {
			continue
		}
		reads.Go(func() error {
			value, err := s.Secret(ctx, use.Name)
			if isDamaged(err) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			values[use.Name] = value
			return err
		})
	}
	err = reads.Wait()
	return values, err
}

// isDamaged reports whether a retry cannot help to read a secret.
func isDamaged(err error) bool {
	_, isInvalid := errors.AsType[*record.InvalidError](err)
	return isInvalid
}

// keyring follows the secrets that a proxy needs.
type keyring struct {
	secrets
	loaded  atomic.Pointer[proxySecrets] // nil before the first read
	changed chan struct{}                // capacity 1; has an element if loaded has changed
}

// proxySecrets is immutable.
type proxySecrets struct {
	certificates map[string][]byte // by the name of the secret
	thumbprint   string
	settings     *Settings // see ReadSettings
}

func newKeyring(reg *recordstore.Registry) *keyring {
	return &keyring{secrets: secrets{reg}, changed: make(chan struct{}, 1)}
}

func (k *keyring) run(ctx context.Context) error {
	var watch sync.WaitGroup
	defer watch.Wait()
	stale := make(chan struct{}, 1)
	watch.Go(func() { k.WatchSecrets(ctx, func() { wait.Notify(stale) }) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-stale:
		}
		_ = wait.Until(ctx, func() error { return k.read(ctx) }) // fails only if ctx ends
	}
}

// read skips a secret that cannot be decrypted. The status reports it.
func (k *keyring) read(ctx context.Context) (err error) {
	var next proxySecrets
	if next.thumbprint, err = k.readThumbprint(ctx); err != nil {
		return err
	}
	if next.certificates, err = k.List(ctx, hostcert.SecretPrefix); err != nil {
		return err
	}
	if next.settings, err = ReadSettings(ctx, k.Registry); err != nil {
		return err
	}
	k.loaded.Store(&next)
	wait.Notify(k.changed)
	return nil
}

// readThumbprint returns "" for a damaged account, which must not stop the sites.
func (k *keyring) readThumbprint(ctx context.Context) (string, error) {
	thumbprint, err := issuer.Thumbprint(ctx, k.secrets)
	if err == nil {
		return thumbprint, nil
	}
	_, err = k.Get(ctx, issuer.AccountSecret)
	if err != nil && !isDamaged(err) {
		return "", err
	}
	thumbprint, _ = issuer.Thumbprint(ctx, k.secrets)
	return thumbprint, nil
}
