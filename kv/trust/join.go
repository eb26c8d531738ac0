//go:build unix

package trust

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv"
)

// JoinPath is the path to which Join sends its request.
const JoinPath = "/trust/v1/join"

// ErrRefused means that the cluster does not admit a machine. A retry fails again.
var ErrRefused = errors.New("join refused")

// Token lets one machine join. A join has these steps:
//
//  1. The new machine connects to the machine that has made the token. It compares the CA and the key
//     of the server with the hashes in the token. The CA alone would not do: a revoked machine has its
//     key.
//  2. It sends the secret of the token and the hash of its own new key.
//  3. The server removes the token from the store and adds the machine, in one write.
//  4. The server responds with the CA, the cluster's secret and the list of machines.
//
// A token from a join key pins that key in step 1: see [Identity.AcceptJoinKey].
type Token struct{ parts jointoken.Token }

// ParseToken parses the result of [Token.String].
func ParseToken(text string) (Token, error) {
	parts, err := jointoken.Parse(text)
	return Token{parts}, err
}

// String returns the token with its secret.
func (t Token) String() string { return t.parts.String() }

// NewToken returns a token for the JoinHandler of this machine. It expires after ttl.
func (id *Identity) NewToken(ctx context.Context, store kv.Store, ttl time.Duration) (Token, error) {
	t := jointoken.Token{CA: jointoken.Hash(id.ca.Raw), Server: id.Self().KeyHash, Secret: jointoken.NewSecret()}
	added := unusedToken{jointoken.Hash([]byte(t.Secret)), time.Now().Add(ttl), t.Server}
	return Token{t}, id.update(ctx, store, func(l *list) error {
		l.Tokens = slices.DeleteFunc(l.Tokens, func(u unusedToken) bool {
			return u.SecretHash == added.SecretHash || (u.Issuer == added.Issuer || u.Issuer == "") && time.Now().After(u.Expires)
		})
		l.Tokens = append(l.Tokens, added)
		return nil
	})
}

// witnessPrefix comes before the secret of a witness. So version 0.1.0 refuses the request, instead of
// admitting an ordinary machine.
const witnessPrefix = "witness:"

type joinRequest struct {
	Secret   string
	Machine  Machine
	MaxLevel int
	// Signature proves that the sender has the key of Machine. It lets a listed machine repeat its join.
	PublicKey, Signature []byte `json:",omitempty"`
}

// signedText names the server, so that a server cannot pass a request on to another one.
func signedText(server string) []byte {
	sum := sha256.Sum256([]byte("strake join at " + server))
	return sum[:]
}

func (r *joinRequest) sign(keyDER []byte, server string) error {
	key, err := x509.ParseECPrivateKey(keyDER)
	if err != nil {
		return err
	}
	r.Machine.KeyHash = jointoken.KeyHash(key.Public())
	if r.PublicKey, err = x509.MarshalPKIXPublicKey(key.Public()); err == nil {
		r.Signature, err = ecdsa.SignASN1(rand.Reader, key, signedText(server))
	}
	return err
}

// isSigned reports whether the machine in a request has signed it for this server.
func (id *Identity) isSigned(r joinRequest) bool {
	parsed, _ := x509.ParsePKIXPublicKey(r.PublicKey)
	key, ok := parsed.(*ecdsa.PublicKey)
	if !ok || jointoken.KeyHash(key) != r.Machine.KeyHash {
		return false
	}
	if joinKey, ok := id.joinKey(); ok && ecdsa.VerifyASN1(key, signedText(jointoken.KeyHash(joinKey.Key.Public())), r.Signature) {
		return true
	}
	return ecdsa.VerifyASN1(key, signedText(id.Self().KeyHash), r.Signature)
}

type joinResponse struct {
	Shared shared
	List   list
}

// Join adds this machine to a cluster, and writes its identity to dir. The address is the host and
// port of the machine that has made the token.
func Join(ctx context.Context, dir, address string, token Token, self Machine) (*Identity, error) {
	stored, err := newIdentity(self)
	if err != nil {
		return nil, err
	}
	return join(ctx, dir, address, token, stored)
}

// JoinResumable is like Join, but is safe to retry after a lost response or a power cut. It saves the
// machine's new key in keyFile before it sends the token, or takes the key from there. The cluster answers
// a machine that it has admitted again, although the token is used. Delete keyFile after a success.
func JoinResumable(ctx context.Context, dir, address string, token Token, self Machine, keyFile string) (*Identity, error) {
	stored, err := newIdentity(self)
	if err != nil {
		return nil, err
	}
	keyDir, name := filepath.Split(keyFile)
	if err = readFile(keyDir, name, &stored.Key); errors.Is(err, fs.ErrNotExist) {
		err = writeFile(keyDir, name, stored.Key)
	}
	if err != nil {
		return nil, err
	}
	return join(ctx, dir, address, token, stored)
}

