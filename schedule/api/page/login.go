package page

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/api"
)

const (
	// CodeTTL is how long a login code is valid.
	CodeTTL    = 10 * time.Minute
	sessionTTL = 12 * time.Hour
	cookieName = "__Host-session"
	// nextCookie has the link that has led to the login form. The link with a code lacks it, and may open in another tab.
	nextCookie = "__Host-next"
)

// session is what a code or a cookie stands for.
type session struct {
	name    string // of a user with a code
	grant   string // or else a token, which each request checks again
	expires time.Time
	code    [sha256.Size]byte // the hash of the code that a cookie was issued for
}

// NewCode returns a code for one login. The link /login#CODE fills it into the form.
func (p *Page) NewCode() string { return p.NewCodeFor("") }

// NewCodeFor is like NewCode. The name is the author of the user's changes.
func (p *Page) NewCodeFor(name string) string { return p.codes.issue(session{name: name}, CodeTTL) }

// ownPage matches the pages to which a login may lead. It admits only characters that a browser takes as they are.
var ownPage = regexp.MustCompile(`^/((applications|units|machines)/[\w%@:.,+=$&~!*'()-]+)?(\?[\w%@:.,+=$&~!*'()-]*)?$`)

// maxLinkLength keeps the login form below the limit for the body of a request.
const maxLinkLength = 1000

// localPath returns a link if it is a page of this site, and else the start page.
func localPath(link string) string {
	if len(link) > maxLinkLength || !ownPage.MatchString(link) {
		return "/"
	}
	return link
}

func setCookie(w http.ResponseWriter, name, value string, maxAge int) {
	http.SetCookie(w, &http.Cookie{Name: name, Value: value, MaxAge: maxAge, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode})
}

func (p *Page) showLogin(w http.ResponseWriter, r *http.Request) {
	v := view{Login: true, Next: localPath(r.FormValue("next"))}
	switch c, err := r.Cookie(nextCookie); {
	case r.FormValue("next") != "" && p.roleOf(r) != "": // the login was in another tab, or the link on another site
		http.Redirect(w, r, v.Next, http.StatusSeeOther)
		return
	case r.FormValue("next") != "":
		setCookie(w, nextCookie, v.Next, int(CodeTTL.Seconds()))
	case err == nil:
		v.Next = localPath(c.Value)
	}
	if _, err := r.Cookie(cookieName); err == nil && p.roleOf(r) == "" {
		v.Notice = "Your login has ended."
	}
	p.send(w, http.StatusOK, v)
}

func (p *Page) login(w http.ResponseWriter, r *http.Request) {
	next := localPath(r.PostFormValue("next"))
	code := strings.TrimSpace(r.PostFormValue("code"))
	codeHash := sha256.Sum256([]byte(code))
	if present, _ := p.sessionOf(r); present.code == codeHash && p.roleOf(r) != "" { // the second half of a double click
		http.Redirect(w, r, next, http.StatusSeeOther)
		return
	}
	s, ok := p.codes.take(code)
	if !ok && p.cfg.Grants != nil {
		_, err := p.cfg.Grants.Admit(r.Context(), code)
		if err != nil && !errors.Is(err, api.ErrNoGrant) {
			p.send(w, http.StatusServiceUnavailable, view{Login: true, Next: next, Error: "The store is unavailable, so this machine cannot check the grant. A code works."})
			return
		}
		s, ok = session{grant: code}, err == nil
	}
	if !ok {
		p.send(w, http.StatusForbidden, view{Login: true, Next: next, Error: "The code is wrong, used or expired."})
		return
	}
	p.cfg.Logger.Info("login to the web page", "client", r.RemoteAddr)
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	s.name = cmp.Or(s.name, "a login from "+host)
	s.code = codeHash
	setCookie(w, cookieName, p.sessions.issue(s, sessionTTL), 0)
	setCookie(w, nextCookie, "", -1)
	http.Redirect(w, r, next, http.StatusSeeOther)
}

func (p *Page) logout(w http.ResponseWriter, r *http.Request) {
	if c, err := r.Cookie(cookieName); err == nil {
		p.sessions.take(c.Value)
	}
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

func (p *Page) sessionOf(r *http.Request) (session, bool) {
	c, err := r.Cookie(cookieName)
	if err != nil {
		return session{}, false
	}
	return p.sessions.get(c.Value)
}

// identify returns a request with its user. The removal of the user's grant ends its context.
func (p *Page) identify(r *http.Request) *http.Request {
	s, ok := p.sessionOf(r)
	if ok && s.grant == "" {
		return r.WithContext(api.WithCaller(r.Context(), api.Caller{Name: s.name, Role: api.RoleAdmin}))
	}
	if ok {
		if ctx, err := p.cfg.Grants.Admit(r.Context(), s.grant); err == nil {
			return r.WithContext(ctx)
		}
	}
	return r
}

// roleOf returns "" unless the user is logged in. That can end during a request.
func (p *Page) roleOf(r *http.Request) api.Role {
	if _, ok := p.sessionOf(r); !ok {
		return ""
	}
	return api.CallerOf(r.Context()).Role
}

// accessOf returns the visitor's role, "reader" without a login, or "" for a stranger.
func (p *Page) accessOf(r *http.Request) string {
	if !p.mayRead(r) {
		return ""
	}
	return cmp.Or(string(p.roleOf(r)), "reader")
}

func (p *Page) mayRead(r *http.Request) bool {
	if p.roleOf(r) != "" {
		return true
	}
	client, _ := netip.ParseAddrPort(r.RemoteAddr) // an invalid address is in no network
	isReader := slices.ContainsFunc(p.cfg.Readers, func(n netip.Prefix) bool { return n.Contains(client.Addr()) })
	return isReader && (p.cfg.MustLogIn == nil || !p.cfg.MustLogIn(r))
}

// tokenSet has random tokens that expire. It keeps their hashes, so that the time of a lookup
// reveals nothing.
type tokenSet struct {
	mu  sync.Mutex
	all map[[sha256.Size]byte]session // guarded by mu
}

// maxSessions is the limit for one grant, whose holder can log in again and again.
const maxSessions = 100

func (t *tokenSet) issue(s session, ttl time.Duration) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = map[[sha256.Size]byte]session{}
	}
	same := 0
	maps.DeleteFunc(t.all, func(_ [sha256.Size]byte, old session) bool {
		if s.grant != "" && old.grant == s.grant {
			same++
		}
		return time.Now().After(old.expires) || same >= maxSessions && old.grant == s.grant
	})
	token := rand.Text()
	s.expires = time.Now().Add(ttl)
	t.all[sha256.Sum256([]byte(token))] = s
	return token
}

func (t *tokenSet) get(token string) (s session, isValid bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s = t.all[sha256.Sum256([]byte(token))]
	return s, time.Now().Before(s.expires)
}

// take is like get, and removes the token.
func (t *tokenSet) take(token string) (s session, wasValid bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hash := sha256.Sum256([]byte(token))
	s = t.all[hash]
	delete(t.all, hash)
	return s, time.Now().Before(s.expires)
}
