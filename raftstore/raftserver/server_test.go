package raftserver_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/raftserver"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func counter() raftstore.StateMachine {
	count := 0
	return raftstore.InMemory(
		func(raftstore.Command) []byte { count++; return fmt.Append(nil, count) },
		func(w io.Writer) error { _, err := fmt.Fprint(w, count); return err },
		func(r io.Reader) error { _, err := fmt.Fscan(r, &count); return err })
}

// newConfig returns a member on a free port, with a certificate for a host.
func newConfig(t *testing.T, ca *certtest.Authority, host string) raftserver.Config {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	cfg := raftserver.Config{Dir: t.TempDir(), URL: "https://" + l.Addr().String(), Listener: l, CAFile: ca.File()}
	cfg.CertFile, cfg.KeyFile = ca.Issue(t, "at-"+host, host)
	cfg.Raft.TickInterval = 50 * time.Millisecond
	return cfg
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func open(ctx context.Context, t *testing.T, cfg raftserver.Config) (*raftstore.Node, error) {
	cfg.StateMachine = counter()
	n, err := raftserver.Open(ctx, cfg)
	if err == nil {
		t.Cleanup(func() { _ = n.Close(context.Background()) }) // a removed member has an error
	}
	return n, err
}

func mustOpen(t *testing.T, cfg raftserver.Config) *raftstore.Node {
	t.Helper()
	n, err := open(within(t, time.Minute), t, cfg)
	ok(t, err)
	return n
}

func wantCount(t *testing.T, n *raftstore.Node, want string) {
	t.Helper()
	got, err := n.Propose(within(t, time.Minute), nil)
	if string(got) != want || err != nil {
		t.Fatalf("got the count %s and the error %v, want %s", got, err, want)
	}
}

func wantError(t *testing.T, err error, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got the error %v, want one with %q", err, text)
		}
	}
}

func TestMembersJoinRestartAndAreReplaced(t *testing.T) {
	ca := certtest.New(t)
	a, b, c := newConfig(t, ca, "127.0.0.1"), newConfig(t, ca, "127.0.0.1"), newConfig(t, ca, "127.0.0.1")
	a.Initial = []string{a.URL}
	first := mustOpen(t, a)
	wantCount(t, first, "1")
	b.Join = []string{"https://127.0.0.1:1", a.URL}
	wantCount(t, mustOpen(t, b), "2")
	c.Join = []string{b.URL} // a follower
	third := mustOpen(t, c)
	for _, m := range third.Members() {
		if m.Learner {
			t.Errorf("%s has no vote after its Open", m.Name)
		}
	}

	ok(t, third.Close(t.Context()))
	c.Listener = nil // the port is free again
	third = mustOpen(t, c)
	wantCount(t, third, "3")

	id := third.Status().ID
	ok(t, third.Close(t.Context()))
	ok(t, os.RemoveAll(c.Dir))
	if _, err := open(within(t, time.Minute), t, c); !errors.Is(err, raftstore.ErrMemberExists) {
		t.Fatalf("with an empty directory: got %v, want ErrMemberExists", err)
	}
	ok(t, first.Remove(within(t, time.Minute), id))
	wantCount(t, mustOpen(t, c), "4")
}

func TestAJoinNeedsACertificateForItsHost(t *testing.T) {
	ca := certtest.New(t)
	a := newConfig(t, ca, "127.0.0.1")
	a.Initial = []string{a.URL}
	first := mustOpen(t, a)
	foreign := newConfig(t, certtest.New(t), "127.0.0.1")
	foreign.CAFile = ca.File()
	for text, cfg := range map[string]raftserver.Config{
		"not 127.0.0.1":     newConfig(t, ca, "10.0.0.9"),
		"unknown authority": newConfig(t, certtest.New(t), "127.0.0.1"),
		"remote error: tls": foreign,
	} {
		cfg.Join = []string{a.URL}
		_, err := open(within(t, time.Minute), t, cfg)
		wantError(t, err, "join refused", text)
	}
	if got := first.Members(); len(got) != 1 {
		t.Errorf("got the members %v, want only the first", got)
	}
}

func TestAWaitNamesItsLastCause(t *testing.T) {
	ca := certtest.New(t)
	a, b := newConfig(t, ca, "127.0.0.1"), newConfig(t, ca, "10.0.0.9")
	a.Initial = []string{a.URL, b.URL}
	b.Initial = a.Initial
	n := mustOpen(t, a)
	mustOpen(t, b)
	var err error
	for ctx := within(t, time.Minute); ctx.Err() == nil && !strings.Contains(fmt.Sprint(err), "x509"); {
		_, err = n.Propose(within(t, 100*time.Millisecond), nil)
	}
	wantError(t, err, "no leader", "certificate is valid for 10.0.0.9, not 127.0.0.1")
	_, isCertificate := errors.AsType[*tls.CertificateVerificationError](err)
	if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) || !isCertificate {
		t.Errorf("got %v, want ErrNoLeader with the errors of the context and of the certificate", err)
	}

	lonely := newConfig(t, ca, "127.0.0.1")
	lonely.Join = []string{"https://127.0.0.1:1"}
	_, err = open(within(t, time.Second), t, lonely)
	wantError(t, err, "deadline exceeded", "refused")
}

func TestAnotherListIsAMismatch(t *testing.T) {
	ca := certtest.New(t)
	a, b := newConfig(t, ca, "127.0.0.1"), newConfig(t, ca, "127.0.0.1")
	a.Initial = []string{a.URL, b.URL}
	b.Initial = []string{a.URL, b.URL, "https://127.0.0.1:1"}
	await := func(n *raftstore.Node, text string) {
		var err error
		for ctx := within(t, time.Minute); ctx.Err() == nil && !errors.Is(err, raftstore.ErrMismatch); {
			_, err = n.ReadBarrier(within(t, 100*time.Millisecond))
		}
		wantError(t, err, text)
	}
	n := mustOpen(t, a)
	mustOpen(t, b)
	await(n, "the same list")
}

func TestASettingWithoutAnEffectIsRefused(t *testing.T) {
	const own = "http://127.0.0.1:2380"
	for text, cfg := range map[string]raftserver.Config{
		"are required":                     {},
		"like http://10.0.0.1:2380":        {URL: "127.0.0.1:2380", Join: []string{"http://127.0.0.2:2380"}},
		"without Config.CertFile":          {URL: "https://127.0.0.1:2380", Join: []string{"http://127.0.0.2:2380"}},
		"with Config.CertFile":             {URL: own, CertFile: "a.pem", Join: []string{"http://127.0.0.2:2380"}},
		`"http://127.0.0.1:0"`:             {URL: "http://127.0.0.1:0", Join: []string{"http://127.0.0.2:2380"}},
		"lacks this member's URL":          {URL: own, Initial: []string{"http://127.0.0.2:2380"}},
		"set exactly one":                  {URL: own},
		"only this member's URL":           {URL: own, Join: []string{own}},
		"set Config.Listener":              {URL: "http://0.0.0.0:2380", Join: []string{own}},
		"for a running one":                {URL: own, Initial: []string{own}, Join: []string{own}},
		"has a field that Open sets itsel": {URL: own, Initial: []string{own}, Raft: raftstore.Config{Name: "a"}},
	} {
		cfg.Dir = t.TempDir()
		_, err := open(t.Context(), t, cfg)
		wantError(t, err, text)
	}
}
