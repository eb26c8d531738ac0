//go:build unix

package trust_test

import (
	"bufio"
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/trust"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func machine(n int) trust.Machine {
	return trust.Machine{Name: fmt.Sprint("m", n), ID: fmt.Sprint(n), Addr: netip.AddrFrom4([4]byte{127, 0, 0, byte(n)})}
}

// server is a machine that serves joins, and /watch to the other machines.
type server struct {
	*testing.T
	*trust.Identity
	store   kv.Store
	address string
}

func first(t *testing.T) server {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	return serve(t, must(trust.Create(t.Context(), t.TempDir(), store, machine(1), "hunter2")), store)
}

func serve(t *testing.T, id *trust.Identity, store kv.Store) server {
	mux := http.NewServeMux()
	mux.Handle(trust.JoinPath, id.JoinHandler(store))
	mux.Handle("/", id.Require(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err != nil {
			w.WriteHeader(http.StatusForbidden)
		}
		if w.(http.Flusher).Flush(); r.URL.Path == "/watch" {
			<-r.Context().Done()
		}
	})))
	l := must(tls.Listen("tcp", "127.0.0.1:0", id.Server(tls.VerifyClientCertIfGiven)))
	s := &http.Server{Handler: mux, ErrorLog: log.New(io.Discard, "", 0)}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return server{t, id, store, l.Addr().String()}
}

func (s server) token(ttl time.Duration) trust.Token {
	return must(s.NewToken(s.Context(), s.store, ttl))
}

func (s server) join(token trust.Token, m trust.Machine) (*trust.Identity, error) {
	return trust.Join(s.Context(), s.TempDir(), s.address, token, m)
}

func client(c *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: c}, Timeout: time.Minute}
}

func (s server) wantStatus(who string, c *http.Client, want int) {
	s.Helper()
	response := must(c.Get("https://" + s.address))
	defer response.Body.Close()
	if must(io.ReadAll(response.Body)); response.StatusCode != want {
		s.Errorf("%s gets status %d, want %d", who, response.StatusCode, want)
	}
}

func TestOnlyAFreshTokenAdmitsAMachine(t *testing.T) {
	s := first(t)
	used, fresh := s.token(time.Hour), s.token(time.Hour)
	second := must(s.join(used, machine(2)))
	if second.Secret() != "hunter2" || len(second.Machines()) != 2 {
		t.Errorf("the new machine has the secret %q and the machines %v", second.Secret(), second.Machines())
	}
	text := fresh.String()
	secret := text[strings.LastIndex(text, ".")+1:]
	sameName, sameID := machine(3), machine(3)
	sameName.Name, sameID.ID = "m2", "2"
	for _, c := range []struct {
		at    server
		token trust.Token
		self  trust.Machine
		want  string
	}{
		{s, used, machine(3), "wrong, used or expired"},
		{s, used, machine(2), "wrong, used or expired"},
		{s, s.token(-time.Second), machine(3), "wrong, used or expired"},
		{s, must(trust.ParseToken(strings.Replace(text, secret, rand.Text(), 1))), machine(3), "wrong, used or expired"},
		{first(t), fresh, machine(3), "for another cluster"},
		{serve(t, second, s.store), fresh, machine(3), "from another machine"},
		{s, fresh, machine(2), "has the address 127.0.0.2"},
		{s, fresh, sameName, "has the name m2"},
		{s, fresh, sameID, "has the same ID"},
	} {
		if _, err := c.at.join(c.token, c.self); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("join of %v: got %v, want %q", c.self, err, c.want)
		}
	}
	if stored := fmt.Sprint(must(s.store.Get(t.Context(), "/_cluster", kv.GetOptions{}))); strings.Contains(stored, secret) || strings.Contains(stored, "hunter2") {
		t.Errorf("the store contains a secret: %s", stored)
	}

	// The refusals have not used up the token, and it admits only one of many machines.
	var joining sync.WaitGroup
	for n := range 20 {
		joining.Go(func() { _, _ = s.join(fresh, machine(3+n)) })
	}
	if joining.Wait(); len(s.Machines()) != 3 {
		t.Errorf("got the machines %v, want three", s.Machines())
	}
}

func TestAStolenMachineIsUselessAfterItsRevocation(t *testing.T) {
	s, dir := first(t), t.TempDir()
	stolen := must(trust.Join(t.Context(), dir, s.address, s.token(time.Hour), machine(2)))
	token, thief := s.token(time.Hour), client(stolen.Client())
	watch := must(thief.Get("https://" + s.address + "/watch"))
	defer watch.Body.Close()
	s.wantStatus("a machine", thief, http.StatusOK)
	s.wantStatus("a stranger", client(&tls.Config{InsecureSkipVerify: true}), http.StatusForbidden)
	slow := must(tls.Dial("tcp", s.address, stolen.Client()))
	defer slow.Close()
	fmt.Fprint(slow, "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n")
	must(http.ReadResponse(bufio.NewReader(slow), nil))
	s.wantStatus("a machine with the address of another", client(forge(t, dir, "Self", trust.Machine{Name: "m2", Addr: s.Self().Addr}).Client()), http.StatusForbidden)

	if err := s.Revoke(t.Context(), s.store, stolen.Self()); err != nil {
		t.Fatal(err)
	}
	must(io.ReadAll(watch.Body))
	if fmt.Fprint(slow, "x"); must(http.ReadResponse(bufio.NewReader(slow), nil)).StatusCode != http.StatusForbidden {
		t.Error("a request was completed after the revocation")
	}
	s.wantStatus("an open connection", thief, http.StatusForbidden)
	if _, err := s.join(token, machine(3)); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("join with an older token: got %v, want ErrRefused", err)
	}

	// The thief uses the key of the CA to pose as the first machine.
	forge(t, dir, "Self", s.Self())
	forged := serve(t, forge(t, dir, "Key", must(x509.MarshalECPrivateKey(must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))))), s.store)
	s.wantStatus("a forged certificate", client(forged.Client()), http.StatusForbidden)
	if _, err := client(s.Client()).Get("https://" + forged.address); !errors.Is(err, trust.ErrUntrusted) {
		t.Errorf("request to a forged server: got %v, want ErrUntrusted", err)
	}
	if _, err := forged.join(s.token(time.Hour), machine(3)); err == nil {
		t.Error("a new machine has sent its token to a forged server")
	}
}

