package httppeer_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

func fileConfig(dir string) httppeer.TLSConfig {
	return httppeer.TLSConfig{
		CertFile: filepath.Join(dir, "peer.crt"), KeyFile: filepath.Join(dir, "peer.key"), CAFile: filepath.Join(dir, "ca.crt"),
	}
}

func loadTLS(t testing.TB, cfg httppeer.TLSConfig) *httppeer.TLS {
	t.Helper()
	s, err := httppeer.LoadTLS(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// newTLSHost serves a member on a listener with the given TLS settings.
func newTLSHost(t testing.TB, id uint64, cfg httppeer.Config) *host {
	t.Helper()
	h := &host{Transport: httppeer.New(cfg), rec: newRecorder()}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	url := "https://" + l.Addr().String()
	h.server = &httptest.Server{Listener: tls.NewListener(l, cfg.TLS.Server()), Config: &http.Server{Handler: h, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}}
	h.server.Start()
	h.server.URL = url
	h.member = raftstore.Member{ID: id, Name: fmt.Sprint(id), PeerURLs: []string{url}, Storage: id << 8}
	t.Cleanup(h.server.Close)
	t.Cleanup(h.Close)
	return h
}

// logBuffer is a log that tests can read while it is written.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestMembersTalkOverTLS(t *testing.T) {
	ca := testAuthority(t, "ca")
	a := newTLSHost(t, 0xa, httppeer.Config{TLS: loadTLS(t, fileConfig(ca.files(t, "a")))})
	b := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, fileConfig(ca.files(t, "b")))})
	a.start(t, b.member)
	b.start(t, a.member)
	sendUntilArrived(t, a, b, raftstore.Message{To: 0xb, Data: []byte("control")})
	sendUntilArrived(t, b, a, raftstore.Message{To: 0xa, Bulk: true, Data: bytes.Repeat([]byte("x"), 5<<20)})
	b.echo()
	outs, err := a.Forward(context.Background(), 0xb, [][]byte{[]byte("cmd")})
	if err != nil || string(outs[0].Result) != "cmd" {
		t.Errorf("forward: %v, %v", outs, err)
	}
	from := t.TempDir()
	writeTree(t, from, snapshotFiles)
	b.rec.dir = t.TempDir()
	if err := a.SendSnapshot(context.Background(), 0xb, []byte("head"), from); err != nil {
		t.Errorf("snapshot: %v", err)
	}
	if got := readTree(t, b.rec.dir); !maps.Equal(got, snapshotFiles) {
		t.Errorf("%d files arrived, want %d", len(got), len(snapshotFiles))
	}
}

func TestUnverifiedMembersTakeAnyCertificate(t *testing.T) {
	open := func(name string) httppeer.Config {
		cfg := fileConfig(testAuthority(t, name).files(t, name))
		cfg.AllowAnonymous, cfg.Unverified = true, true
		return httppeer.Config{TLS: loadTLS(t, cfg)}
	}
	a, b := newTLSHost(t, 0xa, open("a")), newTLSHost(t, 0xb, open("b"))
	a.start(t, b.member)
	b.start(t, a.member)
	sendUntilArrived(t, a, b, raftstore.Message{To: 0xb, Data: []byte("there")})
	sendUntilArrived(t, b, a, raftstore.Message{To: 0xa, Data: []byte("and back")})
}

func TestPeersHaveToShowTheRightCertificate(t *testing.T) {
	ca, other := testAuthority(t, "ca"), testAuthority(t, "other")
	cfg := fileConfig(ca.files(t, "b"))
	cfg.AllowedNames = []string{"anna", "carl.example", "x.peers.example"}
	b := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, cfg)})
	b.start(t)
	strict := cfg
	strict.AllowedNames = []string{"anna"}
	s := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, strict)})
	s.start(t)
	clients := strict
	clients.ForClients = true
	old := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, clients)})
	old.start(t)
	cfg.AllowedNames, cfg.AllowAnonymous = nil, true
	open := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, cfg)})
	open.start(t)

	anna, bert, server := ca.pair(t, "anna"), ca.pair(t, "bert"), ca.pair(t, "anna", x509.ExtKeyUsageServerAuth)
	stranger := other.pair(t, "anna")
	for _, c := range []struct {
		name string
		to   *host
		cert *tls.Certificate
		max  uint16
		want bool
	}{
		{"allowed common name", s, &anna, 0, true},
		{"a name that is not allowed", s, &bert, 0, false},
		{"a wildcard that covers an allowed name", b, &bert, 0, true},
		{"another authority", b, &stranger, 0, false},
		{"a certificate for servers", b, &server, 0, false},
		{"no certificate", b, nil, 0, false},
		{"an old version of TLS", b, &anna, tls.VersionTLS12, false},
		{"an old version of TLS from a client", old, &anna, tls.VersionTLS12, true},
		{"a version that is too old", old, &anna, tls.VersionTLS11, false},
		{"no certificate where none is asked for", open, nil, 0, true},
	} {
		config := &tls.Config{RootCAs: x509.NewCertPool(), MaxVersion: c.max}
		config.RootCAs.AddCert(ca.cert)
		if c.cert != nil {
			config.Certificates = []tls.Certificate{*c.cert}
		}
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		_, err := httppeer.Discover(context.Background(), client, c.to.server.URL)
		client.CloseIdleConnections()
		if got := err == nil; got != c.want {
			t.Errorf("%s: let in %v (%v), want %v", c.name, got, err, c.want)
		}
	}
}

