package browsertest

import (
	"context"
	"flag"
	"fmt"
	"io"
	"iter"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/process"
)

var screenshots = flag.String("screenshots", "", "directory for pictures of the pages")

func TestAnOperatorFindsAndFixesProblems(t *testing.T) {
	b, c := openBrowser(t), startCluster(t, "cellar", "attic")
	p := page.New(page.Config{
		Registry: (*registry.Registry)(c.reg), Journal: c, Readers: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
		Expected: func() []record.Machine { return c.machines },
		Reboots: func(context.Context) ([]page.RebootGroup, error) {
			return []page.RebootGroup{{Slots: 1, Holders: []string{c.machines[1].ID}}}, nil
		},
	})
	server := serve(t, p)

	b.do(chromedp.Navigate(server.URL))
	b.read("Read-only", "Everything runs as desired", "attic open 10.0.0.2 .*? CPU unknown none reserved .*? No units", "No units", "default 1 of 1 taken attic")

	// The page follows the cluster without a reload.
	input := filepath.Join(t.TempDir(), "input")
	must(0, os.WriteFile(input, []byte("listening\n"), 0o600))
	web := "ExecStart=/usr/bin/tail -f " + input + "\n[X-Fleet]\nPrefer=hostname=cellar\nHealthGrace=100ms\n"
	c.start("web@1.service", web)
	c.start("render.service", "ExecStart=/bin/true\n[X-Fleet]\nMachineMetadata=gpu=yes\n")
	c.start("nightly_export_of_all_the_orders_to_the_accounting_system.service", "ExecStart=/bin/false\n")
	b.read(`web@1.service launched active \(running\) on cellar`, `system.service: failed on \w+: exit-code`, "render.service: no machine can run it; .*gpu")
	b.click("render.service")
	b.read("cannot be placed: 2 machines considered", "on cellar, if gpu were yes", "Log in to read the journal")
	if n := must(chromedp.Run(b.ctx, chromedp.Evaluate[int](`document.querySelectorAll("button").length`))); n > 0 {
		t.Errorf("the page has %d buttons before the login", n)
	}

	b.click("Log in")
	b.read("to get a code")
	b.do(chromedp.SendKeys(chromedp.CSS("input[name=code]"), "guess\r"))
	b.read("The code is wrong")
	b.checkLooks("login")
	b.do(chromedp.Navigate("about:blank"), chromedp.Navigate(server.URL+"/login#"+p.NewCode()))
	b.click("Log in")
	b.read("Log out", "cannot be placed: 2 machines considered") // the page that has led to the login

	b.click("Strake")
	b.click("web@1.service")
	b.read("Journal .*tail: listening")
	file := must(os.OpenFile(input, os.O_APPEND|os.O_WRONLY, 0))
	defer file.Close()
	must(file.WriteString("GET /<b>bold</b>\n"))
	b.read("tail: GET /<b>bold</b>")
	b.do(chromedp.SendKeys(chromedp.CSS("#journal input"), "<b>\r"))
	b.read(`Journal all machines cellar \w+ \d+ [\d:]+ cellar tail: GET /<b>bold</b> 1 line matches "<b>" .*? The last hour`)
	b.click("Restart")
	b.read(`Restart web@1.service\? web@1.service stops, and starts again.`)
	b.click("Restart")
	b.read("has restarted web@1.service", `active \(running\) on cellar.*Journal .*The last hour`)
	b.click("Stop")
	b.read(`Stop web@1.service\? web@1.service stays stopped until you start it. It stops on cellar.`)
	b.click("Cancel")
	b.read(`active \(running\) on cellar`)
	b.click("Stop")
	b.click("Stop")
	b.read(`inactive \(dead\) on cellar`)
	b.click("Start")
	b.read(`active \(running\) on cellar`)

	must(0, c.reg.RollOut(t.Context(), "web@1.service", service("Environment=VERSION=2\n"+web)))
	b.read(`Last rollout complete .*\+Environment=VERSION=2`)
	b.checkLooks("unit")
	b.click("Undo rollout")
	b.read(`restarts with its previous file.* -Environment=VERSION=2`)
	b.checkLooks("undo")
	b.click("Undo")
	b.read(`Last rollout complete .* -Environment=VERSION=2 .* Unit file \[Service\] ExecStart`)

	b.click("Strake")
	b.unfold("1 rollout")
	b.read("Last rollout of .*web@1.service complete")
	must(0, c.reg.SetApplication(t.Context(), "web@1.service", "shop"))
	b.read("In no application .*render.service .* shop web@1.service launched")
	b.do(chromedp.SendKeys(chromedp.CSS("#filter"), "SHOP cellar\r"))
	b.read(`Verdict shop web@1.service launched active \(running\) on cellar working Reboot slots`)
	b.clickIn("//article[.//h3 = 'cellar']", "Drain")
	b.read(`Drain cellar\? .* These units restart on other machines.*web@1.service`)
	b.checkLooks("drain")
	b.click("Drain")
	await(b, "the card of cellar", `document.querySelector(":target h3").innerText`, func(name string) bool { return name == "cellar" })
	b.read("cellar drained 10.0.0.1 .*? The drain is complete", `web@1.service launched active \(running\) on attic`)
	b.click("shop")
	// The program may print its lines before its supervisor reports the start.
	b.read(`Journal all machines attic cellar \(earlier\) (\w+ \d+ [\d:]+ attic web@1.service: (listening|GET \S+) )*\w+ \d+ [\d:]+ attic web@1.service: Started`)
	must(0, c.reg.SetMachineState(t.Context(), c.machines[0].ID, schedule.Open))
	must(0, c.reg.SetMachineState(t.Context(), c.machines[1].ID, schedule.Draining))
	b.read(`attic web@1.service: listening .* cellar web@1.service: listening`) // the open journal follows the unit
	b.click("Strake")
	must(0, c.agents[0].Shutdown(t.Context()))
	b.read("Problem: cellar is down", "cellar down 10.0.0.1")
	b.checkLooks("cluster")

	b.click("Log out")
	b.read("Read-only")
	await(b, "the script of the page", `document.readyState === "complete"`, func(ok bool) bool { return ok })
	server.Config.Close()
	b.read("Disconnected from this machine")
}

