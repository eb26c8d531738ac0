//go:build linux && soak

package machines_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/certtest"
)

var comparedRelease = flag.String("release", lastRelease, "commit that the comparisons measure, too; empty for none")

// The rows of TestMeasureADeploy.
const (
	rowFirst        = "first deploy, until the command ends"
	rowUpdate       = "update of web and cache, until the command ends"
	rowAnswers      = "update of web and cache, until the new version answers"
	rowChain        = "update of web and the app that it depends on, until the command ends"
	rowChainAnswers = "update of web and the app that it depends on, until both answer"
	rowRequests     = "HTTPS requests a second"
)

// TestMeasureADeploy compares Strake with Docker Compose and Caddy, and with its last release. Each has one machine
// with default settings, and the project of testdata/deploy.txtar. They take turns in each of three rounds. The flag
// -measure is the length of a round of requests. The test needs docker-compose, caddy and wrk in PATH.
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -tags soak -v -timeout 1h -run MeasureADeploy -measure 10s
//
// With "-run MeasureADeploy/https" or "-run MeasureADeploy/deploy", it measures only these rows.
func TestMeasureADeploy(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	c := bootContest(t)
	t.Run("deploy", func(t *testing.T) {
		for round := range 3 {
			for _, who := range c.contenders {
				c.measureDeploy(t, who, fmt.Sprint("shop", round))
			}
		}
	})
	t.Run("https", func(t *testing.T) {
		for _, who := range c.contenders {
			c.deploy(t, who, "shop", versions{web: 1, app: 1, cache: 1})
		}
		time.Sleep(settleTime)
		for range 3 {
			for _, who := range c.contenders {
				c.measureRequests(t, who)
			}
		}
	})
	c.print(t)
}

// settleTime keeps the end of one step, such as the first start of PostgreSQL, out of the next measurement.
const settleTime = 3 * time.Second

// A contest has a machine for each contender, and one for the clients.
type contest struct {
	contenders []*contender // the peer comes first
	authority  *certtest.Authority
	clientHost *netlab.Host
	client     *machinelab.Machine
}

type contender struct {
	name    string
	script  string // has the functions prepare, up and down
	machine *machinelab.Machine
	host    *netlab.Host
	results map[string][]float64 // by row
}

func (who *contender) call(t *testing.T, command string) {
	t.Helper()
	if out, err := runLimited(t, who.machine, "bash", "cd /root; . ./"+who.script+"; "+command); err != nil {
		t.Fatalf("%s: %v\n%s", who.name, err, out)
	}
}

func (who *contender) record(t *testing.T, row string, value float64) {
	t.Logf("%s: %s: %.2f", who.name, row, value)
	who.results[row] = append(who.results[row], value)
}

func bootContest(t *testing.T) *contest {
	c := &contest{authority: certtest.New(t)}
	c.contenders = []*contender{{name: "Docker Compose and Caddy", script: "docker.sh"}, {name: "Strake", script: "strake.sh"}}
	adjust := map[string]func(*machinelab.Config){"m1": withPeers(t)}
	if *comparedRelease != "" {
		c.contenders = append(c.contenders, &contender{name: "Strake " + *comparedRelease, script: "strake.sh"})
		adjust["m3"] = withRelease(t, *comparedRelease)
	}
	cert, key := c.authority.Issue(t, "shop", shopName)
	s := newSite(t, len(c.contenders), func(config *machinelab.Config) {
		withImages(t)(config)
		for name, path := range map[string]string{"/root/cert.pem": cert, "/root/key.pem": key} {
			text, err := os.ReadFile(path)
			ok(t, err)
			config.Files[name] = machinelab.File{Content: string(text)}
		}
		if more := adjust[config.Name]; more != nil {
			more(config)
		}
	})
	for i, who := range c.contenders {
		who.machine = s.machines[i]
		who.host = s.hosts[i]
		who.results = map[string][]float64{}
		(&site{T: t, machines: s.machines[i : i+1]}).unpack("deploy.txtar")
		who.call(t, "prepare")
	}
	var err error
	c.clientHost, err = s.network.AddHost("client")
	ok(t, err)
	c.client = boot(t, machinelab.Config{Name: "client", Host: c.clientHost}) // it has the programs of the host
	return c
}

// withPeers gives a machine Docker Compose and Caddy.
func withPeers(t *testing.T) func(*machinelab.Config) {
	return func(c *machinelab.Config) {
		for _, name := range []string{"docker-compose", "caddy"} {
			path, err := exec.LookPath(name)
			ok(t, err)
			c.Programs["/usr/bin/"+name] = path
		}
		c.Files["/etc/docker/daemon.json"] = machinelab.File{Content: `{"data-root": "/var/lib/containers/docker", "dns": ["10.77.0.1"]}`}
	}
}

