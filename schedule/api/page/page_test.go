package page_test

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// The folder browsertest tests what a user sees.
func TestEachClientHasOnlyItsLevelOfAccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		reg := recordstore.New(store, recordstore.Config{})
		file, _ := unit.Parse([]byte("[Service]\nExecStart=/bin/confidential\n"))
		if err := reg.CreateUnit(t.Context(), "db.service", file, record.Launched); err != nil {
			t.Fatal(err)
		}
		p := page.New(page.Config{Registry: (*registry.Registry)(reg), Journal: &api.Client{}, Readers: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
		type client struct{ address, cookie, site string }
		want := func(c client, request string, status int) *httptest.ResponseRecorder {
			t.Helper()
			words := strings.Split(request+" ", " ")
			r, w := httptest.NewRequest(words[0], words[1], strings.NewReader(words[2])), httptest.NewRecorder()
			r.RemoteAddr = c.address
			r.Header = http.Header{"Cookie": {c.cookie}, "Sec-Fetch-Site": {c.site}, "Content-Type": {"application/x-www-form-urlencoded"}}
			if p.ServeHTTP(w, r); w.Code != status || c.cookie == "" && strings.Contains(w.Body.String(), "confidential") {
				t.Errorf("%s by %v: got status %d, want %d\n%s", request, c, w.Code, status, w.Body)
			}
			return w
		}
		stranger, reader := client{address: "192.0.2.1:1"}, client{address: "10.0.0.1:1"}
		login := func(code string) client {
			return client{cookie: want(stranger, "POST /login code="+code, 303).Header().Get("Set-Cookie")}
		}

		want(stranger, "GET /", 303)
		want(stranger, "GET /units/db.service", 303)
		want(stranger, "POST /login code=", 403)
		want(reader, "GET /", 200)
		want(reader, "GET /units/db.service", 200)
		want(reader, "GET /units/other.service", 404)
		want(reader, "GET /units/db.service/journal/m1", 403)
		want(stranger, "GET /applications/-", 303)
		want(reader, "GET /applications/-", 200)
		want(reader, "GET /applications/other", 404)
		want(reader, "GET /applications/-/journal/all", 403)
		want(reader, "POST /units/db.service action=loaded", 403)
		want(reader, "POST /machines/m1 action=draining", 403)

		code, late := p.NewCode(), p.NewCode()
		user, other := login(code), login(p.NewCode())
		want(stranger, "POST /login code="+code, 403)
		want(user, "POST /login code="+code, 303) // a double click
		want(other, "POST /login code="+code, 403)
		want(user, "POST /units/db.service action=loaded", 303)
		want(user, "POST /units/db.service action=explode", 409)
		want(client{cookie: user.cookie, site: "same-site"}, "POST /units/db.service action=launched", 403)
		want(other, "POST /logout", 303)
		want(other, "GET /", 303)

		time.Sleep(page.CodeTTL)
		want(stranger, "POST /login code="+late, 403)
		want(user, "GET /", 200)
		time.Sleep(12 * time.Hour)
		want(user, "GET /", 303)
	})
}