func serve(t *testing.T, p http.Handler) *httptest.Server {
	server := httptest.NewUnstartedServer(p)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(func() { server.Config.Close() })
	return server
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

type browser struct {
	*testing.T
	ctx context.Context
}

func openBrowser(t *testing.T) browser {
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("needs chromium")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewExecAllocator(ctx, append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.NoSandbox, chromedp.IgnoreCertErrors, chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	return browser{t, ctx}
}

func (b browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.Helper()
	if err := chromedp.Do(b.ctx, steps...); err != nil {
		b.Fatal(err)
	}
}

// await evaluates a script until the result is accepted. Scripts fail while a page loads.
func await[T any](b browser, what, script string, accept func(T) bool) T {
	b.Helper()
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		got, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](script))
		if err == nil && accept(got) {
			return got
		}
		if time.Since(start) > 30*time.Second {
			b.Fatalf("want %s, got %v, error %v", what, got, err)
		}
	}
}

// read waits until the visible text matches each pattern.
func (b browser) read(patterns ...string) {
	b.Helper()
	for _, pattern := range patterns {
		await(b, pattern, `document.body.innerText.replace(/\s+/g, " ")`, regexp.MustCompile(pattern).MatchString)
	}
}

func (b browser) click(label string) { b.Helper(); b.clickIn("", label) }

// clickIn clicks the link or button with a label, inside the element that an XPath selects.
func (b browser) clickIn(parent, label string) {
	b.Helper()
	await(b, "to click "+label, fmt.Sprintf(`{
		const e = document.evaluate("%s//*[self::a or self::button][. = '%s']", document).iterateNext();
		e.scrollIntoView();
		const r = e.getClientRects()[0], hit = document.elementFromPoint(r.x + r.width/2, r.y + r.height/2);
		document.readyState === "complete" && e.contains(hit) && (window.clicked = true, hit.click(), true)
	}`, parent, label), func(ok bool) bool { return ok })
	await(b, "the page after "+label, "!window.clicked", func(ok bool) bool { return ok })
}

