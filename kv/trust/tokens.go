//go:build unix

package trust

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/kv"
)

// ID names a token without its secret.
func (t Token) ID() string {
	return unusedToken{SecretHash: jointoken.Hash([]byte(t.parts.Secret))}.id()
}

func (u unusedToken) id() string { return strings.ToLower(fmt.Sprintf("%.8s", u.SecretHash)) }

// Tokens returns the end of each token that can still admit a machine, by [Token.ID].
func (id *Identity) Tokens(ctx context.Context, store kv.Store) (map[string]time.Time, error) {
	all := map[string]time.Time{}
	return all, id.update(ctx, store, func(l *list) error {
		for _, u := range l.Tokens {
			if time.Now().Before(u.Expires) {
				all[u.id()] = u.Expires
			}
		}
		return nil
	})
}

// CancelToken removes the token with a [Token.ID], if there is one. A retry is safe.
func (id *Identity) CancelToken(ctx context.Context, store kv.Store, tokenID string) error {
	return id.update(ctx, store, func(l *list) error {
		l.Tokens = slices.DeleteFunc(l.Tokens, func(u unusedToken) bool { return u.id() == tokenID })
		return nil
	})
}

// CA returns the certificate of the cluster's authority, in DER.
func (id *Identity) CA() []byte { return slices.Clone(id.ca.Raw) }
