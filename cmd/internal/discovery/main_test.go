package discovery

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv/client"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"discovery": Main})
}

func TestFlags(t *testing.T) {
	testscript.Run(t, testscript.Params{Dir: "testdata/script"})
}

var serving = regexp.MustCompile(`msg=serving addr=(\S+)`)

// start runs the program until the test ends, and returns its URL.
func start(t *testing.T, args ...string) string {
	t.Helper()
	p := proctest.Start(t, proctest.Self("discovery", append(args, "-a", "127.0.0.1:0")...), serving)
	t.Cleanup(func() { p.Stop(t, syscall.SIGTERM) })
	return "http://" + p.Ready(t)
}

func get(t *testing.T, url string) string {
	t.Helper()
	resp, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %s, %v", url, resp.Status, b, err)
	}
	return string(b)
}

// newToken creates a token and returns its URL. The URL in the response of the service must begin
// with public.
func newToken(t *testing.T, service, public string) string {
	t.Helper()
	token, ok := strings.CutPrefix(get(t, service+"/new?size=3"), public)
	if !ok {
		t.Fatalf("the URL of a new token does not begin with %s", public)
	}
	return service + token
}

func TestTokensAreStoredLocallyOrInACluster(t *testing.T) {
	own := start(t, "--data-dir", t.TempDir(), "-h", "https://here")
	other := start(t, "--host=https://there/", "--etcd", own+"/nowhere")
	token := newToken(t, own, "https://here")
	if got := get(t, token+"/_config/size"); !strings.Contains(got, `"value":"3"`) {
		t.Errorf("the size is %s", got)
	}
	if got := get(t, own+"/health"); got != "OK" {
		t.Errorf("health is %s", got)
	}
	if got := get(t, own+"/metrics"); !strings.Contains(got, "go_goroutines") {
		t.Errorf("metrics are %s", got)
	}
	resp, err := http.Get(other + "/new")
	if err != nil || resp.StatusCode != http.StatusBadRequest {
		t.Errorf("without a store /new answers %v, %v", resp.Status, err)
	}
	resp.Body.Close()
}

func TestEtcd34FindsItsMembersWithAToken(t *testing.T) {
	etcd, err := exec.LookPath("etcd")
	if err != nil {
		t.Skip("needs etcd")
	}
	service := start(t, "--data-dir", t.TempDir())
	token := newToken(t, service, service)
	urls := proctest.FreeURLs(t, 6)
	var endpoints []string
	for i := range 3 {
		peer, clients := urls[2*i], urls[2*i+1]
		cmd := exec.Command(etcd, "--name", fmt.Sprintf("n%d", i), "--data-dir", t.TempDir(), "--discovery", token,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--listen-client-urls", clients, "--advertise-client-urls", clients,
			"--heartbeat-interval=20", "--election-timeout=200", "--log-outputs=stderr")
		proctest.Start(t, cmd, nil)
		endpoints = append(endpoints, clients)
	}
	c, err := client.New(client.Config{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range endpoints {
		for {
			if healthy, err := c.Healthy(t.Context(), e); err == nil && healthy {
				break
			}
			select {
			case <-t.Context().Done():
				t.Fatal("the test ended first")
			case <-time.After(20 * time.Millisecond):
			}
		}
	}
	if got := get(t, token); strings.Count(got, "http://127.") != 3 {
		t.Errorf("the token holds %s", got)
	}
}

func TestTheServiceIsHealthyAtTheLoggedAddress(t *testing.T) {
	cmd := proctest.Self("discovery", "--data-dir", t.TempDir(), "-a", "127.0.0.1:0")
	p := proctest.Start(t, cmd, regexp.MustCompile(`msg=serving addr=(\S+)`))
	addr := p.Ready(t) // waits for this line in the log
	if got := get(t, "http://"+addr+"/health"); strings.TrimSpace(got) != "OK" {
		t.Errorf("/health: got %q, want OK", got)
	}
	p.Stop(t, syscall.SIGTERM)
}
