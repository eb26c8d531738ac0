package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/kv"
)

func orFail[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func dialV3(t *testing.T, target string, settings *tls.Config) *grpc.ClientConn {
	security := insecure.NewCredentials()
	if settings != nil {
		security = credentials.NewTLS(settings)
	}
	conn := orFail(grpc.NewClient(regexp.MustCompile("^https?://").ReplaceAllString(target, ""), grpc.WithTransportCredentials(security)))
	t.Cleanup(func() { conn.Close() })
	return conn
}

// The module kv/rpc/clientv3test checks that the table has all flags of etcd.
func TestTheTableOfFlagsIsTrue(t *testing.T) {
	t.Parallel()
	own := newParser(&flags{}, &configFile{}).Model.Flags
	rows := regexp.MustCompile(`(?m)^\| (.*?) \| (honoured|ignored|refused) \|`).FindAllStringSubmatch(string(orFail(os.ReadFile("../../../docs/etcd.md"))), -1)
	if len(rows) == 0 {
		t.Fatal("the page has no table")
	}
	for _, row := range rows {
		for _, cell := range regexp.MustCompile("`--([a-z0-9-]+)([^`]*)`").FindAllStringSubmatch(row[1], -1) {
			name, got := cell[1], "unknown"
			if ignored, _ := isIgnored(name); ignored || cell[0] == "`--auth-token`" {
				got = "ignored"
			} else if i := slices.IndexFunc(own, func(f *kong.Flag) bool { return f.Name == name }); i >= 0 && !own[i].Hidden {
				got = "honoured"
			} else if i >= 0 {
				var message strings.Builder
				if run([]string{"--" + name, cmp.Or(strings.TrimSpace(cell[2]), "x")}, io.Discard, &message) == 1 && strings.Contains(message.String(), "--"+name) {
					got = "refused"
				}
			}
			if got != row[2] {
				t.Errorf("--%s is %s, and the table says %s", name, got, row[2])
			}
		}
	}
	for _, command := range []string{"gateway", "grpc-proxy"} {
		var message strings.Builder
		if status := run([]string{command, "start"}, io.Discard, &message); status != 1 || !strings.Contains(message.String(), "HAProxy") {
			t.Errorf("etcd %s: got status %d and %q, want 1 and what to use instead", command, status, &message)
		}
	}
}

func TestACAFileDemandsCertificatesUnlessTheOperatorSaysNo(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	peerCert, peerKey := ca.Issue(t, "peer", porttest.Host())
	for _, isOpen := range []bool{false, true} {
		peer, log := secureURLs(proctest.FreeURLs(t, 1))[0], t.TempDir()+"/log"
		args := slices.Concat(anyPort("https"), quick(), []string{
			"--data-dir", t.TempDir(), "--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca.File(), "--log-outputs", "stderr," + log,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--peer-cert-file", peerCert, "--peer-key-file", peerKey, "--peer-trusted-ca-file", ca.File(),
			"--client-cert-auth=false", "--peer-client-cert-auth=false", // as in the sample file of etcd
		})
		if isOpen {
			args = append(args, "--client-cert-optional", "--peer-client-cert-optional")
		}
		s := launch(t, nil, ca.Client(t, "user"), args...).await(t)
		for _, url := range []string{s.url, peer} {
			if err := certtest.Handshake(url, ca.Client(t, "")); (err == nil) != isOpen {
				t.Errorf("%s, with client-cert-optional: %v: a client without a certificate gets the error %v", url, isOpen, err)
			}
		}
		s.terminate(t)
		if got := strings.Count(string(orFail(os.ReadFile(log))), "lets hosts without a certificate connect"); isOpen && got != 2 || !isOpen && got != 0 {
			t.Errorf("with client-cert-optional: %v: got %d warnings", isOpen, got)
		}
	}
}

func TestAuthenticationInV3ClosesV2UnlessTheOperatorHasEnabledIt(t *testing.T) {
	t.Parallel()
	file := t.TempDir() + "/etcd.yml"
	orFail(0, os.WriteFile(file, []byte("enable-v2: true\n"), 0o600))
	for name, c := range map[string]struct {
		env, args []string
		want      error
	}{
		"default":  {want: kv.ErrUnauthorized},
		"flag":     {args: []string{"--enable-v2"}},
		"variable": {env: []string{"ETCD_ENABLE_V2=true"}},
		"file":     {args: []string{"--config-file", file}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			args := slices.Concat(anyPort("http"), quick(), c.args, []string{"--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0"})
			s := launch(t, c.env, nil, args...).await(t)
			defer s.terminate(t)
			orFail(s.Set(ctx, "/before", "1", kv.SetOptions{}))
			conn := orFail(grpc.NewClient(strings.TrimPrefix(s.url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials())))
			defer conn.Close()
			users := pb.NewAuthClient(conn)
			orFail(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
			orFail(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
			orFail(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
			if _, err := s.Set(ctx, "/after", "1", kv.SetOptions{}); !errors.Is(err, c.want) {
				t.Errorf("an anonymous write to v2: got %v, want %v", err, c.want)
			}
		})
	}
}

func TestListsOfNamesAndSeparateClientCertificatesWork(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "server", porttest.Host())
	dialCert, dialKey := ca.Issue(t, "a dialer", "192.0.2.1")
	clientCert, clientKey := ca.Issue(t, "clients", "127.0.0.1")
	peers := secureURLs(proctest.FreeURLs(t, 2))
	servers := startAll(t, 2, clientWith(t, ca, "user", "b"), func(i int) []string {
		return slices.Concat(anyPort("https"), quick(), []string{
			"--name", name(i), "--data-dir", t.TempDir(), "--initial-cluster", members(peers), "--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--peer-cert-file", cert, "--peer-key-file", key, "--peer-client-cert-file", dialCert, "--peer-client-key-file", dialKey,
			"--peer-trusted-ca-file", ca.File(), "--peer-cert-allowed-cn=server, a dialer", "--peer-skip-client-san-verification",
			"--cert-file", clientCert, "--key-file", clientKey, "--trusted-ca-file", ca.File(), "--client-cert-allowed-hostname=a,b",
			"--cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "--corrupt-check-time=1h",
		})
	})
	orFail(servers[0].Set(t.Context(), "/a", "1", kv.SetOptions{}))
	for name, isAllowed := range map[string]bool{"a": true, "c": false} {
		settings := clientWith(t, ca, "user", name)
		settings.MaxVersion = tls.VersionTLS12
		if err := certtest.Handshake(servers[1].url, settings); (err == nil) != isAllowed {
			t.Errorf("the client %s gets the error %v", name, err)
		}
	}
}

// clientWith returns the settings of a client whose certificate has a common name and a host.
func clientWith(t *testing.T, ca *certtest.Authority, cn, host string) *tls.Config {
	settings := ca.Client(t, "")
	settings.Certificates = []tls.Certificate{orFail(tls.LoadX509KeyPair(ca.Issue(t, cn, host)))}
	return settings
}

func TestAnAllowedNameCountsOnlyInItsOwnField(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	peerCert, peerKey := ca.Issue(t, "peer", porttest.Host())
	for _, peerFlag := range []string{"cn", "hostname"} {
		peer := secureURLs(proctest.FreeURLs(t, 1))[0]
		s := launch(t, nil, clientWith(t, ca, "user", "a.example"), slices.Concat(anyPort("https"), quick(), []string{
			"--data-dir", t.TempDir(), "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca.File(), "--client-cert-allowed-hostname=a.example",
			"--peer-cert-file", peerCert, "--peer-key-file", peerKey, "--peer-trusted-ca-file", ca.File(), "--peer-cert-allowed-" + peerFlag + "=a.example",
		})...).await(t)
		for _, c := range []struct{ cn, host, admittedBy string }{
			{"a.example", "b.example", "cn"},
			{"other", "a.example", "hostname"},
			{"other", "*.example", "hostname"},
			{"*.example", "b.example", ""},
		} {
			for url, flag := range map[string]string{s.url: "hostname", peer: peerFlag} {
				if err := certtest.Handshake(url, clientWith(t, ca, c.cn, c.host)); (err == nil) != (flag == c.admittedBy) {
					t.Errorf("%s allows the %s a.example: common name %s with host %s gets the error %v", url, flag, c.cn, c.host, err)
				}
			}
		}
		s.terminate(t)
	}
}

func TestACertificateCountsForWatchesAfterAccessControlBegins(t *testing.T) {
	t.Parallel()
	ca, ctx := certtest.New(t), t.Context()
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	s := launch(t, nil, ca.Client(t, "root"), slices.Concat(anyPort("https"), quick(), []string{
		"--data-dir", t.TempDir(), "--listen-peer-urls", proctest.FreeURLs(t, 1)[0], "--bcrypt-cost=4",
		"--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca.File(), "--client-cert-auth",
	})...).await(t)
	conn := dialV3(t, s.url, ca.Client(t, "root"))
	users, stream := pb.NewAuthClient(conn), orFail(pb.NewWatchClient(conn).Watch(ctx))
	orFail(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
	orFail(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	for range 2 {
		orFail(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}}))
		if got := orFail(stream.Recv()); got.Canceled {
			t.Errorf("a watch is refused: %s", got.CancelReason)
		}
		orFail(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	}
}

func TestMembersAndClientsTalkOverSockets(t *testing.T) {
	t.Parallel()
	dir, peers := t.TempDir(), []string{"unix://n0:2380", "unix://n1:2380"}
	var all []*proctest.Process
	for i, peer := range peers {
		cmd := proctest.Self("etcd", append(quick(), "--name", name(i), "--initial-cluster", members(peers), "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--listen-client-urls", "unix://"+name(i)+".sock", "--advertise-client-urls", "unix://"+name(i)+".sock")...)
		cmd.Dir = dir
		all = append(all, proctest.Start(t, cmd, regexp.MustCompile("(ready) to serve")))
	}
	for _, p := range all {
		p.Ready(t)
	}
	short := orFail(os.Open(dir)) // the path of a socket has at most 107 bytes
	defer short.Close()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprintf("/dev/fd/%d/n1.sock", short.Fd()))
	}
	orFail(pb.NewKVClient(dialV3(t, fmt.Sprintf("unix:///dev/fd/%d/n0.sock", short.Fd()), nil)).Put(t.Context(), &pb.PutRequest{Key: []byte("a"), Value: []byte("1")}))
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp := orFail(client.Post("http://localhost/v3/kv/range", "", strings.NewReader(`{"key":"YQ=="}`)))
	defer resp.Body.Close()
	if got := string(orFail(io.ReadAll(resp.Body))); !strings.Contains(got, `"value":"MQ=="`) {
		t.Errorf("the other member answers %s, want the value", got)
	}
}

