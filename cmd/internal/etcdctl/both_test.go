package etcdctl

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

var withEtcd34 = flag.Bool("etcd34", false, "also test etcdctl 3.4 with etcd 3.4")

// TestBothToolsSayTheSameOfBothServers runs the same transcripts with Strake's etcdctl and with
// etcdctl 3.4, each with both servers. The output must be identical. It skips the programs of
// etcd 3.4 if they are not installed. To update the transcripts from the output of etcd 3.4, run
// only the subtest "etcdctl 3.4 and etcd 3.4", with "-args -etcd34 -rewrite". Directives:
//
//	sh      run each line in a shell; $B is the store index at the start of the file;
//	        prints stdout, stderr with "E|" in front, and the exit status if it is not 0
//	B       set $B to the present store index
//
// The output shows indexes as B+n, and placeholders for URLs, IDs and times.
func TestBothToolsSayTheSameOfBothServers(t *testing.T) {
	t.Parallel()
	ours, err := exec.LookPath("etcdctl") // testscript.Main has put our program first on PATH
	if err != nil {
		t.Fatal(err)
	}
	for _, tool := range []struct {
		name, path string
		missing    string
	}{
		{"our etcdctl", ours, ""},
		{"etcdctl 3.4", etcd34("etcdctl", ours), "etcdctl 3.4 is not on PATH: not tested with it"},
	} {
		for _, server := range []struct {
			name, path string
			flags      []string
			missing    string
		}{
			{"our etcd", ourServer, nil, ""},
			{"etcd 3.4", etcd34("etcd", ""), []string{"--enable-v2=true", "--log-level=error"}, "etcd 3.4 is not on PATH: not tested against it"},
		} {
			t.Run(tool.name+" and "+server.name, func(t *testing.T) {
				t.Parallel()
				switch {
				case testing.Short() && (tool.path != ours || server.path != ourServer):
					t.Skip("etcd 3.4 is not tested with -short")
				case tool.path == "":
					t.Skip(tool.missing)
				case server.path == "":
					t.Skip(server.missing)
				case tool.path != ours && server.path != ourServer && !*withEtcd34:
					t.Skip("needs -etcd34")
				}
				datadriven.Walk(t, "testdata/both", func(t *testing.T, path string) {
					t.Parallel()
					s := startSession(t, tool.path, server.path, server.flags)
					datadriven.RunTest(t, path, s.run)
				})
			})
		}
	}
}

// etcd34 returns the path of a program of etcd 3.4 on PATH, or "" if there is none. It skips the
// path ours, where Strake's program is.
func etcd34(name, ours string) string {
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		path := filepath.Join(dir, name)
		if path == ours {
			continue
		}
		cmd := exec.Command(path, "--version")
		cmd.Env = append(os.Environ(), "ETCDCTL_API=2")
		if out, err := cmd.Output(); err == nil && regexp.MustCompile(`(?i)^(etcd|etcdctl) version: 3\.4\.`).Match(out) {
			return path
		}
	}
	return ""
}

// session runs one transcript with one of the etcdctl programs and a new server.
type session struct {
	url, peer, id string
	dir           string // working directory of the commands; dir/bin contains etcdctl
	base          uint64 // store index that the transcript calls $B or B
	client        *client.Client
}