func TestADiallerChecksWhomItReaches(t *testing.T) {
	ca, other := testAuthority(t, "ca"), testAuthority(t, "other")
	for _, c := range []struct {
		name   string
		by     *authority
		dialer httppeer.TLSConfig
		want   string
	}{
		{"another authority", other, fileConfig(ca.files(t, "a")), "certificate signed by unknown authority"},
		{"a name that is not allowed", ca, func() httppeer.TLSConfig {
			cfg := fileConfig(ca.files(t, "a"))
			cfg.AllowedNames = []string{"carl"}
			return cfg
		}(), "has no allowed name"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newTLSHost(t, 0xb, httppeer.Config{TLS: loadTLS(t, fileConfig(c.by.files(t, "b")))})
			b.start(t)
			log := new(logBuffer)
			a := newTLSHost(t, 0xa, httppeer.Config{TLS: loadTLS(t, c.dialer), Logger: textLog(log)})
			a.start(t, b.member)
			await(t, a.rec.lost, "report")
			if !strings.Contains(log.String(), c.want) {
				t.Errorf("log: %s\nwant %s", log, c.want)
			}
			if _, err := a.Forward(context.Background(), 0xb, [][]byte{nil}); !errors.Is(err, raftstore.ErrDropped) {
				t.Errorf("forward: %v, want ErrDropped", err)
			}
		})
	}
}

func TestPlainAndTLSDoNotMix(t *testing.T) {
	ca := testAuthority(t, "ca")
	secure := func() httppeer.Config {
		return httppeer.Config{TLS: loadTLS(t, fileConfig(ca.files(t, "m")))}
	}
	// The listener of this member was configured without TLS by mistake.
	forgetful := &host{Transport: httppeer.New(secure()), rec: newRecorder()}
	forgetful.server = httptest.NewServer(forgetful)
	t.Cleanup(forgetful.server.Close)
	t.Cleanup(forgetful.Close)
	forgetful.member = raftstore.Member{ID: 0xb, PeerURLs: []string{forgetful.server.URL}, Storage: 1}
	forgetful.start(t)
	plain := newHost(t, 0xb)
	plain.start(t)
	safe := newTLSHost(t, 0xb, secure())
	safe.start(t)

	for _, c := range []struct {
		name string
		cfg  httppeer.Config
		url  string
		want string
	}{
		{"plain URL, member with TLS", secure(), plain.server.URL, "plain http, and this member talks to its peers over TLS only"},
		{"https URL, member without", httppeer.Config{}, safe.server.URL, "is https, and this member has no certificates"},
		{"https URL of a plain peer", secure(), "https" + strings.TrimPrefix(plain.server.URL, "http"), "does not talk TLS"},
		{"plain URL of a peer with TLS", httppeer.Config{}, "http" + strings.TrimPrefix(safe.server.URL, "https"), "400 Bad Request"},
		{"plain listener of a peer with TLS", httppeer.Config{}, forgetful.server.URL, "this member talks to its peers over TLS only"},
	} {
		t.Run(c.name, func(t *testing.T) {
			log := new(logBuffer)
			c.cfg.Logger = textLog(log)
			a := httppeer.New(c.cfg)
			defer a.Close()
			rec := newRecorder()
			a.SetPeer(raftstore.Member{ID: 0xb, PeerURLs: []string{c.url}})
			if err := a.Start(raftstore.Member{ID: 0xa, Storage: 1}, clusterID, rec); err != nil {
				t.Fatal(err)
			}
			await(t, rec.lost, "report")
			if !strings.Contains(log.String(), c.want) {
				t.Errorf("log: %s\nwant %s", log, c.want)
			}
			if _, err := a.Forward(context.Background(), 0xb, [][]byte{nil}); !errors.Is(err, raftstore.ErrDropped) {
				t.Errorf("forward: %v, want ErrDropped", err)
			}
		})
	}
}

