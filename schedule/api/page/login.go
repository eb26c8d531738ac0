package page

import (
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// CodeTTL is how long a login code is valid.
	CodeTTL    = 10 * time.Minute
	sessionTTL = 12 * time.Hour
	cookieName = "__Host-session"
)

// NewCode returns a code for one login. The link /login#CODE fills it into the form.
func (p *Page) NewCode() string { return p.codes.issue(CodeTTL) }

func (p *Page) login(w http.ResponseWriter, r *http.Request) {
	if !p.codes.take(strings.TrimSpace(r.PostFormValue("code"))) {
		p.send(w, http.StatusForbidden, view{Login: true, Error: "The code is wrong, used or expired."})
		return
	}
	p.cfg.Logger.Info("login to the web page", "client", r.RemoteAddr)
	http.SetCookie(w, &http.Cookie{
		Name: cookieName, Value: p.sessions.issue(sessionTTL), Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

func (p *Page) logout(w http.ResponseWriter, r *http.Request) {
	if c, err := r.Cookie(cookieName); err == nil {
		p.sessions.take(c.Value)
	}
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

func (p *Page) isLoggedIn(r *http.Request) bool {
	c, err := r.Cookie(cookieName)
	return err == nil && p.sessions.has(c.Value)
}

func (p *Page) mayRead(r *http.Request) bool {
	client, _ := netip.ParseAddrPort(r.RemoteAddr) // an invalid address is in no network
	return p.isLoggedIn(r) || slices.ContainsFunc(p.cfg.Readers, func(n netip.Prefix) bool { return n.Contains(client.Addr()) })
}

// tokenSet has random tokens that expire. It keeps their hashes, so that the time of a lookup
// reveals nothing.
type tokenSet struct {
	mu      sync.Mutex
	expires map[[sha256.Size]byte]time.Time // guarded by mu
}

func (s *tokenSet) issue(ttl time.Duration) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.expires == nil {
		s.expires = map[[sha256.Size]byte]time.Time{}
	}
	maps.DeleteFunc(s.expires, func(_ [sha256.Size]byte, at time.Time) bool { return time.Now().After(at) })
	token := rand.Text()
	s.expires[sha256.Sum256([]byte(token))] = time.Now().Add(ttl)
	return token
}

func (s *tokenSet) has(token string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Now().Before(s.expires[sha256.Sum256([]byte(token))])
}

// take removes a token, and reports whether it was valid.
func (s *tokenSet) take(token string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hash := sha256.Sum256([]byte(token))
	defer delete(s.expires, hash)
	return time.Now().Before(s.expires[hash])
}
