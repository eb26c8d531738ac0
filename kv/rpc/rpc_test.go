package rpc_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/rpc"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func failure[T any](_ T, err error) error { return err }

// server is one member with both APIs, and a connection to it.
type server struct {
	*grpc.ClientConn
	pb.KVClient
	api    *rpc.Server
	v2Auth *auth.Authority
	url    string
	dir    string
}

func start(t testing.TB, hold func() error) *server {
	dir := t.TempDir()
	m := must(member.Open(t.Context(), member.Config{
		DataDir: dir, HeartbeatInterval: 20 * time.Millisecond, ElectionTimeout: 100 * time.Millisecond, HoldLevel: hold,
		PeerListeners: []net.Listener{must(net.Listen("tcp", "127.0.0.1:0"))},
	}))
	if <-m.Ready(); hold == nil {
		must(0, m.WaitLevel(t.Context(), kv.V3Level))
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	s := &server{dir: dir, url: "http://" + l.Addr().String(), v2Auth: must(auth.Open(t.Context(), auth.Config{Store: m, Cost: 4}))}
	s.api = rpc.New(rpc.Config{Member: m, ElectionTimeout: 100 * time.Millisecond, V2Auth: s.v2Auth, BcryptCost: 4})
	ctx := t.Context()
	var serving sync.WaitGroup
	serving.Go(func() { must(0, httpapi.Serve(ctx, httpapi.Config{Store: m, Auth: s.v2Auth, V3: s.api}, l)) })
	s.ClientConn = must(grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	s.KVClient = pb.NewKVClient(s.ClientConn)
	t.Cleanup(func() {
		s.Close()
		serving.Wait()
		s.v2Auth.Close()
		m.Close(context.Background())
	})
	return s
}

func (s *server) post(path, body string) *http.Response {
	return must(http.Post(s.url+path, "", strings.NewReader(body)))
}

func text(resp *http.Response) string {
	defer resp.Body.Close()
	return fmt.Sprint(resp.StatusCode, " ", string(must(io.ReadAll(resp.Body))))
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got the error %v, want %v", what, got, want)
	}
}

func TestBelowTheLevelClientsAreToldSo(t *testing.T) {
	s := start(t, func() error { return errors.New("on trial") })
	wantError(t, "a read", failure(s.Range(t.Context(), &pb.RangeRequest{Key: []byte("a")})), rpctypes.ErrGRPCNotCapable)
	if got := text(must(http.Get(s.url + "/version"))); !strings.Contains(got, `"etcdcluster":"2.3.0"`) {
		t.Errorf("/version is %s, want the cluster version 2.3.0", got)
	}
	if got := text(must(http.Get(s.url + "/readyz"))); !strings.HasPrefix(got, "503 ") || !strings.Contains(got, "[-]v3_api failed") {
		t.Errorf("/readyz is %s, want that the check v3_api fails", got)
	}
}

func TestTheGatewaySpeaksTheJSONOfEtcd(t *testing.T) {
	s := start(t, nil)
	watch := s.post("/v3/watch", `{"create_request":{"key":"YQ==","start_revision":2}}`)
	defer watch.Body.Close()
	for _, c := range [][3]string{
		{"/v3/lease/grant", `{"TTL":"600","ID":7,"unknown":1}`, `"ID":"7","TTL":"600"}`},
		{"/v3beta/kv/put", `{"key":"YQ==","value":"MQ==","lease":7}`, `"revision":"2"`},
		{"/v3/kv/range", `{"key":"YQ=="}`, `"kvs":[{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"MQ==","lease":"7"}],"count":"1"}`},
		{"/v3/kv/txn", `{"compare":[{"key":"YQ==","target":"MOD","mod_revision":2}]}`, `"succeeded":true`},
		{"/v3/lease/keepalive", `{"ID":7}`, `"ID":"7","TTL":"600"}}` + "\n"},
		{"/v3/lock/lock", `{"name":"bA==","lease":7}`, `"key":"bC83"`},
		{"/v3/election/leader", `{"name":"bA=="}`, `"kv":{"key":"bC83"`},
		{"/v3/kv/lease/revoke", `{"ID":8}`, `404 {"code":5,"error":"etcdserver: requested lease not found","message":"etcdserver: requested lease not found"}`},
		{"/v3/cluster/member/list", ``, `"name":"default"`},
		{"/v3/kv/put", `{"key":`, `400 {"code":3,`},
		{"/v3/nothing", ``, `404 {"code":5,`},
		{"/readyz", ``, "200 ok\n"},
	} {
		if got := text(s.post(c[0], c[1])); !strings.Contains(got, c[2]) {
			t.Errorf("%s %s: got %s, want %s", c[0], c[1], got, c[2])
		}
	}
	lines := bufio.NewReader(watch.Body)
	for _, want := range []string{`"created":true}}`, `"events":[{"kv":{"key":"YQ=="`} {
		if got := must(lines.ReadString('\n')); !strings.HasPrefix(got, `{"result":{`) || !strings.Contains(got, want) {
			t.Errorf("the watch sends %s, want %s", got, want)
		}
	}
}

func TestAnOversizedRequestGetsAnError(t *testing.T) {
	s, ctx := start(t, nil), t.Context()
	wantError(t, "1.6 MB", failure(s.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 1_600_000)})), rpctypes.ErrGRPCRequestTooLarge)
	if _, err := s.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 3<<20)}); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("3 MiB: got %v, want ResourceExhausted", err)
	}
	must(s.Put(ctx, &pb.PutRequest{Key: []byte("a")}))
}