// leafOf returns the common name of the certificate that is served at url.
func leafOf(t *testing.T, url string, s *httppeer.TLS) string {
	t.Helper()
	conn, err := tls.Dial("tcp", strings.TrimPrefix(url, "https://"), s.Client())
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].Subject.CommonName
}

func TestChangedFilesAreUsedForNewConnections(t *testing.T) {
	old, next := testAuthority(t, "old"), testAuthority(t, "next")
	dirA, dirB := old.files(t, "a1"), old.files(t, "b1")
	log := new(logBuffer)
	cfg := fileConfig(dirB)
	cfg.Logger = textLog(log)
	tlsA, tlsB := loadTLS(t, fileConfig(dirA)), loadTLS(t, cfg)
	a, b := newTLSHost(t, 0xa, httppeer.Config{TLS: tlsA}), newTLSHost(t, 0xb, httppeer.Config{TLS: tlsB})
	b.start(t, a.member)
	a.start(t, b.member)
	sendUntilArrived(t, a, b, raftstore.Message{To: 0xb, Data: []byte("1")})

	// The new certificate is written before its key.
	cert, key, err := old.issue("b2")
	if err != nil {
		t.Fatal(err)
	}
	writeTree(t, dirB, map[string]string{"peer.crt": string(cert)})
	for range 2 {
		if got := leafOf(t, b.server.URL, tlsA); got != "b1" {
			t.Errorf("with half of the new files b is %s, want b1", got)
		}
	}
	if n := strings.Count(log.String(), "cannot be used"); n != 1 {
		t.Errorf("the log tells %d times of a state of the files: %s", n, log)
	}
	writeTree(t, dirB, map[string]string{"peer.key": string(key)})
	if got := leafOf(t, b.server.URL, tlsA); got != "b2" {
		t.Errorf("with new files b is %s, want b2", got)
	}

	// A new CA replaces the old one.
	writeTree(t, dirA, map[string]string{"ca.crt": string(old.pem) + string(next.pem)})
	if err := next.write(dirB, "b3"); err != nil {
		t.Fatal(err)
	}
	if got := leafOf(t, b.server.URL, tlsA); got != "b3" {
		t.Errorf("after the change of authority b is %s, want b3", got)
	}
	conn, err := tls.Dial("tcp", strings.TrimPrefix(b.server.URL, "https://"), tlsA.Client())
	if err == nil {
		// The client sees the server's refusal only when it reads.
		_, err = io.ReadAll(conn)
		conn.Close()
	}
	if err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
		t.Errorf("a certificate by the old CA: %v, want a refusal", err)
	}
	if err := os.Remove(filepath.Join(dirB, "ca.crt")); err != nil {
		t.Fatal(err)
	}
	if got := leafOf(t, b.server.URL, tlsA); got != "b3" {
		t.Errorf("with a file missing b is %s, want b3", got)
	}

	// The stream has stayed open all the time.
	sendUntilArrived(t, a, b, raftstore.Message{To: 0xb, Data: []byte("2")})
	if s := a.stats(t); s.Reconnects != 0 || s.Streams != 2 {
		t.Errorf("after it all: %+v", s)
	}
}

func TestCertificatesMayComeFromElsewhere(t *testing.T) {
	ca := testAuthority(t, "ca")
	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	var mu sync.Mutex
	cert, err := ca.pair(t, "one"), error(nil)
	s := loadTLS(t, httppeer.TLSConfig{
		Certificate: func() (*tls.Certificate, error) {
			mu.Lock()
			defer mu.Unlock()
			return &cert, err
		},
		Roots: func() (*x509.CertPool, error) { return roots, nil },
	})
	h := newTLSHost(t, 0xa, httppeer.Config{TLS: s})
	if got := leafOf(t, h.server.URL, s); got != "one" {
		t.Errorf("served is %s, want one", got)
	}
	two := ca.pair(t, "two")
	mu.Lock()
	cert = two
	mu.Unlock()
	if got := leafOf(t, h.server.URL, s); got != "two" {
		t.Errorf("served is %s, want two", got)
	}
	mu.Lock()
	err = errors.New("the agent is down")
	mu.Unlock()
	if got := leafOf(t, h.server.URL, s); got != "two" {
		t.Errorf("served is %s, want two, which was the latest", got)
	}
}

