//go:build unix

package trust_test

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/kv/trust"
)

func newJoinKey(ttl time.Duration) (key string, tokens []trust.Token) {
	k := must(jointoken.NewKey(2, time.Now().Add(ttl)))
	for _, t := range k.Tokens() {
		tokens = append(tokens, must(trust.ParseToken(t.String())))
	}
	return k.String(), tokens
}

func (s server) accept(joinKey string) {
	s.Helper()
	if err := s.AcceptJoinKey(s.Context(), s.store, joinKey); err != nil {
		s.Fatal(err)
	}
}

func TestEachTokenOfAJoinKeyWorksOnceAtItsMachine(t *testing.T) {
	s, other := first(t), first(t)
	key, tokens := newJoinKey(time.Hour)
	otherKey, expired := newJoinKey(-time.Hour)
	other.accept(otherKey)
	for name, at := range map[string]server{"without a key": s, "with another key": other} {
		if _, err := at.join(tokens[0], machine(2)); err == nil || errors.Is(err, trust.ErrRefused) {
			t.Errorf("at a machine %s: got %v, want an error that allows a retry", name, err)
		}
	}
	if _, err := other.join(expired[0], machine(2)); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("an expired token: got %v, want ErrRefused", err)
	}

	s.accept(key)
	second := must(s.join(tokens[0], machine(2)))
	s.wantStatus("the new machine", client(second.Client()), http.StatusOK)
	s.accept(key)
	if _, err := s.join(tokens[0], machine(3)); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("a used token: got %v, want ErrRefused", err)
	}
	if err := s.Revoke(t.Context(), s.store, second.Self()); err != nil {
		t.Fatal(err)
	}
	s.accept(key)
	if _, err := s.join(tokens[1], machine(3)); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("a token from before a revocation: got %v, want ErrRefused", err)
	}
}

func TestOnlyTheSameKeyRepeatsAJoin(t *testing.T) {
	s := first(t)
	key, tokens := newJoinKey(time.Hour)
	s.accept(key)
	var last *trust.Identity
	var repeat func() (*trust.Identity, error)
	for i, token := range []trust.Token{tokens[0], s.token(time.Hour)} {
		keyFile := filepath.Join(t.TempDir(), "key")
		repeat = func() (*trust.Identity, error) {
			return trust.JoinResumable(t.Context(), t.TempDir(), s.address, token, machine(i+2), keyFile)
		}
		lost := must(repeat())
		if last = must(repeat()); last.Self() != lost.Self() || len(s.Machines()) != i+2 {
			t.Errorf("got %v in %v, want %v once", last.Self(), s.Machines(), lost.Self())
		}
		s.wantStatus("the machine", client(last.Client()), http.StatusOK)
		if _, err := s.join(token, machine(i+2)); !errors.Is(err, trust.ErrRefused) {
			t.Errorf("with another key: got %v, want ErrRefused", err)
		}
	}
	if err := s.Revoke(t.Context(), s.store, last.Self()); err != nil {
		t.Fatal(err)
	}
	if _, err := repeat(); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("after a revocation: got %v, want ErrRefused", err)
	}
}

func TestARepeatedJoinNeedsASignatureForThisServer(t *testing.T) {
	s := first(t)
	second := must(s.join(s.token(time.Hour), machine(2)))
	var sent []byte
	recorder := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sent = must(io.ReadAll(r.Body))
		r.Body = io.NopCloser(bytes.NewReader(sent))
		s.JoinHandler(s.store).ServeHTTP(w, r)
	})}
	l := must(tls.Listen("tcp", "127.0.0.1:0", s.Server(tls.VerifyClientCertIfGiven)))
	go recorder.Serve(l)
	defer recorder.Close()
	must(trust.Join(t.Context(), t.TempDir(), l.Addr().String(), s.token(time.Hour), machine(3)))
	for _, c := range []struct {
		name string
		at   *trust.Identity
		body string
		want int
	}{
		{"unchanged", s.Identity, string(sent), http.StatusOK},
		{"at another machine", second, string(sent), http.StatusForbidden},
		{"without a signature", s.Identity, strings.Replace(string(sent), "Signature", "Other", 1), http.StatusForbidden},
		{"for another machine", s.Identity, strings.TrimSuffix(string(sent), "}") + `,"Machine":` + string(must(json.Marshal(second.Self()))) + "}", http.StatusForbidden},
	} {
		w := httptest.NewRecorder()
		if c.at.JoinHandler(s.store).ServeHTTP(w, httptest.NewRequest("POST", trust.JoinPath, strings.NewReader(c.body))); w.Code != c.want {
			t.Errorf("%s: got status %d, want %d", c.name, w.Code, c.want)
		}
	}
}

func TestIsServerTellsAMachineFromOtherServers(t *testing.T) {
	web := httptest.NewTLSServer(http.NotFoundHandler())
	defer web.Close()
	for address, want := range map[string]bool{first(t).address: true, web.Listener.Addr().String(): false} {
		if got := trust.IsServer(t.Context(), address); got != want {
			t.Errorf("%s: got %v, want %v", address, got, want)
		}
	}
}