// checkLooks checks on a phone and a desktop, in light and dark mode, that nothing sticks out of the
// screen, and that all text has the contrast that WCAG AA requires.
func (b browser) checkLooks(name string) {
	b.Helper()
	for _, width := range []int64{360, 390, 1280} {
		for _, scheme := range []string{"dark", "light"} {
			b.do(chromedp.EmulateViewport(width, 700, chromedp.EmulateMobile))
			must(chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
			}))
			view := fmt.Sprintf("%s-%d-%s", name, width, scheme)
			await(b, "no flaws in "+view, fmt.Sprintf("(%s)(%d, %v)", findFlaws, width, scheme == "dark"), func(flaws []string) bool { return len(flaws) == 0 })
			if *screenshots != "" {
				must(0, os.WriteFile(filepath.Join(*screenshots, view+".png"), must(chromedp.Run(b.ctx, chromedp.FullScreenshot(100))), 0o644))
			}
		}
	}
}

const findFlaws = `(width, dark) => {
	const luminance = (color) => color.match(/\d+/g).reduce((sum, n, i) => sum + [.2126, .7152, .0722][i] * (n/255) ** 2.2, .05);
	const background = (e, color = getComputedStyle(e).backgroundColor) => color.startsWith("rgba") ? background(e.parentElement) : color;
	return [...document.querySelectorAll("body *")].filter((e) => e.checkVisibility()).flatMap((e) => {
		const ratio = luminance(getComputedStyle(e).color) / luminance(background(e));
		if ((dark ? ratio : 1/ratio) < 4.5) return "low contrast: " + e.innerText;
		if (width < 640 && e.matches("header :is(a, button)") && e.offsetHeight < 44) return "too small for a finger: " + e.innerText;
		if (width < 640 && e.matches("td:not([colspan], [data-label])") && e.innerText) return "no column title: " + e.innerText;
		if (e.matches(".advice") && getComputedStyle(e, "::first-letter").textTransform !== "none") return "changes a name: " + e.innerText;
		if (e.getBoundingClientRect().right > width || e.scrollWidth > width) return "too wide: " + e.innerText;
		return [];
	});
}`

// cluster runs units as processes.
type cluster struct {
	*testing.T
	reg      *recordstore.Registry
	machines []record.Machine
	agents   []*agent.Agent
	runners  map[string]unit.Runner // by machine ID
}

func startCluster(t *testing.T, names ...string) *cluster {
	c, ctx := &cluster{T: t, reg: recordstore.New(memory.New(), recordstore.Config{}), runners: map[string]unit.Runner{}}, t.Context()
	var running sync.WaitGroup
	for i, name := range names {
		m := record.Machine{
			ID: strings.Repeat(fmt.Sprint(i+1), 32), PublicIP: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}),
			Facts: map[string]string{"hostname": name}, Metadata: map[string]string{"disk": "ssd"},
		}
		runner := must(process.Open(ctx, process.Config{}))
		t.Cleanup(func() { runner.Close(context.Background()) })
		a := must(agent.New(agent.Config{Registry: (*registry.Registry)(c.reg), Runner: runner, Machine: m}))
		running.Go(func() { _ = a.Run(ctx) })
		c.machines, c.agents, c.runners[m.ID] = append(c.machines, m), append(c.agents, a), runner
	}
	running.Go(func() {
		_ = must(engine.New(engine.Config{Registry: (*registry.Registry)(c.reg), MachineID: "engine"})).Run(ctx)
	})
	t.Cleanup(running.Wait)
	return c
}

func service(text string) *unit.File { return must(unit.Parse([]byte("[Service]\n" + text))) }

func (c *cluster) start(name, text string) {
	must(0, c.reg.CreateUnit(c.Context(), name, service(text), record.Launched))
}

func (c *cluster) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return c.runners[machine].Journal(ctx, name, opts)
}
