package rpc

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/internal/rbac"
	"github.com/strakeproject/strake/kv/mvcc"
)

// A token is
//
//	user (base64) . time of the login (seconds since 1970) . signature (base64)
//
// The signature covers the hash of the user's password, and its key is the secret of the cluster. So a login
// writes nothing, each member accepts the token, and a new password or the deletion of the user ends it.
// Each member notes the last use on its own.
type tokens struct {
	mu       sync.Mutex
	lastUse  map[string]time.Time // of valid tokens; guarded by mu
	pruneDue time.Time
}

// use reports whether a token is still fresh, and then keeps it so.
func (t *tokens) use(token string, issued time.Time, ttl time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if now.After(t.pruneDue) {
		maps.DeleteFunc(t.lastUse, func(_ string, last time.Time) bool { return now.Sub(last) > ttl })
		t.pruneDue = now.Add(ttl)
	}
	if now.Sub(issued) > ttl && now.Sub(t.lastUse[token]) > ttl {
		return false
	}
	if t.lastUse == nil {
		t.lastUse = map[string]time.Time{}
	}
	t.lastUse[token] = now
	return true
}

// access returns the users and roles that this member has applied.
func (s *Server) access() *rbac.Access { return friend.Of(s.store).Access() }

// guarded reports whether the users of the v2 API protect the v3 API.
func (s *Server) guarded(access *rbac.Access) bool {
	return !access.Enabled && s.cfg.V2Auth != nil && s.cfg.V2Auth.Enabled()
}

// identify returns the store with the permissions of the sender of a call. While access control is enabled,
// it fails for a stranger. With anyAge it also accepts a token that has not been used for long.
func (s *Server) identify(ctx context.Context, anyAge bool) (*mvcc.Store, error) {
	access := s.access()
	if !access.Enabled && !s.guarded(access) {
		return s.stranger, nil
	}
	name, err := s.userOf(ctx, access, anyAge)
	if err != nil && !errors.Is(err, mvcc.ErrUserEmpty) && s.cfg.Member.Status().Leader != 0 && s.store.Sync(ctx) == nil {
		name, err = s.userOf(ctx, s.access(), anyAge) // the user may be new to this member
	}
	return friend.Of(s.store).As(name), err
}

func (s *Server) userOf(ctx context.Context, access *rbac.Access, anyAge bool) (string, error) {
	for _, key := range []string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 && values[0] != "" {
			return s.verify(ctx, access, strings.TrimPrefix(values[0], "Bearer "), anyAge)
		}
	}
	name := commonNameOf(ctx)
	if !s.cfg.ClientCertAuth || name == "" {
		return "", mvcc.ErrUserEmpty
	}
	if _, ok := s.credential(access, name); !ok {
		return "", mvcc.ErrPermissionDenied
	}
	return name, nil
}

// credential returns what the tokens of a user depend on.
func (s *Server) credential(access *rbac.Access, name string) (text string, exists bool) {
	if s.guarded(access) {
		text, exists = friend.Of(s.cfg.V2Auth).AdminStamp(name)
		return "v2 " + text, exists
	}
	user, exists := access.Users[name]
	return "v3 " + string(user.Hash), exists
}

func (s *Server) sign(ctx context.Context, access *rbac.Access, name string, issued int64) (string, error) {
	credential, exists := s.credential(access, name)
	if !exists {
		return "", rpctypes.ErrGRPCInvalidAuthToken
	}
	secret, err := friend.Of(s.store).Secret(ctx)
	claims := base64.RawURLEncoding.EncodeToString([]byte(name)) + "." + strconv.FormatInt(issued, 10)
	mac := hmac.New(sha256.New, secret)
	fmt.Fprint(mac, claims, " ", credential)
	return claims + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil)), err
}

func (s *Server) verify(ctx context.Context, access *rbac.Access, token string, anyAge bool) (string, error) {
	user, rest, _ := strings.Cut(token, ".")
	number, _, _ := strings.Cut(rest, ".")
	name, _ := base64.RawURLEncoding.DecodeString(user) // a malformed token differs from the signed one
	issued, _ := strconv.ParseInt(number, 10, 64)
	want, err := s.sign(ctx, access, string(name), issued)
	if err == nil && (!hmac.Equal([]byte(token), []byte(want)) || !anyAge && !s.tokens.use(token, time.Unix(issued, 0), s.cfg.TokenTTL)) {
		err = rpctypes.ErrGRPCInvalidAuthToken
	}
	return string(name), err
}

func (s authService) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if err := s.store.Sync(ctx); err != nil {
		return nil, err
	}
	// The token is signed first. So it is invalid if the password changes during the check.
	access := s.access()
	guarded := s.guarded(access)
	if !access.Enabled && !guarded {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	token, signErr := s.sign(ctx, access, r.Name, time.Now().Unix())
	var err error
	if guarded {
		err = s.cfg.V2Auth.CheckAdmin(ctx, auth.Credentials{Given: true, Name: r.Name, Password: r.Password})
	} else {
		err = s.checkPassword(ctx, access.Users[r.Name].Hash, r.Password)
	}
	if errors.Is(err, auth.ErrDenied) {
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	return &pb.AuthenticateResponse{Header: s.now(), Token: token}, cmp.Or(err, signErr)
}

// checkPassword takes the same time for a user without a hash, so that it does not reveal who exists.
func (s *Server) checkPassword(ctx context.Context, hash []byte, password string) error {
	if len(hash) == 0 {
		_, err := s.hashPassword(ctx, password)
		return cmp.Or(err, auth.ErrDenied)
	}
	return s.withBcrypt(ctx, password, func(password []byte) error {
		if bcrypt.CompareHashAndPassword(hash, password) != nil {
			return auth.ErrDenied
		}
		return nil
	})
}

func (s *Server) hashPassword(ctx context.Context, password string) (hash []byte, err error) {
	err = s.withBcrypt(ctx, password, func(password []byte) (err error) {
		hash, err = bcrypt.GenerateFromPassword(password, s.cfg.BcryptCost)
		return err
	})
	return hash, err
}

// withBcrypt leaves half of the processors to other work. bcrypt uses only 72 bytes of a password.
func (s *Server) withBcrypt(ctx context.Context, password string, run func(password []byte) error) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case s.bcrypts <- struct{}{}:
		defer func() { <-s.bcrypts }()
		return run([]byte(password[:min(len(password), 72)]))
	}
}

// requireRoot checks the sender against the latest users. It needs a quorum.
func (s *Server) requireRoot(ctx context.Context) error {
	if err := s.store.Sync(ctx); err != nil {
		return err
	}
	return friend.Of(storeOf(ctx)).CheckRoot()
}

// CheckAdmin keeps the v2 API from being a way around the users of v3: a stranger could add a member, and so
// get all keys. While access control is enabled, it returns auth.ErrDenied for all but the role root.
func (s *Server) CheckAdmin(ctx context.Context, cred auth.Credentials) error {
	access, name := s.access(), cred.CommonName
	if !access.Enabled {
		return nil
	}
	if cred.Given {
		name = cred.Name
		if err := s.checkPassword(ctx, access.Users[name].Hash, cred.Password); err != nil {
			return err
		}
	}
	store := friend.Of(s.store).As(name)
	if friend.Of(store).CheckRoot() != nil {
		return auth.ErrDenied
	}
	return nil
}