func TestTheUsersOfV2ProtectV3(t *testing.T) {
	s, ctx := start(t, nil), t.Context()
	setPassword := func(user, password string) {
		_, _, err := s.v2Auth.PutUser(ctx, auth.UserChange{Name: user, Password: password})
		must(0, err)
	}
	setPassword("root", "secret")
	setPassword("app", "app")
	must(0, s.v2Auth.Enable(ctx))
	users := pb.NewAuthClient(s)
	for what, err := range map[string]error{
		"a read":     failure(s.Range(ctx, &pb.RangeRequest{Key: []byte("a")})),
		"a write":    failure(s.Put(ctx, &pb.PutRequest{Key: []byte("a")})),
		"a new user": failure(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root"})),
		"a member":   failure(pb.NewClusterClient(s).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: 1})),
		"a snapshot": failure(must(pb.NewMaintenanceClient(s).Snapshot(ctx, &pb.SnapshotRequest{})).Recv()),
	} {
		wantError(t, what, err, rpctypes.ErrGRPCUserEmpty)
	}
	if got := text(s.post("/v3/watch", `{"create_request":{"key":"YQ=="}} x`)); !strings.Contains(got, "user name is empty") {
		t.Errorf("a watch: got %s", got)
	}
	wantError(t, "a user without root", failure(users.Authenticate(ctx, &pb.AuthenticateRequest{Name: "app", Password: "app"})), rpctypes.ErrGRPCAuthFailed)
	token := must(users.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "secret"})).Token
	root := metadata.AppendToOutgoingContext(ctx, "token", token)
	must(s.Put(root, &pb.PutRequest{Key: []byte("a")}))
	setPassword("root", "changed")
	wantError(t, "a token of the old password", failure(s.Put(root, &pb.PutRequest{Key: []byte("a")})), rpctypes.ErrGRPCInvalidAuthToken)
}

func TestTheUsersOfV3ProtectV2(t *testing.T) {
	s, ctx := start(t, nil), t.Context()
	users := pb.NewAuthClient(s)
	for _, name := range []string{"root", "app"} {
		must(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret"}))
	}
	must(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	must(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	for _, c := range [][4]string{
		{"PUT", "/v2/keys/x?value=1", "", "201"},
		{"GET", "/v2/keys/x", "", "200"},
		{"POST", "/v2/leases?ttl=60", "", "200"},
		{"GET", "/v2/stats/store", "", "200"},
		{"POST", "/v2/members", `{"peerURLs":["http://127.0.0.1:1"]}`, "201"},
		{"PUT", "/v2/auth/users/root", `{"user":"root","password":"new"}`, "201"},
	} {
		for _, user := range []string{"", "app:secret@", "root:wrong@", "root:secret@"} {
			r := must(http.NewRequestWithContext(ctx, c[0], strings.Replace(s.url, "//", "//"+user, 1)+c[1], strings.NewReader(c[2])))
			r.Header.Set("Content-Type", "application/json")
			want := map[bool]string{true: c[3], false: "401"}[user == "root:secret@"]
			if got := text(must(http.DefaultClient.Do(r))); !strings.HasPrefix(got, want) {
				t.Errorf("%s as %q: got %s, want %s", c[1], user, got, want)
			}
		}
	}
}

func TestClientsWithoutGRPCMayUseHTTP2(t *testing.T) {
	s := start(t, nil)
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport}
	for range 2 { // the first body is larger than the window of a new connection
		r := must(http.NewRequestWithContext(t.Context(), "PUT", s.url+"/v2/keys/a", strings.NewReader("value="+strings.Repeat("x", 200_000)+"y")))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		if resp := must(client.Do(r)); resp.ProtoMajor != 2 || !strings.Contains(text(resp), `xy"`) {
			t.Errorf("got %s %s, want HTTP/2 and the value", resp.Proto, resp.Status)
		}
	}
	if got := text(must(client.Post(s.url+"/v3/kv/put", "", strings.NewReader(`{"key":"YQ=="}`)))); !strings.HasPrefix(got, "200") {
		t.Errorf("a put through the gateway: got %s", got)
	}
}

func TestCurlMayUseHTTP2(t *testing.T) {
	if features, _ := exec.Command("curl", "--version").Output(); !strings.Contains(string(features), "HTTP2") {
		t.Skip("needs curl with HTTP/2")
	}
	out, err := exec.CommandContext(t.Context(), "curl", "-sS", "--http2-prior-knowledge", start(t, nil).url+"/v2/keys").CombinedOutput()
	if err != nil || !strings.Contains(string(out), `"action":"get"`) {
		t.Errorf("got %s and %v, want the keys", out, err)
	}
}

func TestProgressFollowsAllEventsOfASlowClient(t *testing.T) {
	s, ctx := start(t, nil), t.Context()
	stream := must(pb.NewWatchClient(s).Watch(ctx))
	must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}}))
	next := must(stream.Recv()).Header.Revision + 1
	var last int64
	for range 100 { // more than the memory for recent events
		last = must(s.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 200_000)})).Header.Revision
	}
	must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
	resp := must(stream.Recv())
	for ; len(resp.Events) > 0; resp = must(stream.Recv()) {
		for _, e := range resp.Events {
			if next++; e.Kv.ModRevision != next-1 {
				t.Fatalf("got the event of revision %d, want %d", e.Kv.ModRevision, next-1)
			}
		}
	}
	if next != last+1 || resp.Header.Revision != last {
		t.Errorf("the progress %d follows revision %d, want %d for both", resp.Header.Revision, next-1, last)
	}
}