func startSession(t *testing.T, tool, server string, flags []string) *session {
	s := &session{url: freeURL(t), peer: freeURL(t), dir: t.TempDir()}
	startServer(t, server, filepath.Join(s.dir, "default.etcd"), s.url, s.peer, flags...)
	if err := os.Mkdir(filepath.Join(s.dir, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(tool, filepath.Join(s.dir, "bin", "etcdctl")); err != nil {
		t.Fatal(err)
	}
	var err error
	if s.client, err = client.New(client.Config{Endpoints: []string{s.url}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.client.Close)
	s.id = waitReady(t, s.client)
	s.base = s.index(t)
	return s
}

// startServer starts a new cluster with one member.
func startServer(t *testing.T, server, dataDir, url, peer string, flags ...string) *proctest.Process {
	t.Helper()
	return proctest.Start(t, exec.Command(server, append([]string{
		"--data-dir", dataDir,
		"--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--initial-cluster", "default=" + peer,
	}, flags...)...), nil)
}

// freeURL returns an unused URL.
func freeURL(t *testing.T) string { return proctest.FreeURLs(t, 1)[0] }

// waitReady waits until a server has published its client URLs and the cluster version, and
// returns its ID. etcd 3.4 can publish either one first.
func waitReady(t *testing.T, c *client.Client) (id string) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		members, err := c.Members(t.Context())
		_, leaderErr := c.Leader(t.Context())
		_, readErr := c.Get(t.Context(), "/", kv.GetOptions{Quorum: true})
		versionErr := versionDecided(c.Endpoints()[0])
		if err := errors.Join(err, leaderErr, readErr, versionErr); err == nil && len(members) == 1 && len(members[0].ClientURLs) == 1 {
			return fmt.Sprintf("%x", members[0].ID)
		} else if time.Since(start) > time.Minute {
			t.Fatalf("the server is not ready: %v, members %v", err, members)
		}
	}
}

func versionDecided(endpoint string) error {
	resp, err := http.Get(endpoint + "/version")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err == nil && bytes.Contains(b, []byte("not_decided")) {
		err = fmt.Errorf("version %s", b)
	}
	return err
}

func (s *session) index(t *testing.T) uint64 {
	ev, err := s.client.Get(t.Context(), "/", kv.GetOptions{Quorum: true})
	if err != nil {
		t.Fatal(err)
	}
	return ev.Index
}

// run runs one directive.
func (s *session) run(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "B":
		s.base = s.index(t)
		return ""
	case "sh":
		var b strings.Builder
		for line := range strings.SplitSeq(d.Input, "\n") {
			s.shell(t, &b, line)
		}
		return b.String()
	}
	d.Fatalf(t, "unknown directive %s", d.Cmd)
	return ""
}

// shellTimeout is the time limit of a command.
const shellTimeout = time.Minute

func (s *session) shell(t *testing.T, b *strings.Builder, line string) {
	ctx, cancel := context.WithTimeout(t.Context(), shellTimeout)
	defer cancel()
	if strings.HasSuffix(t.Name(), "/auth") { // on a busy host, bcrypt takes longer than the client waits by default
		line = strings.ReplaceAll(line, "etcdctl ", "etcdctl --timeout 20s --total-timeout 40s ")
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "PATH="+filepath.Join(s.dir, "bin")+":"+os.Getenv("PATH"),
		"ETCDCTL_API=2", "ETCDCTL_ENDPOINTS="+s.url, "URL="+s.url, "ID="+s.id, "PEER="+s.peer, fmt.Sprint("B=", s.base))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	b.WriteString(s.normal(stdout.String()))
	for l := range strings.Lines(s.normal(stderr.String())) {
		if !strings.HasPrefix(l, "stty: ") { // etcdctl 3.4 runs stty even without a terminal
			b.WriteString("E|" + l)
		}
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		fmt.Fprintf(b, "exit %d\n", exit.ExitCode())
	} else if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
}

var (
	indexes = regexp.MustCompile(`(\[|Index: |Index":|/0{10,}|!= |waitIndex=)(\d+)\b`)
	times   = regexp.MustCompile(`"expiration":"[^"]*"`)
	ttls    = regexp.MustCompile(`(TTL: |"ttl":)9\d\d\b`)
	blanks  = regexp.MustCompile(` +\n`)
	roles   = regexp.MustCompile(`(?m)^Roles: +`)
	newID   = regexp.MustCompile(`with ID [0-9a-f]{8,16}`)
)

// normal replaces values that change from run to run.
func (s *session) normal(out string) string {
	out = strings.NewReplacer(s.url, "$URL", s.peer, "$PEER", s.id, "$ID", s.dir, "$DIR").Replace(out)
	out = indexes.ReplaceAllStringFunc(out, func(m string) string {
		parts := indexes.FindStringSubmatch(m)
		n, err := strconv.ParseUint(parts[2], 10, 64)
		if err != nil || n < s.base || n > s.base+1000 {
			return m
		}
		return fmt.Sprintf("%sB+%d", parts[1], n-s.base)
	})
	out = times.ReplaceAllString(out, `"expiration":"T"`)
	out = ttls.ReplaceAllString(out, "${1}1000")
	out = newID.ReplaceAllString(out, "with ID NEW")
	out = roles.ReplaceAllString(out, "Roles: ") // etcdctl 3.4 prints more spaces
	out = blanks.ReplaceAllString(out, "\n")
	return out
}
