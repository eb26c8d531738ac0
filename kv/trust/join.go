//go:build unix

package trust

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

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
type Token struct{ caHash, serverHash, secret string }

const tokenVersion = "S1"

// ParseToken parses the result of [Token.String].
func ParseToken(text string) (Token, error) {
	parts := strings.Split(text, ".")
	if len(parts) != 4 || parts[0] != tokenVersion || slices.ContainsFunc(parts[1:], func(p string) bool { return len(p) != hashLen }) {
		return Token{}, fmt.Errorf("malformed token: want %s and three groups of %d characters, separated by dots", tokenVersion, hashLen)
	}
	return Token{parts[1], parts[2], parts[3]}, nil
}

// String returns the token with its secret.
func (t Token) String() string {
	return strings.Join([]string{tokenVersion, t.caHash, t.serverHash, t.secret}, ".")
}

// NewToken returns a token for the JoinHandler of this machine. It expires after ttl.
func (id *Identity) NewToken(ctx context.Context, store kv.Store, ttl time.Duration) (Token, error) {
	t := Token{hash(id.ca.Raw), id.Self().KeyHash, rand.Text()[:hashLen]}
	added := unusedToken{hash([]byte(t.secret)), time.Now().Add(ttl), t.serverHash}
	return t, id.update(ctx, store, func(l *list) error {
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
	if self.Witness {
		token.secret = witnessPrefix + token.secret
	}
	body, err := json.Marshal(joinRequest{token.secret, stored.Self, kv.MaxLevel})
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+JoinPath, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, VerifyConnection: token.verifyServer,
	}}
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
		if self.Witness {
			reason += " (a witness also needs a version after 0.1.0 on all machines)"
		}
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

func (t Token) verifyServer(c tls.ConnectionState) error {
	switch chain := c.PeerCertificates; {
	case len(chain) != 2 || hash(chain[1].Raw) != t.caHash || chain[0].CheckSignatureFrom(chain[1]) != nil:
		return errors.New("the token is for another cluster")
	case keyHash(chain[0].PublicKey) != t.serverHash:
		return errors.New("the token is from another machine: use the address of that machine")
	}
	return nil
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
		admitted := false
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

// admit replaces a token with a machine.
func (l *list) admit(r joinRequest) error {
	r.Secret = strings.TrimPrefix(r.Secret, witnessPrefix)
	i := slices.IndexFunc(l.Tokens, func(t unusedToken) bool { return t.SecretHash == hash([]byte(r.Secret)) })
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