// forge changes a field of an identity on disk.
func forge(t *testing.T, dir, field string, value any) *trust.Identity {
	var file map[string]any
	path := filepath.Join(dir, "identity.json")
	must(0, json.Unmarshal(must(os.ReadFile(path)), &file))
	file[field] = value
	if err := errors.Join(os.WriteFile(path, must(json.Marshal(file)), 0o600), os.RemoveAll(filepath.Join(dir, "certificate.json"))); err != nil {
		t.Fatal(err)
	}
	return must(trust.Load(dir))
}

func TestCertificatesRenewThemselvesWithoutTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, dir := memory.New(), t.TempDir()
		id := must(trust.Create(t.Context(), dir, store, machine(1), ""))
		store.Close()
		last := must(id.Certificate()).Leaf
		for _, step := range []struct {
			days    time.Duration
			renewed bool
		}{{59, false}, {2, true}, {1, false}, {3650, true}} {
			time.Sleep(step.days * 24 * time.Hour)
			leaf := must(id.Certificate()).Leaf
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: id.Roots(), DNSName: "127.0.0.1"}); err != nil || leaf.Equal(last) == step.renewed {
				t.Errorf("after %d more days: error %v, renewed %v, want %v", step.days, err, !leaf.Equal(last), step.renewed)
			}
			last = must(must(trust.Load(dir)).Certificate()).Leaf
		}
	})
}

func FuzzParseToken(f *testing.F) {
	f.Add("S1" + strings.Repeat(".ABCDEFGHIJKLMNOPQRSTUVWXYZ", 3))
	f.Add("S1...")
	f.Fuzz(func(t *testing.T, text string) {
		if token, err := trust.ParseToken(text); err == nil && token.String() != text {
			t.Errorf("%q is printed as %q", text, token)
		}
	})
}

func FuzzJoinWithoutAToken(f *testing.F) {
	store := memory.New()
	defer store.Close()
	id := must(trust.Create(f.Context(), f.TempDir(), store, machine(1), "hunter2"))
	must(id.NewToken(f.Context(), store, time.Hour))
	f.Add(`{}`)
	f.Add(`{"Machine": ` + string(must(json.Marshal(id.Self()))) + `}`)
	f.Fuzz(func(t *testing.T, body string) {
		w := httptest.NewRecorder()
		id.JoinHandler(store).ServeHTTP(w, httptest.NewRequest(http.MethodPost, trust.JoinPath, strings.NewReader(body)))
		if got := w.Body.String(); got != "malformed request\n" && got != "the token is wrong, used or expired\n" {
			t.Errorf("%s: got %s", body, got)
		}
	})
}

func TestTheLevelReturnsAfterAnOldVersionHasDroppedIt(t *testing.T) {
	ctx, dir, store := t.Context(), t.TempDir(), memory.New()
	defer store.Close()
	id := must(trust.Create(ctx, dir, store, machine(1), "hunter2"))
	if err := friend.Of(id).RaiseLevel(ctx, store, 1, nil); err == nil {
		t.Error("the level rose without a ready machine")
	}
	path := filepath.Join(dir, "machines.json")
	err := errors.Join(
		friend.Of(id).RaiseLevel(ctx, store, 1, id.Machines()),
		os.WriteFile(path, bytes.ReplaceAll(must(os.ReadFile(path)), []byte("Level"), []byte("Dropped")), 0o600),
		must(trust.Load(dir)).Refresh(ctx, store),
	)
	if got := must(trust.Load(dir)).Level(); got != 1 || err != nil {
		t.Errorf("got level %d and %v, want 1", got, err)
	}
}

func TestAWitnessNeedsLevel1(t *testing.T) {
	s, witness := first(t), machine(2)
	witness.Witness = true
	token := s.token(time.Hour)
	if _, err := s.join(token, witness); !errors.Is(err, trust.ErrRefused) {
		t.Errorf("at level 0: got %v", err)
	}
	must(0, friend.Of(s).RaiseLevel(t.Context(), s.store, 1, s.Machines()))
	if self := must(s.join(token, witness)).Self(); !self.Witness || s.Machines()[1] != self {
		t.Errorf("got %v in %v", self, s.Machines())
	}
}