func TestALearnerIsPromotedAtTheFirstTryAndAlertsFindTheirMetrics(t *testing.T) {
	t.Parallel()
	peers, ctx := proctest.FreeURLs(t, 2), t.Context()
	member := func(i int, more ...string) *process {
		return start(t, slices.Concat(anyPort("http"), more, []string{
			"--heartbeat-interval=100", "--election-timeout=2000", "--name", name(i), "--data-dir", t.TempDir(),
			"--initial-cluster", members(peers[:i+1]), "--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
		})...)
	}
	first := member(0)
	conn := dialV3(t, first.url, nil)
	cluster := pb.NewClusterClient(conn)
	added := orFail(cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: peers[1:], IsLearner: true})).Member
	member(1, "--initial-cluster-state=existing")
	orFail(cluster.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: added.ID}))

	orFail(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("a")}))
	if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{}); err == nil {
		t.Error("a put without a key succeeds")
	}
	const put = `grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"`
	metrics := body(t, first.url+"/metrics")
	for _, want := range []string{
		`grpc_server_started_total{` + put + `} 2`, `grpc_server_handled_total{grpc_code="OK",` + put + `} 1`,
		`grpc_server_handled_total{grpc_code="InvalidArgument",` + put + `} 1`, `grpc_server_handling_seconds_count{` + put + `} 2`,
		`etcd_network_client_grpc_sent_bytes_total [1-9]`, `etcd_network_client_grpc_received_bytes_total [1-9]`,
		`etcd_network_peer_round_trip_time_seconds_bucket{To="[0-9a-f]+",le=`, `etcd_mvcc_put_total 1`,
		`etcd_cluster_version{cluster_version="3.7"} 1`, `etcd_server_version{server_version="3.7.0"} 1`,
	} {
		if !regexp.MustCompile("(?m)^" + want).MatchString(metrics) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
