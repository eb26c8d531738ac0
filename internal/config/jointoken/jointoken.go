// Package jointoken has the text formats of join tokens and join keys. Package kv/trust uses them, and
// package cloudconfig checks and makes them.
//
//	S1.CA.SERVER.SECRET      a token from a running machine
//	S2.SERVER.SECRET         a token from a join key
//	K1.SEED.COUNT.EXPIRES    a join key
//
// No error of this package quotes its input, because the input is secret.
package jointoken

import (
	"crypto"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Token lets one machine join.
type Token struct {
	// CA is the Hash of the cluster's CA. It is empty in a token from a Key.
	CA string
	// Server is the KeyHash of the public key that the server must prove.
	Server string
	Secret string
}

var (
	tokenFormat = lazy.Regexp(`^(?:S1\.([A-Z2-7]{26})|S2)\.([A-Z2-7]{26})\.([A-Z2-7]{26})$`)
	keyFormat   = lazy.Regexp(`^K1\.([A-Z2-7]{26})\.([1-9][0-9]{0,3})\.([0-9]{1,11})$`)
	anyFormat   = lazy.Regexp(`\b(S1|S2|K1)\.[A-Z2-7]{26}\.`)
)

// IsIn reports whether a text contains a token or a key.
func IsIn(text string) bool { return anyFormat().MatchString(text) }

// Parse parses the result of [Token.String].
func Parse(text string) (Token, error) {
	parts := tokenFormat().FindStringSubmatch(text)
	if parts == nil {
		return Token{}, fmt.Errorf("malformed token: want S1 and three groups of %d characters, or S2 and two, separated by dots", hashLen)
	}
	return Token{parts[1], parts[2], parts[3]}, nil
}

// String returns the token with its secret.
func (t Token) String() string {
	if t.CA == "" {
		return "S2." + t.Server + "." + t.Secret
	}
	return "S1." + t.CA + "." + t.Server + "." + t.Secret
}

// MaxCount is the largest number of tokens of a Key.
const MaxCount = 9999

// Key makes tokens for a cluster that does not exist yet. The seed yields their secrets, and a key pair
// with which the first machine proves itself to their holders. It yields no key of the cluster, so a Key
// gives no access once its tokens are used.
type Key struct {
	seed    string
	count   int
	expires int64
}

// NewKey returns a random key with count tokens.
func NewKey(count int, expires time.Time) (Key, error) {
	if count < 1 || count > MaxCount {
		return Key{}, fmt.Errorf("a join key has 1 to %d tokens, not %d", MaxCount, count)
	}
	return Key{NewSecret(), count, expires.Unix()}, nil
}

// ParseKey parses the result of [Key.String].
func ParseKey(text string) (Key, error) {
	parts := keyFormat().FindStringSubmatch(text)
	if parts == nil {
		return Key{}, errors.New("malformed join key: want K1 and three groups, as coreos-cloudinit -render-cluster writes it")
	}
	count, _ := strconv.Atoi(parts[2]) // keyFormat limits both numbers
	expires, _ := strconv.ParseInt(parts[3], 10, 64)
	return Key{parts[1], count, expires}, nil
}

// String returns the key with its seed.
func (k Key) String() string { return fmt.Sprintf("K1.%s.%d.%d", k.seed, k.count, k.expires) }

// Expires returns the end of the validity of the tokens.
func (k Key) Expires() time.Time { return time.Unix(k.expires, 0).UTC() }

// ServerKey returns the key that the tokens pin.
func (k Key) ServerKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(k.derive("server")) }

// Tokens returns all tokens. A token tells nothing about the others.
func (k Key) Tokens() []Token {
	tokens, server := make([]Token, k.count), KeyHash(k.ServerKey().Public())
	for i := range tokens {
		tokens[i] = Token{Server: server, Secret: Hash(k.derive(fmt.Sprint("token ", i)))}
	}
	return tokens
}

func (k Key) derive(purpose string) []byte {
	mac := hmac.New(sha256.New, []byte(k.seed))
	mac.Write([]byte(purpose))
	return mac.Sum(nil)
}

// hashLen is the length of a hash in base32. Its 130 bits resist the search for a preimage.
const hashLen = 26

// NewSecret returns a random Token.Secret.
func NewSecret() string { return rand.Text()[:hashLen] }

// Hash returns a shortened SHA-256 hash.
func Hash(data []byte) string {
	sum := sha256.Sum256(data)
	return base32.StdEncoding.EncodeToString(sum[:])[:hashLen]
}

// KeyHash returns the Hash of a public key.
func KeyHash(key crypto.PublicKey) string {
	der, _ := x509.MarshalPKIXPublicKey(key) // a key of an unknown type matches no machine
	return Hash(der)
}
