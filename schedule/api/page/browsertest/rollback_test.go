package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestADoubleClickAndASecondLoginRollBackOnce(t *testing.T) {
	ann, bob, c := openBrowser(t), openBrowser(t), startCluster(t, "cellar")
	p := page.New(page.Config{Registry: (*registry.Registry)(c.reg)})
	server := serve(t, delayFirstRollback(p))
	for name, b := range map[string]browser{"ann": ann, "bob": bob} {
		b.do(chromedp.Navigate(server.URL + "/login#" + p.NewCodeFor(name)))
		b.click("Log in")
		b.read("Log out")
	}
	good := c.deploy(1)
	ann.click("shop")
	ann.read("Release 1 succeeded")
	c.deploy(2)
	ann.read("Release 2 succeeded .* apply by <b>ci</b> web@1.service, web@2.service Diff of release 2 Release 1")
	ann.unfold("Diff of release 2")
	ann.read(`-Environment=VERSION=1 \+Environment=VERSION=2`)
	ann.checkLooks("releases")

	// Both ways lead to one question, which covers all replicas.
	const question = `Roll shop back to release 1\? These units restart: web@1.service, web@2.service\. The data does not go back.* -Environment=VERSION=2`
	ann.click("Roll back to 1")
	ann.read(question)
	ann.checkLooks("rollback")
	bob.clickIn("//section[@id='units']", "web@2.service")
	bob.click("Undo rollout")
	bob.read(question)

	const refusal = "This request has changed nothing: .* ann has made release 3 of shop"
	ann.doubleClick("Roll back")
	ann.read("Release 3 succeeded .* rollback by ann back to 1")
	bob.click("Roll back")
	bob.read(refusal)

	if got := must(c.reg.History(t.Context(), "shop")).Present().Number; got != 3 {
		t.Errorf("got release %d, want 3", got)
	}
	for _, want := range good {
		if got := must(c.reg.Unit(t.Context(), want.Name)); got.Hash != want.Hash {
			t.Errorf("%s has the file\n%s\nwant\n%s", got.Name, got.File, want.File)
		}
	}
}

// deploy commits a release of shop with two replicas, and returns these.
func (c *cluster) deploy(number int) (units []record.Unit) {
	file := service(fmt.Sprintf("Environment=VERSION=%d\nExecStart=/bin/sleep 1000\n[X-Fleet]\nHealthGrace=100ms\n", number))
	for _, name := range []string{"web@1.service", "web@2.service"} {
		units = append(units, record.Unit{Name: name, File: file, Hash: file.Hash(), DesiredState: record.Launched, OwnApplication: "shop"})
	}
	must(c.reg.Commit(c.Context(), release.Request{Application: "shop", Seen: number - 1, Cause: record.ByApply, Author: "<b>ci</b>", Put: units}))
	return units
}

// delayFirstRollback carries out the first rollback, but holds its answer until the browser has sent another request.
func delayFirstRollback(p *page.Page) http.Handler {
	var first sync.Once
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isFirst := false
		if r.Method == http.MethodPost && strings.HasPrefix(r.URL.Path, "/applications/") {
			first.Do(func() {
				isFirst = true
				p.ServeHTTP(httptest.NewRecorder(), r)
			})
		}
		if !isFirst {
			p.ServeHTTP(w, r)
			return
		}
		select {
		case <-r.Context().Done():
		case <-time.After(20 * time.Second):
			http.Error(w, "the browser has sent no second request", http.StatusGatewayTimeout)
		}
	})
}

// doubleClick clicks the button with a label twice. The page has the timer, because no script starts while a page loads.
func (b browser) doubleClick(label string) {
	b.Helper()
	await(b, "to click "+label+" twice", fmt.Sprintf(`{
		const e = document.evaluate("//button[. = '%s']", document).iterateNext();
		e.scrollIntoView();
		setTimeout(() => e.click());
		setTimeout(() => e.click(), 500);
		true
	}`, label), func(ok bool) bool { return ok })
}
