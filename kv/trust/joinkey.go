//go:build unix

package trust

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/kv"
)

// joinKeyName is the server name with which a client asks for the certificate of the join key.
const joinKeyName = "join-key.strake.invalid"

// storedJoinKey is the content of joinKeyFile. It lacks the secrets of the tokens.
type storedJoinKey struct {
	Key         ed25519.PrivateKey
	Certificate []byte
}

// AcceptJoinKey makes the JoinHandler of this machine accept the tokens of a join key. Package
// cloudconfig/cluster makes both before the cluster exists, so such a token pins the join key instead of
// the CA. A retry is safe, and does not renew a used token.
func (id *Identity) AcceptJoinKey(ctx context.Context, store kv.Store, joinKey string) error {
	key, err := jointoken.ParseKey(joinKey)
	if err != nil {
		return err
	}
	var stored storedJoinKey
	if err := readFile(id.dir, joinKeyFile, &stored); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if stored.Key.Equal(key.ServerKey()) {
		return nil
	}
	stored.Key = key.ServerKey()
	cert := &x509.Certificate{DNSNames: []string{joinKeyName}, NotBefore: time.Unix(0, 0), NotAfter: key.Expires()}
	if stored.Certificate, err = x509.CreateCertificate(rand.Reader, cert, cert, stored.Key.Public(), stored.Key); err != nil {
		return err
	}
	// The tokens come first: Join sends none of them until the file exists.
	err = id.update(ctx, store, func(l *list) error {
		for _, t := range key.Tokens() {
			added := unusedToken{jointoken.Hash([]byte(t.Secret)), key.Expires(), id.Self().KeyHash}
			if !slices.ContainsFunc(l.Tokens, func(u unusedToken) bool { return u.SecretHash == added.SecretHash }) {
				l.Tokens = append(l.Tokens, added)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return writeFile(id.dir, joinKeyFile, stored)
}

// joinKey reads the file each time, because another process may have called AcceptJoinKey.
func (id *Identity) joinKey() (key storedJoinKey, ok bool) {
	err := readFile(id.dir, joinKeyFile, &key)
	return key, err == nil && len(key.Key) == ed25519.PrivateKeySize
}

func (id *Identity) serverCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if hello.ServerName == joinKeyName {
		if key, ok := id.joinKey(); ok {
			return &tls.Certificate{Certificate: [][]byte{key.Certificate}, PrivateKey: key.Key}, nil
		}
	}
	return id.Certificate()
}