func join(ctx context.Context, dir, address string, token Token, stored identity) (*Identity, error) {
	signed := joinRequest{Secret: token.parts.Secret, Machine: stored.Self, MaxLevel: kv.MaxLevel}
	if stored.Self.Witness {
		signed.Secret = witnessPrefix + signed.Secret
	}
	if err := signed.sign(stored.Key, token.parts.Server); err != nil {
		return nil, fmt.Errorf("key of this machine: %w", err)
	}
	stored.Self = signed.Machine
	body, err := json.Marshal(signed)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+JoinPath, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: token.TLS(), DialContext: new(sockets.Dialer).DialContext}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(response.Body); err != nil {
		return nil, fmt.Errorf("read the response of %s: %w", address, err)
	}
	switch reason := strings.TrimSpace(string(body)); response.StatusCode {
	case http.StatusOK:
	case http.StatusForbidden:
		return nil, fmt.Errorf("%w: %s", ErrRefused, reason)
	default:
		return nil, fmt.Errorf("%s responds with %s: %s", address, response.Status, reason)
	}
	var joined joinResponse
	if err := json.Unmarshal(body, &joined); err != nil {
		return nil, fmt.Errorf("response of %s: %w", address, err)
	}
	stored.Shared = joined.Shared
	return save(dir, stored, joined.List)
}

// TLS returns the configuration for a connection to the machine that has made the token. It accepts no other server.
func (t Token) TLS() *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, VerifyConnection: t.verifyServer}
	if t.parts.CA == "" {
		c.ServerName = joinKeyName
	}
	return c
}

func (t Token) verifyServer(c tls.ConnectionState) error {
	switch chain := c.PeerCertificates; {
	case t.parts.CA == "":
		if jointoken.KeyHash(chain[0].PublicKey) != t.parts.Server {
			return errors.New("that machine does not have the join key of the token")
		}
	case len(chain) != 2 || jointoken.Hash(chain[1].Raw) != t.parts.CA || chain[0].CheckSignatureFrom(chain[1]) != nil:
		return errors.New("the token is for another cluster")
	case jointoken.KeyHash(chain[0].PublicKey) != t.parts.Server:
		return errors.New("the token is from another machine: use the address of that machine")
	}
	return nil
}

// IsServer reports whether a machine of any cluster listens at a host and port. It sends no request, and
// does not authenticate the answer.
func IsServer(ctx context.Context, address string) bool {
	settings := &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}
	conn, err := new(sockets.Dialer).DialTLS(ctx, address, settings)
	if err != nil {
		return false
	}
	defer conn.Close()
	return strings.HasPrefix(conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Issuer.CommonName, caName)
}

// JoinHandler serves the requests of Join. A client without a valid token learns nothing about the
// cluster.
func (id *Identity) JoinHandler(store kv.Store) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request joinRequest
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&request); err != nil {
			http.Error(w, "malformed request", http.StatusBadRequest)
			return
		}
		var refusal error
		admitted := id.isSigned(request) // if it is also in the list, an earlier request has admitted it
		err := id.update(r.Context(), store, func(l *list) error {
			if !admitted || !slices.Contains(l.Machines, request.Machine) {
				refusal = l.admit(request)
				admitted = refusal == nil
			}
			return refusal
		})
		switch {
		case refusal != nil:
			http.Error(w, refusal.Error(), http.StatusForbidden)
		case err != nil:
			http.Error(w, "the store is unavailable: no quorum, see the status on that machine", http.StatusServiceUnavailable)
		default:
			id.mu.Lock()
			response := joinResponse{id.stored.Shared, id.list}
			id.mu.Unlock()
			_ = json.NewEncoder(w).Encode(response) // the client reports a lost connection
		}
	})
}

// CheckJoin returns [ErrRefused] if the cluster would not admit a machine with a token. The token stays valid.
func (id plumbing) CheckJoin(ctx context.Context, store kv.Store, token Token, m Machine) error {
	return id.update(ctx, store, func(l *list) error {
		trial := list{Machines: slices.Clone(l.Machines), Tokens: slices.Clone(l.Tokens), Level: l.Level}
		if err := trial.admit(joinRequest{Secret: token.parts.Secret, Machine: m, MaxLevel: l.Level}); err != nil {
			return fmt.Errorf("%w: %w", ErrRefused, err)
		}
		return nil
	})
}

// admit replaces a token with a machine.
func (l *list) admit(r joinRequest) error {
	r.Secret = strings.TrimPrefix(r.Secret, witnessPrefix)
	i := slices.IndexFunc(l.Tokens, func(t unusedToken) bool { return t.SecretHash == jointoken.Hash([]byte(r.Secret)) })
	if i < 0 || time.Now().After(l.Tokens[i].Expires) {
		return errors.New("the token is wrong, used or expired")
	}
	if r.Machine.Witness && l.Level < 1 {
		return errors.New("the cluster has level 0")
	}
	if r.MaxLevel < l.Level {
		return fmt.Errorf("the cluster has level %d, this version supports %d: join with the version that the cluster runs", l.Level, r.MaxLevel)
	}
	for _, m := range l.Machines {
		switch {
		case m.Addr == r.Machine.Addr || m.KeyHash == r.Machine.KeyHash:
			return fmt.Errorf("machine %s has the address %s: remove it from the cluster first", m.Name, m.Addr)
		case m.Name == r.Machine.Name:
			return fmt.Errorf("the machine at %s has the name %s: choose another name", m.Addr, m.Name)
		case m.ID == r.Machine.ID:
			return fmt.Errorf("machine %s has the same ID: a cloned disk needs a new /etc/machine-id", m.Name)
		}
	}
	l.Tokens, l.Machines = slices.Delete(l.Tokens, i, i+1), append(l.Machines, r.Machine)
	return r.Machine.check()
}
