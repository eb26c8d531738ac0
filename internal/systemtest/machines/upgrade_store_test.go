//go:build linux

package machines_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
)

// A plainMember is a process of etcd on the loopback interface.
type plainMember struct {
	args    []string
	url     string
	process *exec.Cmd
}

func (m *plainMember) start(t *testing.T, program string, args ...string) {
	m.process = exec.CommandContext(t.Context(), program, slices.Concat(m.args, args)...)
	m.process.Stderr = t.Output()
	ok(t, m.process.Start())
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	ok(t, wait.Until(ctx, func() error { _, err := m.send(ctx, "GET", "/version", ""); return err }))
}

func (m *plainMember) kill() {
	_ = m.process.Process.Kill() // it may have ended
	_ = m.process.Wait()
}

func (m *plainMember) send(ctx context.Context, method, path, body string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, method, m.url+path, strings.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err
}

// writeAtRandom sends a write of the v2 or the v3 API.
func (m *plainMember) writeAtRandom(ctx context.Context, random *rand.Rand) {
	dir := fmt.Sprint("/d", random.IntN(3))
	key := fmt.Sprint(dir, "/", random.IntN(50))
	v3Key, v3Dir := base64.StdEncoding.EncodeToString([]byte(key)), base64.StdEncoding.EncodeToString([]byte(dir))
	lease := 1 + random.IntN(20)
	requests := [][3]string{
		{"PUT", "/v2/keys" + key + "?value=x"},
		{"PUT", "/v2/keys" + key + "?value=x&ttl=1"},
		{"PUT", "/v2/keys" + key + "?value=x&ttl=600"},
		{"PUT", "/v2/keys" + key + "?refresh=true&ttl=300"},
		{"PUT", "/v2/keys" + key + "?value=y&prevValue=x"},
		{"POST", "/v2/keys" + dir + "?value=x&ttl=900"},
		{"POST", "/v2/leases?ttl=600"},
		{"POST", "/v3/kv/put", fmt.Sprintf(`{"key": %q, "value": "eA=="}`, v3Key)},
		{"POST", "/v3/kv/put", fmt.Sprintf(`{"key": %q, "value": "eA==", "lease": %d}`, v3Key, lease)},
		{"POST", "/v3/lease/grant", fmt.Sprintf(`{"ID": %d, "TTL": %d}`, lease, lease)},
		{"POST", "/v3/auth/role/add", fmt.Sprintf(`{"name": "r%d"}`, lease)},
		{"POST", "/v3/auth/role/delete", fmt.Sprintf(`{"role": "r%d"}`, lease)},
	}
	if random.IntN(30) == 0 {
		requests = [][3]string{
			{"DELETE", "/v2/keys" + dir + "?recursive=true"},
			{"POST", "/v3/kv/deleterange", fmt.Sprintf(`{"key": %q, "range_end": %q}`, v3Dir, v3Key)},
			{"POST", "/v3/kv/compaction", fmt.Sprintf(`{"revision": %d}`, random.IntN(300))},
		}
	}
	r := requests[random.IntN(len(requests))]
	_, _ = m.send(ctx, r[0], r[1], r[2]) // a write may meet an election
}

func loopbackURL(t *testing.T) string {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	ok(t, err)
	defer l.Close()
	return "http://" + l.Addr().String()
}

// During the upgrade, two versions apply the same entries. Each member applies the end of its log again.
func TestTheMembersHaveOneHashAfterAnUpgrade(t *testing.T) {
	present := filepath.Join(t.TempDir(), "etcd")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", present, "../../../cmd/etcd").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	program, err := buildRelease(lastRelease, "etcd")
	ok(t, err)
	old := filepath.Join(t.TempDir(), "etcd")
	ok(t, os.WriteFile(old, program, 0o755))
	members := newPlainMembers(t)
	for _, m := range members {
		m.start(t, old)
	}

	writing, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for i, m := range members {
		writers.Go(func() {
			for random := rand.New(rand.NewPCG(uint64(i), 0)); wait.Sleep(writing, 3*time.Millisecond) == nil; {
				m.writeAtRandom(writing, random)
			}
		})
	}
	for _, m := range members {
		time.Sleep(3 * time.Second)
		m.kill()
		m.start(t, present, "--rollback-window=0")
	}
	awaitOneHash(t, members)
}

func newPlainMembers(t *testing.T) (members []*plainMember) {
	var cluster []string
	for i := range 3 {
		name, url, peer := fmt.Sprint("m", i), loopbackURL(t), loopbackURL(t)
		cluster = append(cluster, name+"="+peer)
		m := &plainMember{url: url, args: []string{
			"--name=" + name, "--data-dir=" + t.TempDir(), "--heartbeat-interval=50", "--election-timeout=500",
			"--listen-client-urls=" + url, "--advertise-client-urls=" + url, "--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
		}}
		t.Cleanup(m.kill)
		members = append(members, m)
	}
	for _, m := range members {
		m.args = append(m.args, "--initial-cluster="+strings.Join(cluster, ","))
	}
	return members
}

// awaitOneHash waits until a majority has confirmed the hash of each member, at one log entry. The log must
// have at least a hundred entries.
func awaitOneHash(t *testing.T, members []*plainMember) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	confirmed := regexp.MustCompile(`\nstrake_store_confirmed_index [1-9]\d\d+\n`)
	ok(t, wait.Until(ctx, func() error {
		var all []string
		for _, m := range members {
			metrics, err := m.send(ctx, "GET", "/metrics", "")
			if err != nil {
				return err
			}
			all = append(all, confirmed.FindString(metrics))
		}
		if all[0] == "" || all[1] != all[0] || all[2] != all[0] {
			return fmt.Errorf("got %q, want one confirmed index", all)
		}
		return nil
	}))
}