func (c *contest) measureDeploy(t *testing.T, who *contender, project string) {
	ends, _ := c.deploy(t, who, project, versions{web: 1, app: 1, cache: 1})
	who.record(t, rowFirst, ends.Seconds())
	time.Sleep(settleTime)
	ends, answers := c.deploy(t, who, project, versions{web: 2, app: 1, cache: 2})
	who.record(t, rowUpdate, ends.Seconds())
	who.record(t, rowAnswers, answers.Seconds())
	time.Sleep(settleTime)
	ends, answers = c.deploy(t, who, project, versions{web: 3, app: 2, cache: 2})
	who.record(t, rowChain, ends.Seconds())
	who.record(t, rowChainAnswers, answers.Seconds())
	who.call(t, "down "+project)
}

// versions has the value of a variable of each service that changes.
type versions struct{ web, app, cache int }

// deploy returns the times until the command has ended, and until web and app answer with their versions.
func (c *contest) deploy(t *testing.T, who *contender, project string, v versions) (ends, answers time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	begin := time.Now()
	answered := make(chan time.Time, 1)
	go func() { answered <- c.awaitPage(ctx, t, who, fmt.Sprintf("web=%d app=%d", v.web, v.app)) }()
	who.call(t, fmt.Sprintf("printf '%%s\\n' WEB=%d APP=%d CACHE=%d >shop/.env; up %s", v.web, v.app, v.cache, project))
	ends = time.Since(begin)
	at := <-answered
	if at.IsZero() {
		t.Fatalf("%s: the versions %+v do not answer", who.name, v)
	}
	return ends, at.Sub(begin)
}

// awaitPage returns when the site has first answered with a text, or zero if ctx ends. It sends a request every 25 ms,
// also while others are open. So a request that hangs does not delay the result.
func (c *contest) awaitPage(ctx context.Context, t *testing.T, who *contender, want string) time.Time {
	transport := &http.Transport{
		TLSClientConfig:   c.authority.Client(t, ""),
		ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return c.clientHost.DialContext(ctx, network, who.host.Addr().String()+":443")
		},
	}
	defer transport.CloseIdleConnections()
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan time.Time, 1)
	for ticks := time.Tick(25 * time.Millisecond); ; {
		select {
		case <-ctx.Done():
			return time.Time{}
		case at := <-found:
			return at
		case <-ticks:
		}
		requests.Go(func() {
			if readFrontPage(ctx, transport) != want {
				return
			}
			select {
			case found <- time.Now():
			default:
			}
		})
	}
}

// readFrontPage returns the front page, or "" after an error.
func readFrontPage(ctx context.Context, transport http.RoundTripper) string {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+shopName, nil) // the URL is valid
	response, err := transport.RoundTrip(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	page, _ := io.ReadAll(response.Body) // a part of the page matches nothing
	return string(page)
}

// measureRequests lets 32 clients fetch 4 KB, each over one connection with HTTP/1.1. No request may fail.
func (c *contest) measureRequests(t *testing.T, who *contender) {
	write(t, c.client, "/etc/hosts", who.host.Addr().String()+" "+shopName+"\n")
	out := run(t, c.client, fmt.Sprintf("wrk -t 1 -c 32 -d %.0fs https://%s/4k", measure.Seconds(), shopName))
	rate := regexp.MustCompile(`Requests/sec: +(\S+)`).FindStringSubmatch(out)
	if rate == nil || strings.Contains(out, "Non-2xx") || strings.Contains(out, "Socket errors") {
		t.Fatalf("%s: got failed requests:\n%s", who.name, out)
	}
	who.record(t, rowRequests, number(t, rate[1]))
	time.Sleep(time.Second) // for the journal
}

// print prints the medians, their ranges, and their ratios to the peer.
func (c *contest) print(t *testing.T) {
	table := tabwriter.NewWriter(t.Output(), 0, 0, 3, ' ', 0)
	for _, who := range c.contenders {
		fmt.Fprint(table, "\t", who.name)
	}
	for _, row := range []string{rowFirst, rowUpdate, rowAnswers, rowChain, rowChainAnswers, rowRequests} {
		if slices.ContainsFunc(c.contenders, func(who *contender) bool { return len(who.results[row]) < 3 }) {
			continue
		}
		format, unit := "%.2f", "s"
		if row == rowRequests {
			format, unit = "%.0f", "requests"
		}
		fmt.Fprint(table, "\n", row)
		peer := slices.Sorted(slices.Values(c.contenders[0].results[row]))[1]
		for _, who := range c.contenders {
			values := slices.Sorted(slices.Values(who.results[row]))
			fmt.Fprintf(table, "\t%s, ratio %.2f", spread(values, format, unit), values[1]/peer)
		}
	}
	fmt.Fprintln(table)
	ok(t, table.Flush())
}