func FuzzATxnSucceedsOrIsRefused(f *testing.F) {
	s := start(f, nil)
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a"), PrevKv: true}}}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Limit: 1, SortOrder: 2}}}
	f.Add(must(proto.Marshal(&pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a")}}, Success: []*pb.RequestOp{write, read}, Failure: []*pb.RequestOp{{}}})))
	f.Add(must(proto.Marshal(&pb.TxnRequest{Success: []*pb.RequestOp{write, read}})))
	f.Fuzz(func(t *testing.T, b []byte) {
		var r pb.TxnRequest
		if proto.Unmarshal(b, &r) != nil {
			t.Skip()
		}
		if _, err := s.Txn(t.Context(), &r); status.Code(err) == codes.Unknown || status.Code(err) == codes.Unavailable {
			t.Errorf("%v: %v", &r, err)
		}
	})
}

func FuzzTheGatewayAnswersAnyBody(f *testing.F) {
	s, paths := start(f, nil), []string{"kv/range", "kv/txn", "kv/deleterange", "kv/compaction", "lease/grant", "lease/keepalive", "auth/role/grant", "election/proclaim"}
	for i := range paths {
		f.Add(uint(i), `{"key":"YQ==","TTL":"-1","limit":"9223372036854775807","perm":{},"leader":{},"success":[{"request_txn":{}}]}`)
	}
	f.Fuzz(func(t *testing.T, i uint, body string) {
		w, path := httptest.NewRecorder(), "/v3/"+paths[i%uint(len(paths))]
		s.api.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, strings.NewReader(body)))
		if w.Code >= 500 && !strings.HasPrefix(path, "/v3/election") || w.Body.Len() == 0 {
			t.Errorf("%s %s: got %d %s", path, body, w.Code, w.Body)
		}
	})
}

func TestDefragmentFreesTheLog(t *testing.T) {
	s, ctx := start(t, nil), t.Context()
	logBytes := func() (sum int64) {
		for _, file := range must(os.ReadDir(s.dir + "/member/log")) {
			sum += must(file.Info()).Size()
		}
		return sum
	}
	for range 20 { // more than one segment
		must(s.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 1<<20)}))
	}
	deleted := must(s.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("a")}))
	must(s.Compact(ctx, &pb.CompactionRequest{Revision: deleted.Header.Revision, Physical: true}))
	before := logBytes()
	for try := 0; logBytes() > 1<<20; try++ { // an entry that arrives meanwhile keeps its segment
		if try == 5 {
			t.Fatalf("the log had %d bytes, and still has %d", before, logBytes())
		}
		must(pb.NewMaintenanceClient(s).Defragment(ctx, &pb.DefragmentRequest{}))
	}
	if before < 20<<20 {
		t.Errorf("before the call the log had %d bytes, want 20 MiB", before)
	}
}
