package server_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/server"
	"github.com/strakeproject/strake/raftstore"
)

// A heldConn delays its writes, except the first one of the first connection, until a channel is closed.
type heldConn struct {
	net.Conn
	writes  *atomic.Int32
	release <-chan struct{}
}

func (c heldConn) Write(b []byte) (int, error) {
	if c.writes.Add(1) > 1 {
		<-c.release
	}
	return c.Conn.Write(b)
}

func freeURL(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return "http://" + l.Addr().String()
}

func TestANewMemberLetsNoRequestPassBeforeItKnowsTheUsers(t *testing.T) {
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	first, err := start(t, server.Config{})
	ok(err)
	_, err = first.Member.Set(ctx, "/secret", "red", kv.SetOptions{})
	ok(err)
	users, err := auth.Open(ctx, auth.Config{Store: first.Member, Cost: 4})
	ok(err)
	defer users.Close()
	_, _, err = users.PutUser(ctx, auth.UserChange{Name: "root", Password: "pw"})
	ok(err)
	ok(users.Enable(ctx))
	ok(users.DeleteRole(ctx, auth.GuestRole))

	// The new member asks for the cluster, and then cannot send its name until the release.
	clientURL, peerURL := freeURL(t), freeURL(t)
	_, err = first.Member.AddMember(ctx, []string{peerURL})
	ok(err)
	release, writes := make(chan struct{}), new(atomic.Int32)
	second := server.New(server.Config{
		ListenClientURLs: []string{clientURL},
		ListenPeerURLs:   []string{peerURL},
		Member: member.Config{
			Name:           "second",
			DataDir:        t.TempDir(),
			Existing:       true,
			InitialCluster: []raftstore.InitialMember{{Name: "default", URLs: first.PeerURLs}, {Name: "second", URLs: []string{peerURL}}},
			DialPeer: func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, addr)
				if err != nil {
					return nil, err
				}
				return heldConn{conn, writes, release}, nil
			},
		},
	})
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = second.Run(ctx) }) // the requests fail after an error

	send := func(method, path, body string) string {
		request, _ := http.NewRequestWithContext(ctx, method, clientURL+path, strings.NewReader(body))
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return fmt.Sprint(response.StatusCode, " ", string(text))
	}
	for start := time.Now(); !strings.HasPrefix(send("GET", "/livez/serializable_read", ""), "200") && time.Since(start) < time.Minute; {
		time.Sleep(10 * time.Millisecond)
	}
	var requests sync.WaitGroup
	for _, r := range [][3]string{
		{"GET", "/v2/keys/secret"},
		{"PUT", "/v2/keys/secret?value=blue"},
		{"POST", "/v2/leases?ttl=5"},
		{"POST", "/v3/kv/range", `{"key": "YQ==", "serializable": true}`},
	} {
		requests.Go(func() {
			got := send(r[0], r[1], r[2])
			if !strings.HasPrefix(got, "401") && !strings.Contains(got, "user name is empty") {
				t.Errorf("%s %s: got %s, want a refusal", r[0], r[1], got)
			}
		})
	}
	time.Sleep(100 * time.Millisecond) // the requests arrive
	close(release)
	requests.Wait()
}