func TestWrongTLSSettingsAreToldAtOnce(t *testing.T) {
	ca := testAuthority(t, "ca")
	dir := ca.files(t, "a")
	writeTree(t, dir, map[string]string{"empty": "", "other.key": func() string {
		_, key, err := ca.issue("x")
		if err != nil {
			t.Fatal(err)
		}
		return string(key)
	}()})
	good := fileConfig(dir)
	for _, c := range []struct {
		change func(c *httppeer.TLSConfig)
		want   string
	}{
		{func(c *httppeer.TLSConfig) { c.KeyFile = "" }, "TLS needs a certificate file and a key file"},
		{func(c *httppeer.TLSConfig) { c.CAFile = "" }, "TLS needs a CA file"},
		{func(c *httppeer.TLSConfig) { c.CertFile = "/none" }, "certificate /none with key " + good.KeyFile + ": open /none: no such file"},
		{func(c *httppeer.TLSConfig) { c.KeyFile = filepath.Join(dir, "other.key") }, "private key does not match public key"},
		{func(c *httppeer.TLSConfig) { c.CAFile = filepath.Join(dir, "empty") }, "empty: no certificate in it"},
		{func(c *httppeer.TLSConfig) { c.CAFile = "/none" }, "CA file: open /none"},
		{func(c *httppeer.TLSConfig) { c.AllowedNames = []string{"a", ""} }, "an allowed name is empty"},
		{func(c *httppeer.TLSConfig) { c.AllowedNames, c.AllowAnonymous = []string{"a"}, true }, "cannot let anonymous peers in"},
		{func(c *httppeer.TLSConfig) { c.Unverified = true }, "cannot demand them"},
	} {
		cfg := good
		c.change(&cfg)
		if _, err := httppeer.LoadTLS(cfg); err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("LoadTLS(%+v) = %v, want %s", cfg, err, c.want)
		}
	}
	log := new(logBuffer)
	cfg := fileConfig(ca.files(t, "a", x509.ExtKeyUsageServerAuth))
	cfg.Logger = textLog(log)
	if loadTLS(t, cfg); !strings.Contains(log.String(), "will refuse this member") || !strings.Contains(log.String(), "incompatible key usage") {
		t.Errorf("a certificate for servers only: log says %q", log)
	}
}

