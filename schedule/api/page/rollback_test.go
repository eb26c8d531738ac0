package page_test

import (
	"context"
	"errors"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// roleGate takes the name of a role as a token.
type roleGate struct{}

func (roleGate) Admit(ctx context.Context, token string) (context.Context, error) {
	return api.WithCaller(ctx, api.Caller{Name: "grant " + token, Role: api.Role(token)}), nil
}

// site is the page of a cluster without an engine.
type site struct {
	*testing.T
	reg  *recordstore.Registry
	page *page.Page
}

func newSite(t *testing.T) site {
	cfg := oneMachine(t)
	cfg.Grants = roleGate{}
	return site{t, records(cfg), page.New(cfg)}
}

func (s site) ok(errs ...error) {
	s.Helper()
	if err := errors.Join(errs...); err != nil {
		s.Fatal(err)
	}
}

// file has a value that only an admin may see, and a harmless one.
func (s site) file(version string) *unit.File {
	f, err := unit.Parse([]byte("[Unit]\nDescription=<i>" + version + "\n[Service]\nExecStart=/bin/hunter" + version + "\n"))
	s.ok(err)
	return f
}

// deploy gives web.service a file, and records that as a release of the application shop.
func (s site) deploy(version string) {
	s.Helper()
	ctx := s.Context()
	s.ok(s.reg.ReplaceUnit(ctx, "web.service", s.file(version), record.Launched), s.reg.SetApplication(ctx, "web.service", "shop"), s.reg.RecordRunning(ctx, "shop"))
}

func (s site) rollout() record.Rollout {
	u, err := s.reg.Unit(s.Context(), "web.service")
	s.ok(err)
	return *u.Rollout
}

// rollOut gives web.service a file by a rollout.
func (s site) rollOut(version string) {
	s.ok(s.reg.RollOut(s.Context(), "web.service", s.file(version)))
	s.completeRollout()
}

func (s site) completeRollout() {
	r := s.rollout()
	r.State = record.RolloutComplete
	s.ok(s.reg.SwapFile(s.Context(), r.Unit, r.Old, r.New), s.reg.SetRollout(s.Context(), r))
}

func (s site) history() release.History {
	h, err := s.reg.History(s.Context(), "shop")
	s.ok(err)
	return h
}

func (s site) send(cookie, method, path, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header = http.Header{"Cookie": {cookie}, "Content-Type": {"application/x-www-form-urlencoded"}}
	w := httptest.NewRecorder()
	s.page.ServeHTTP(w, r)
	return w
}

// want sends a request in a login of its own, or for the role "" as a reader. The answer must have each text, but none
// that begins with "!".
func (s site) want(role api.Role, method, path, body string, status int, texts ...string) *httptest.ResponseRecorder {
	s.Helper()
	cookie := ""
	if role != "" {
		cookie = s.send("", "POST", "/login", "code="+string(role)).Header().Get("Set-Cookie")
	}
	w := s.send(cookie, method, path, body)
	if w.Code != status {
		s.Fatalf("%s %s as %q: got status %d, want %d\n%s", method, path, role, w.Code, status, w.Body)
	}
	for _, text := range texts {
		if part, isForbidden := strings.CutPrefix(text, "!"); strings.Contains(w.Body.String(), part) == isForbidden {
			s.Errorf("%s %s as %q: want %q in\n%s", method, path, role, text, w.Body)
		}
	}
	return w
}

// answerTo returns the body that the button of a question sends.
func answerTo(question *httptest.ResponseRecorder) string {
	form := url.Values{}
	for _, m := range regexp.MustCompile(`name="(\w+)" value="([^"]*)"`).FindAllStringSubmatch(question.Body.String(), -1) {
		form.Add(m[1], html.UnescapeString(m[2]))
	}
	return form.Encode()
}

func TestEachRoleSeesItsPartOfTheReleases(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.deploy("1")
	s.deploy("2")
	bad := s.file("3")
	put := record.Unit{Name: "web.service", File: bad, Hash: bad.Hash(), DesiredState: record.Launched}
	_, err := s.reg.Commit(ctx, release.Request{Application: "shop", Seen: 2, Cause: record.ByApply, Author: "<i>ann", Commit: "<i>3f9a1c2", Put: []record.Unit{put}})
	s.ok(err)
	_, err = s.reg.FailRelease(ctx, s.history().Present(), []record.ReleaseFailure{{Unit: put.Name, Message: "<i>the reason", Journal: []string{"<i>a log line"}}})
	s.ok(err)

	const path = "/applications/shop"
	forAll := []string{"Release 4", "back to 2: web.service", "apply by &lt;i&gt;ann", "&lt;i&gt;3f9a1c2", "release 3 of shop has failed", "!<i>"}
	s.want("", "GET", path, "", 200, append(forAll, "log in to read the reason", "!gt;the reason", "!a log line", "!Description", "!hunter", "!Roll back")...)
	forAll = append(forAll, "web.service: &lt;i&gt;the reason", "a log line", "-Description=&lt;i&gt;2", "!Roll back to 3", "!Roll back to 4")
	s.want(api.RoleAdmin, "GET", path, "", 200, append(forAll, "-ExecStart=/bin/hunter2", "Roll back to 1")...)
	s.want(api.RoleOperate, "GET", path, "", 200, append(forAll, "!hunter", "Roll back to 1")...)
	s.want(api.RoleRead, "GET", path, "", 200, append(forAll, "!hunter", "!Roll back")...)
}

func TestOnlyAnAdminReadsTheValuesThatAReleaseHasChanged(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	for _, value := range []string{"hunter1", "hunter2"} {
		f, err := unit.Parse([]byte("[Service]\nEnvironment=PASSWORD=" + value + "\nExecStart=/bin/web\n"))
		s.ok(err)
		s.ok(s.reg.ReplaceUnit(ctx, "web.service", f, record.Launched), s.reg.SetApplication(ctx, "web.service", "shop"), s.reg.RecordRunning(ctx, "shop"))
	}
	s.want(api.RoleAdmin, "GET", "/applications/shop", "", 200, "-Environment=PASSWORD=hunter1", "Environment=PASSWORD=hunter2")
	s.want(api.RoleOperate, "GET", "/applications/shop", "", 200, "Only hidden values differ.", "!hunter")
	s.want(api.RoleAdmin, "GET", "/applications/shop?ask=rollback&seen=2&to=1", "", 200, "PASSWORD=(hidden)", "!hunter") // it is not folded
}

func TestARollbackActsOnceHoweverOftenItIsConfirmed(t *testing.T) {
	s := newSite(t)
	s.deploy("1")
	s.rollOut("2")
	s.ok(s.reg.RecordRunning(t.Context(), "shop"))
	const path = "/applications/shop"
	ask := s.want(api.RoleOperate, "GET", "/units/web.service?ask=undo", "", 303).Header().Get("Location")
	if want := path + "?ask=rollback&seen=2&to=1"; ask != want {
		t.Fatalf("Undo rollout leads to %s, want %s", ask, want)
	}
	s.want(api.RoleRead, "GET", ask, "", 403)
	s.want(api.RoleAdmin, "GET", ask, "", 200, "-ExecStart=/bin/hunter2")
	answer := answerTo(s.want(api.RoleOperate, "GET", ask, "", 200,
		"Roll shop back to release 1?", "These units restart: web.service.", "The data does not go back.", "-Description=&lt;i&gt;2", "!hunter"))

	s.want("", "POST", path, answer, 403)
	s.want(api.RoleRead, "POST", path, answer, 403)
	s.want(api.RoleOperate, "GET", ask+"&data=true", "", 403, "needs the role admin")
	s.want(api.RoleOperate, "POST", path, answer+"&data=true", 403, "needs the role admin")
	s.want(api.RoleAdmin, "POST", path, answer+"&data=true", 409, "no recovery point has the data")
	s.want(api.RoleAdmin, "POST", path, "action=rollback&to=1", 409, "does not name its releases")
	s.want(api.RoleAdmin, "POST", "/units/web.service", "action=undo&seen="+s.file("2").Hash().String(), 409, "goes back only with its application shop")
	if got := s.history().Present().Number; got != 2 {
		t.Fatalf("got release %d after requests that must change nothing, want 2", got)
	}

	s.want(api.RoleOperate, "POST", path, answer, 303)
	const stale = "This request has changed nothing: the application has changed in the meantime: grant operate has made release 3 of shop."
	s.want(api.RoleOperate, "POST", path, answer, 303) // a double click
	s.want(api.RoleAdmin, "POST", path, answer, 409, stale)
	s.want(api.RoleAdmin, "GET", ask, "", 409, stale)
	if got := s.history().Present(); got.Number != 3 || got.Like != 1 {
		t.Errorf("got %+v, want release 3 with the content of 1", got.Release)
	}
}

func TestAnUndoOfAUnitNamesTheFileThatItsSenderSaw(t *testing.T) {
	s := newSite(t)
	const path = "/units/web.service"
	s.rollOut("2")
	undone := s.rollout()
	answer := answerTo(s.want(api.RoleOperate, "GET", path+"?ask=undo", "", 200))

	s.want(api.RoleOperate, "POST", path, "action=undo", 409, "has changed nothing")
	s.want(api.RoleOperate, "POST", path, answer, 303)
	s.want(api.RoleOperate, "POST", path, answer, 303) // a double click
	s.completeRollout()
	s.want(api.RoleAdmin, "POST", path, answer, 409, "has changed nothing") // another login
	if got := s.rollout(); got.New != undone.Old || got.Old != undone.New || got.State != record.RolloutComplete {
		t.Errorf("got the rollout %+v, want the reverse of %+v", got, undone)
	}

	s.rollOut("3")
	s.want(api.RoleAdmin, "POST", path, answer, 409, "has changed nothing", "has got a later file")
	if got := s.rollout().New; got != s.file("3").Hash() {
		t.Errorf("a stale answer has taken back a later file: got the rollout of %s", got)
	}
}
