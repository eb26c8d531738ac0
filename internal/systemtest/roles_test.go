//go:build linux

package systemtest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/kv/trust"
	fleetapi "github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// team is a machine, and a client outside the cluster.
type team struct {
	*testing.T
	*node.Node
	url    string
	client *http.Client
}

// visitor has a grant, and a login to the page with it.
type visitor struct{ token, cookie string }

func openTeam(t *testing.T, cfg node.Config) team {
	t.Parallel()
	addr := netip.AddrFrom4([4]byte{127, 1 + rand.N[byte](250), rand.N[byte](255), 1 + rand.N[byte](250)})
	cfg.Dir, cfg.Self, cfg.Ports = t.TempDir(), trust.Machine{Name: "m1", ID: "m1", Addr: addr}, node.Ports{Client: 13379, Peer: 13380, API: 13381}
	n, err := node.Open(t.Context(), cfg)
	must(t, err)
	t.Cleanup(func() { must(t, n.Close(context.Background())) })
	must(t, n.Ready(t.Context()))
	return team{t, n, fmt.Sprintf("https://%s:13381", addr), &http.Client{
		Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: n.Identity().Roots()}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (c team) admit(name string, role fleetapi.Role) (v visitor) {
	var err error
	v.token, err = c.AddGrant(c.Context(), name, role)
	must(c.T, err)
	response, err := c.client.PostForm(c.url+"/login", url.Values{"code": {v.token}})
	must(c.T, err)
	response.Body.Close()
	v.cookie, _, _ = strings.Cut(response.Header.Get("Set-Cookie"), ";")
	return v
}

func (c team) open(v visitor, route, body string, header ...string) *http.Response {
	method, path, _ := strings.Cut(route, " ")
	r, err := http.NewRequestWithContext(c.Context(), method, c.url+path, strings.NewReader(body))
	must(c.T, err)
	r.Header = http.Header{"Cookie": {v.cookie}, "Content-Type": {"application/json"}, "Accept": header, "Strake-Author": {"another"}, "Strake-Relay": {"true"}}
	if strings.HasPrefix(body, "action=") {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if v.token != "" {
		r.Header.Set("Authorization", "Bearer "+v.token)
	}
	response, err := c.client.Do(r)
	must(c.T, err)
	return response
}

func (c team) send(v visitor, route, body string) (status int, isRefused bool, text string) {
	response := c.open(v, route, body)
	defer response.Body.Close()
	all, err := io.ReadAll(response.Body)
	must(c.T, err)
	status = response.StatusCode
	return status, status == http.StatusUnauthorized || status == http.StatusForbidden || strings.HasPrefix(response.Header.Get("Location"), "/login?"), string(all)
}

func (c team) fleet(v visitor) *fleetapi.Client {
	client, err := fleetapi.NewClient(fleetapi.ClientConfig{Endpoint: c.url, Token: v.token})
	must(c.T, err)
	c.Cleanup(client.Close)
	return client
}

// leastRoles returns the table of the manual by route, such as "GET /units/{}".
func leastRoles(t *testing.T) map[string]string {
	_, table, _ := strings.Cut(routesPage(t), "\n## Roles")
	roles := map[string]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (\w+) \|(.*)\|(.*)\|$`).FindAllStringSubmatch(strings.Split(table, "\n## ")[0], -1) {
		for i, prefix := range []string{"/fleet/v1", ""} {
			for _, route := range submatches("`([A-Z]+ /[^`]*)`", row[2+i]) {
				roles[strings.Replace(route, " ", " "+prefix, 1)] = row[1]
			}
		}
	}
	return roles
}

func TestEachRouteHasItsLeastRole(t *testing.T) {
	c, roles := openTeam(t, node.Config{}), leastRoles(t)
	visitors := map[string]visitor{"anyone": {}, "removed": c.admit("removed", fleetapi.RoleAdmin)}
	must(t, c.RemoveGrant(t.Context(), "removed"))
	order := []string{"anyone", "read", "operate", "admin", "machine"}
	for _, role := range order[1:4] {
		visitors[role] = c.admit(role, fleetapi.Role(role))
	}

	// The other routes are among the paths in the source.
	var routes []string
	fleet, _ := fleetRoutes(t)
	for _, route := range fleet {
		routes = append(routes, strings.Replace(route, " ", " /fleet/v1", 1))
	}
	var paths []string
	for name, text := range filesEndingIn(t, ".go") {
		if !strings.HasSuffix(name, "_test.go") && (strings.HasPrefix(name, "schedule/") || strings.HasPrefix(name, "kv/")) {
			paths = append(paths, submatches(`"(?:[A-Z]+ )?(/[\w/{}$.-]*)"`, text)...)
		}
	}
	for _, path := range slices.Compact(slices.Sorted(slices.Values(paths))) {
		path = regexp.MustCompile(`\{\w+\}`).ReplaceAllString(strings.TrimSuffix(path, "{$}"), "{}")
		for method := range strings.FieldsSeq("GET PUT POST PATCH DELETE") {
			status, _, _ := c.send(visitor{}, method+" "+path, "")
			isMetrics := path == "/metrics" && method != "GET" // it takes each method, behind the same check
			if status != http.StatusNotFound && status != http.StatusMethodNotAllowed && status != http.StatusTemporaryRedirect && !strings.HasPrefix(path, "/fleet/") && !isMetrics {
				routes = append(routes, method+" "+path)
			}
		}
	}

	for _, route := range slices.Compact(slices.Sorted(slices.Values(routes))) {
		if roles[route] == "" {
			t.Errorf("the table of roles in api.md lacks %s", route)
			continue
		}
		for name, v := range visitors {
			if route == "POST /logout" {
				v.cookie = "" // the login must last
			}
			status, isRefused, text := c.send(v, strings.ReplaceAll(route, "{}", "none.service"), "")
			isRefused = isRefused && route != "POST /login" // the code is wrong
			if want := max(0, slices.Index(order, name)) < slices.Index(order, roles[route]); isRefused != want {
				t.Errorf("%s needs %s, and %s gets status %d: %.200s", route, roles[route], name, status, text)
			}
		}
		delete(roles, route)
	}
	if delete(roles, "POST /strake/v1/handover"); len(roles) > 0 { // it needs root
		t.Errorf("the table of roles has routes that do not exist: %v", roles)
	}
	for route, body := range map[string]string{
		"PUT /fleet/v1/units/a.service": `{"options": [{"section": "Service", "name": "ExecStart", "value": "/bin/true"}]}`,
		"PUT /fleet/v1/units/b.service": `{"application": "a"}`,
		"POST /fleet/v1/rollbacks":      `{"application": "a", "data": true}`,
		"POST /fleet/v1/moves":          `{"recovery": {"cause": "restore", "volume": "a", "dir": "/etc"}}`,
	} {
		if status, isRefused, _ := c.send(visitors["operate"], route, body); !isRefused {
			t.Errorf("operate gets status %d for %s with %s", status, route, body)
		}
	}
}

func TestAReaderGetsTheRowsOfTheStatus(t *testing.T) {
	c := openTeam(t, node.Config{})
	ctx, admin := t.Context(), c.fleet(c.admit("ann", fleetapi.RoleAdmin))
	folder, err := deploy.Read(fstest.MapFS{"web.service": {Data: []byte("[Service]\nExecStart=/bin/sleep 600\n[X-Fleet]\nHealthGrace=1ms\n")}})
	must(t, err)
	plan, err := deploy.NewPlan(ctx, admin, folder, deploy.PlanOptions{Application: "shop"})
	must(t, err)
	must(t, plan.Apply(ctx, admin, deploy.WaitOptions{}))

	describe := func(rows []record.Application) (text string) {
		for _, a := range rows {
			text += fmt.Sprintln(a.Name, a.Units, a.Health.State, a.Survival, a.Survival.Caveats, a.Backup.Describe(time.Now()))
		}
		return text
	}
	status, err := c.Status(ctx)
	must(t, err)
	summary, err := c.fleet(c.admit("wall", fleetapi.RoleRead)).Summary(ctx)
	must(t, err)
	got, want := describe(summary.Applications), describe(status.Applications())
	if got != want || !strings.HasPrefix(got, "shop [web.service] yes no ") || summary.FromRecords {
		t.Errorf("got the rows %q, from the records: %v; want those of the node: %q", got, summary.FromRecords, want)
	}
}

func TestOnlyAnAdminSeesPasswordsAndEachChangeHasItsAuthor(t *testing.T) {
	c := openTeam(t, node.Config{})
	admin, operator, reader := c.admit("ann", fleetapi.RoleAdmin), c.admit("ops", fleetapi.RoleOperate), c.admit("wall", fleetapi.RoleRead)
	ctx, client := t.Context(), c.fleet(admin)
	must(t, client.SetSecret(ctx, "key", []byte("hunter1")))
	var folder deploy.Folder
	for version := range 2 {
		var err error
		folder, err = deploy.Read(fstest.MapFS{
			"web.service":  {Data: fmt.Appendf(nil, "[Service]\nEnvironment=A=hunter2%d\nExecStart=/usr/bin/env B=hunter3 sleep 600\n[X-Fleet]\nHealthGrace=1ms\n", version)},
			"db.container": {Data: []byte("[Container]\nImage=db\nEnvironmentFile=db.env\n[X-Fleet]\nHealthCheck=true hunter4\n")},
			"db.env":       {Data: []byte("C=hunter5\n")},
		})
		must(t, err)
		must(t, client.PutUnit(ctx, fleetapi.NewUnit("db.container", folder.Units[0].File, record.Inactive)))
		plan, err := deploy.NewPlan(ctx, client, deploy.Folder{Units: folder.Units[1:]}, deploy.PlanOptions{})
		must(t, err)
		must(t, plan.Apply(ctx, client, deploy.WaitOptions{}))
	}
	for route := range leastRoles(t) {
		for _, name := range []string{"web.service", "db.container", "key"} {
			if strings.HasPrefix(route, "GET ") && !strings.Contains(route, "journal/") { // that one never ends
				_, _, text := c.send(reader, strings.ReplaceAll(route, "{}", name), "")
				if _, _, more := c.send(operator, strings.ReplaceAll(route, "{}", name)+"?ask=undo", ""); strings.Contains(text+more, "hunter") {
					t.Errorf("%s for %s shows a password:\n%s\n%s", route, name, text, more)
				}
			}
		}
	}
	if _, _, text := c.send(admin, "GET /fleet/v1/units/db.container", ""); !strings.Contains(text, "hunter5") {
		t.Errorf("an admin gets %s", text)
	}
	if _, err := deploy.NewPlan(ctx, c.fleet(reader), folder, deploy.PlanOptions{}); err == nil || !strings.Contains(err.Error(), "role admin") {
		t.Errorf("a plan from hidden files has the error %v", err)
	}

	for grace, want := range map[string]deploy.Outcome{"1ms": deploy.NoFile, "1s": deploy.Differs} {
		path := filepath.Join(t.TempDir(), "web.service")
		must(t, os.WriteFile(path, []byte("[Service]\nEnvironment=A=?\nExecStart=?\n[X-Fleet]\nHealthGrace="+grace+"\n"), 0o600))
		if got, err := deploy.Upload(ctx, c.fleet(operator), path, deploy.UploadOptions{}); err != nil || got.Outcome != want {
			t.Errorf("an operator's file with HealthGrace=%s has the outcome %q, %v", grace, got.Outcome, err)
		}
	}

	must(t, c.fleet(operator).SetDesiredState(ctx, "web.service", record.Loaded))
	c.send(operator, "POST /units/web.service", "action=launched")
	c.send(operator, "POST /machines/m1", "action=cordoned")
	must(t, client.DestroyUnit(ctx, "db.container"))
	_, err := client.Exec(ctx, "", "web.service", fleetapi.Exec{Command: unit.Command{Args: []string{"psql", "hunter6"}}})
	if err == nil || !strings.Contains(err.Error(), "cannot run commands") {
		t.Errorf("a command in a child process has the error %v", err)
	}
	_, err = c.Invite(ctx, time.Hour)
	must(t, err)
	grants, err := c.Grants(ctx)
	must(t, err)
	must(t, c.RemoveGrant(ctx, grants[1].Name))
	if left, err := c.Grants(ctx); err != nil || len(left) != 3 || len(grants) != 4 {
		t.Errorf("got the grants %v, and then %v, %v", grants, left, err)
	}
	events, err := c.fleet(reader).Events(ctx, time.Time{})
	must(t, err)
	history := ""
	for _, e := range events {
		if e.Kind == record.EventChange && strings.HasPrefix(e.Text, e.Author+" has ") {
			history += e.Text + "\n"
		}
	}
	if want := `^(the daemon on m1 has added the grant \w+ with the role \w+\n){3}grant ann has set the secret key
grant ann has created db.container as inactive, with the file \w+
grant ann has created web.service as launched, with the file \w+
grant ann has replaced the file \w+ of web.service with \w+
grant ops has stopped web.service
grant ops has started web.service
grant ops has cordoned m1
grant ann has destroyed db.container
grant ann has asked to run psql in web.service on m1
the daemon on m1 has made the join token (join-\w+)
the daemon on m1 has removed the join token (join-\w+)
$`; !regexp.MustCompile(want).MatchString(history) {
		t.Errorf("got the changes\n%swant\n%s", history, want)
	}
}

func TestARemovalEndsTheStreamsOfAGrant(t *testing.T) {
	c := openTeam(t, node.Config{})
	v, other := c.admit("ann", fleetapi.RoleRead), c.admit("bob", fleetapi.RoleRead)
	streams := []*http.Response{c.open(v, "GET /fleet/v1/events?follow=true", ""), c.open(v, "GET /fleet/v1/status?follow=true", ""), c.open(v, "GET /", "", "text/event-stream")}
	staying := c.open(other, "GET /fleet/v1/events?follow=true", "")
	defer staying.Body.Close()
	must(t, c.RemoveGrant(t.Context(), "ann"))
	for _, response := range streams {
		if _, err := io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
			t.Errorf("%s has status %d, and ends with %v", response.Request.URL, response.StatusCode, err)
		}
		response.Body.Close()
	}
	c.admit("ann", fleetapi.RoleRead)
	for seen := ""; strings.Count(seen, "added the grant ann") < 2; {
		part := make([]byte, 4096)
		n, err := staying.Body.Read(part)
		must(t, err)
		seen += string(part[:n])
	}
	if _, err := c.fleet(v).Units(t.Context()); err == nil || !strings.Contains(err.Error(), fleetapi.ErrNoGrant.Error()) {
		t.Errorf("after a new grant with its name, the old token gives %v", err)
	}
}

func TestAClientVerifiesTheClusterAndABrowserGetsYourCertificate(t *testing.T) {
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "page", "strake.example.com")
	c := openTeam(t, node.Config{PageCertificate: cert, PageKey: key})
	v := c.admit("ann", fleetapi.RoleRead)
	_, err := c.fleet(v).Units(t.Context())
	must(t, err)
	_, err = c.fleet(visitor{token: "G1." + strings.Repeat("A", 26) + v.token[29:]}).Units(t.Context())
	if _, hasAsked := errors.AsType[*fleetapi.Error](err); err == nil || hasAsked || !strings.Contains(err.Error(), "not a machine of the cluster") {
		t.Errorf("the grant of another cluster gives %v", err)
	}
	browser := authority.Client(t, "")
	browser.ServerName = "strake.example.com"
	conn, err := tls.Dial("tcp", strings.TrimPrefix(c.url, "https://"), browser)
	must(t, err)
	conn.Close()
}