// replace renames a new file over an old one. All files it writes have the same time.
func replace(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Chtimes(path+".new", time.Unix(1, 0), time.Unix(1, 0)), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// revokable returns a configuration that uses pair and a file of revocation lists.
func revokable(t *testing.T, ca *authority, pair tls.Certificate, lists string, log *logBuffer) *httppeer.TLS {
	t.Helper()
	cfg := fileConfig(ca.files(t, "x"))
	cfg.CertFile, cfg.KeyFile = "", ""
	cfg.Certificate = func() (*tls.Certificate, error) { return &pair, nil }
	if lists != "" {
		var err error
		if cfg.Revoked, err = httppeer.LoadRevocations(lists); err != nil {
			t.Fatal(err)
		}
	}
	cfg.Logger = textLog(log)
	return loadTLS(t, cfg)
}

func TestWhoShowsARevokedCertificateIsRefusedWhicheverSideDials(t *testing.T) {
	ca, other := testAuthority(t, "ca"), testAuthority(t, "other")
	pairA, pairB := ca.pair(t, "a"), ca.pair(t, "b")
	none := crl(ca.revoke(t))
	onlyB := crl(ca.revoke(t, pairB))
	for _, c := range []struct {
		name, lists string
		want        string // error that a reports about b, whichever side dials
	}{
		{"nobody", none, ""},
		{"b", onlyB, "certificate of CN=b, serial number"},
		{"b, by the second list", crl(other.revoke(t)) + none + onlyB, "was revoked"},
		{"b, in DER", string(ca.revoke(t, pairB)), "was revoked"},
		{"b's number at another authority", crl(other.revoke(t, pairB)), ""},
		{"it cannot be read", "", "not known: open "},
		{"it is not a list", "x", "not known: "},
		{"there is no list", string(ca.pem), "no revocation list in it"},
		{"the second is damaged", none + strings.Replace(onlyB, "\n", "\n?", 2), "1 of 2 revocation lists are damaged"},
		{"nobody any more", none, ""},
	} {
		lists := filepath.Join(t.TempDir(), "lists")
		replace(t, lists, none)
		log := new(logBuffer)
		a, b := revokable(t, ca, pairA, lists, log), revokable(t, ca, pairB, "", new(logBuffer))
		hostA, hostB := newTLSHost(t, 0xa, httppeer.Config{TLS: a}), newTLSHost(t, 0xb, httppeer.Config{TLS: b})
		if got := leafOf(t, hostB.server.URL, a); got != "b" {
			t.Fatalf("%s: before, a finds %s, want b", c.name, got)
		}
		if replace(t, lists, c.lists); c.lists == "" {
			if err := os.Remove(lists); err != nil {
				t.Fatal(err)
			}
		}
		dialled := leafOf(t, hostB.server.URL, a)
		if c.want == "" && dialled != "b" || c.want != "" && !strings.Contains(dialled, c.want) {
			t.Errorf("%s is revoked: a dials and finds %s, want %q", c.name, dialled, c.want)
		}
		conn, err := tls.Dial("tcp", strings.TrimPrefix(hostA.server.URL, "https://"), b.Client())
		if err == nil {
			// The client sees a refusal only in the response.
			answer := make([]byte, 4)
			_, errWrite := conn.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
			_, errRead := conn.Read(answer)
			err = errors.Join(errWrite, errRead)
			conn.Close()
		}
		if got := err == nil; got != (c.want == "") {
			t.Errorf("%s is revoked: b dials, let in %v (%v), want %v", c.name, got, err, c.want == "")
		}
		if got := strings.Count(log.String(), "refused"); c.want == "" && got != 0 || c.want != "" && got != 2 {
			t.Errorf("%s is revoked: the log tells %d times of a refusal\n%s", c.name, got, log)
		}
	}
}

func TestAFileOfRevocationsThatIsMendedLetsPeersInAgain(t *testing.T) {
	ca := testAuthority(t, "ca")
	pairA, pairB := ca.pair(t, "a"), ca.pair(t, "b")
	none, onlyB := crl(ca.revoke(t)), crl(ca.revoke(t, pairB))
	lists := filepath.Join(t.TempDir(), "lists")
	replace(t, lists, none)
	a := revokable(t, ca, pairA, lists, new(logBuffer))
	b := newTLSHost(t, 0xb, httppeer.Config{TLS: revokable(t, ca, pairB, "", new(logBuffer))})
	// The new file has the size and modification time of the old one.
	other := crl(ca.revoke(t, ca.pair(t, "c")))
	size := max(len(other), len(onlyB)) // the length of a signed list varies
	other += strings.Repeat("\n", size-len(other))
	onlyB += strings.Repeat("\n", size-len(onlyB))
	for _, step := range []struct{ lists, want string }{
		{other, "b"}, {onlyB, "was revoked"}, {other, "b"}, {"", "not known"}, {"", "not known"}, {other, "b"},
	} {
		replace(t, lists, step.lists)
		if got := leafOf(t, b.server.URL, a); !strings.Contains(got, step.want) {
			t.Errorf("with lists %q: a finds %s, want %s", step.lists, got, step.want)
		}
	}
}

// The program owns the listener and may have configured it differently.
func TestARequestOfARevokedPeerIsRefusedWhateverTheListenerDoes(t *testing.T) {
	ca := testAuthority(t, "ca")
	pairA, pairB := ca.pair(t, "a"), ca.pair(t, "b")
	lists := filepath.Join(t.TempDir(), "lists")
	replace(t, lists, crl(ca.revoke(t)))
	a := &host{Transport: httppeer.New(httppeer.Config{TLS: revokable(t, ca, pairA, lists, new(logBuffer))}), rec: newRecorder()}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	loose := revokable(t, ca, pairA, "", new(logBuffer))
	a.server = &httptest.Server{Listener: tls.NewListener(l, loose.Server()), Config: &http.Server{Handler: a}}
	a.server.Start()
	t.Cleanup(a.server.Close)
	t.Cleanup(a.Close)
	a.member = raftstore.Member{ID: 0xa, PeerURLs: []string{"https://" + l.Addr().String()}, Storage: 1}
	a.start(t)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: revokable(t, ca, pairB, "", new(logBuffer)).Client()}}
	defer client.CloseIdleConnections()
	for _, c := range []struct{ lists, want string }{
		{crl(ca.revoke(t)), ""}, {crl(ca.revoke(t, pairB)), "403 Forbidden"}, {crl(ca.revoke(t)), ""},
	} {
		replace(t, lists, c.lists)
		_, err := httppeer.Discover(t.Context(), client, a.member.PeerURLs[0])
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestAFileThatListsNothingIsToldAtOnce(t *testing.T) {
	dir := t.TempDir()
	writeTree(t, dir, map[string]string{"empty": "", "text": "hello", "cert": string(testAuthority(t, "ca").pem)})
	for name, want := range map[string]string{
		"none": "none: no such file", "empty": "empty: x509: ", "text": "text: x509: ", "cert": "cert: no revocation list in it",
	} {
		if _, err := httppeer.LoadRevocations(filepath.Join(dir, name)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: got error %v, want %s", name, err, want)
		}
	}
}
