package clientv3test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// apiServer is a client of kube-apiserver.
type apiServer struct {
	*http.Client
	url, token string
}

func (a apiServer) send(ctx context.Context, method, path, body string) (*http.Response, error) {
	r := must(http.NewRequestWithContext(ctx, method, a.url+path, strings.NewReader(body)))
	r.Header.Set("Authorization", "Bearer "+a.token)
	r.Header.Set("Content-Type", "application/json")
	return a.Do(r)
}

// call counts a conflict as a success, because the caller repeats a creation that had no answer.
func (a apiServer) call(ctx context.Context, method, path, body string, result any) error {
	resp, err := a.send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 && resp.StatusCode != http.StatusConflict {
		return fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, text)
	}
	if err == nil && result != nil {
		err = json.Unmarshal(text, result)
	}
	return err
}

func startKubernetes(t *testing.T, nodes []*node) apiServer {
	dir, address := t.TempDir(), loopback()
	a := apiServer{url: "https://" + address + ":26443", token: rand.Text(), Client: &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 32},
	}}
	write := func(name, content string) string {
		must(0, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		return filepath.Join(dir, name)
	}
	key := write("key", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(must(rsa.GenerateKey(rand.Reader, 2048)))})))
	run(t, exec.Command(program(t, "kube-apiserver"), "--etcd-servers="+strings.Join(endpoints(nodes), ","), "--etcd-compaction-interval=5s",
		"--bind-address="+address, "--advertise-address="+address, "--secure-port=26443", "--endpoint-reconciler-type=none", "--cert-dir="+dir,
		"--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file="+write("tokens", a.token+",admin,1,system:masters\n"),
		"--service-account-issuer="+a.url, "--service-account-key-file="+key, "--service-account-signing-key-file="+key))
	await(t, "kube-apiserver", func(ctx context.Context) error { return a.call(ctx, "GET", "/readyz", "", nil) })
	run(t, exec.Command(program(t, "kube-controller-manager"), "--secure-port=0", "--leader-elect=false",
		"--controllers=deployment,replicaset,serviceaccount", "--kubeconfig="+write("kubeconfig", fmt.Sprintf(`{
		"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": [{"name": "test", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "test", "user": {"token": %q}}],
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}`, a.url, a.token))))
	return a
}

func TestKubernetesKeepsItsObjectsWhileTheLeaderIsKilled(t *testing.T) {
	program(t, "kube-apiserver")
	const objects, writers, maps = 5000, 20, "/api/v1/namespaces/default/configmaps"
	nodes, c := startCluster(t, "strake", 3)
	a, ctx := startKubernetes(t, nodes), t.Context()
	type metadata struct{ Name, Continue, ResourceVersion string }
	watch := func(after string) *json.Decoder {
		resp := must(a.send(ctx, "GET", maps+"?watch=true&resourceVersion="+after, ""))
		t.Cleanup(func() { resp.Body.Close() })
		return json.NewDecoder(resp.Body)
	}
	events, last := watch(""), ""
	var work sync.WaitGroup
	defer work.Wait()
	for writer := range writers {
		work.Go(func() {
			for i := writer; i < objects; i += writers {
				await(t, "a creation", func(ctx context.Context) error {
					return a.call(ctx, "POST", maps, fmt.Sprintf(`{"metadata":{"name":"m%d"},"data":{"v":%q}}`, i, value), nil)
				})
			}
		})
	}
	added := map[string]bool{}
	for len(added) < objects {
		var e struct {
			Type   string
			Object struct{ Metadata metadata }
		}
		err := events.Decode(&e)
		if errors.Is(err, io.EOF) { // kube-apiserver drops a watch whose client is slow
			events = watch(last)
			continue
		}
		if last = e.Object.Metadata.ResourceVersion; err != nil || e.Type != "ADDED" || added[e.Object.Metadata.Name] {
			t.Fatalf("after %d objects the watch yields %+v, %v", len(added), e, err)
		}
		if added[e.Object.Metadata.Name] = true; len(added) == objects/3 {
			leader := leaderOf(t, c, nodes)
			leader.kill()
			leader.start()
		}
	}
	count := func(ctx context.Context, path string, want int) error {
		got := 0
		for next, more := "", true; more; more = next != "" {
			var page struct {
				Metadata metadata
				Items    []struct{}
			}
			if err := a.call(ctx, "GET", path+"?limit=500&continue="+url.QueryEscape(next), "", &page); err != nil {
				return err
			}
			got, next = got+len(page.Items), page.Metadata.Continue
		}
		if got != want {
			return fmt.Errorf("got %d objects, want %d", got, want)
		}
		return nil
	}
	await(t, "the list", func(ctx context.Context) error { return count(ctx, maps, objects) })
	must(0, a.call(ctx, "POST", "/apis/apps/v1/namespaces/default/deployments", `{"metadata":{"name":"web"},"spec":{"replicas":10,
		"selector":{"matchLabels":{"app":"web"}},"template":{"metadata":{"labels":{"app":"web"}},"spec":{"containers":[{"name":"web","image":"web"}]}}}}`, nil))
	await(t, "the pods of a deployment", func(ctx context.Context) error { return count(ctx, "/api/v1/namespaces/default/pods", 10) })
	await(t, "a compaction", func(ctx context.Context) error {
		if _, err := c.Get(ctx, "a", clientv3.WithRev(objects)); !errors.Is(err, rpctypes.ErrCompacted) {
			return fmt.Errorf("a read of an old revision has the error %v", err)
		}
		return nil
	})
}
