package memnet_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
)

func wantError(t *testing.T, step string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got %v, want %v", step, got, want)
	}
}

func connect(t *testing.T) (client, server net.Conn) {
	var n memnet.Network
	l, err := n.Listen("tcp", "localhost:0")
	wantError(t, "listen", err, nil)
	defer l.Close()
	client, err = n.Dial(t.Context(), "tcp", l.Addr().String())
	wantError(t, "dial", err, nil)
	server, err = l.Accept()
	wantError(t, "accept", err, nil)
	return client, server
}

func TestDataOutlivesItsWriter(t *testing.T) {
	client, server := connect(t)
	if got, want := server.RemoteAddr().String(), client.LocalAddr().String(); got != want {
		t.Errorf("the server sees %s, want %s", got, want)
	}
	_, err := io.WriteString(client, "hello")
	wantError(t, "write without a reader", err, nil)
	client.Close()
	got, err := io.ReadAll(server)
	if string(got) != "hello" || err != nil {
		t.Errorf("read %q, %v, want hello", got, err)
	}
	_, err = server.Write(got)
	wantError(t, "write to a closed peer", err, syscall.EPIPE)
	_, err = client.Read(got)
	wantError(t, "read after Close", err, net.ErrClosed)
}

func TestADeadlineEndsAWaitingReadOnTheFakeClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := connect(t)
		deadline := time.Now().Add(time.Hour)
		time.AfterFunc(time.Minute, func() { _ = client.SetDeadline(deadline) })
		_, err := client.Read(make([]byte, 1))
		wantError(t, "read", err, os.ErrDeadlineExceeded)
		if !time.Now().Equal(deadline) {
			t.Errorf("the read ends at %v, want %v", time.Now(), deadline)
		}
		_, err = io.WriteString(client, "late")
		wantError(t, "write", err, os.ErrDeadlineExceeded)
	})
}

func TestAnAddressHasOneListenerAtATime(t *testing.T) {
	const addr = "192.0.2.1:2380"
	var n memnet.Network
	for range 2 {
		_, err := n.Dial(t.Context(), "tcp", addr)
		wantError(t, "dial without a listener", err, syscall.ECONNREFUSED)
		l, err := n.Listen("tcp", addr)
		wantError(t, "listen", err, nil)
		_, err = n.Listen("tcp", addr)
		wantError(t, "listen twice", err, syscall.EADDRINUSE)

		ctx, cancel := context.WithCancel(t.Context())
		waiting, err := n.Dial(ctx, "tcp", addr)
		cancel()
		wantError(t, "dial", err, nil)
		_, err = n.Dial(ctx, "tcp", addr)
		wantError(t, "canceled dial", err, context.Canceled)

		l.Close()
		_, err = waiting.Read(make([]byte, 1))
		wantError(t, "read without Accept", err, io.EOF)
		_, err = l.Accept()
		wantError(t, "accept after Close", err, net.ErrClosed)
	}
}

func TestALinkDelaysDataAndAStallOutlastsItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n memnet.Network
		host := memnet.Host{Network: &n, Addr: netip.MustParseAddr("10.0.0.1")}
		n.SetLinks(300*time.Millisecond, 0)
		l, err := n.Listen("tcp", "10.0.0.2:80")
		wantError(t, "listen", err, nil)
		begin := time.Now()
		wantTime := func(step string, want time.Duration) {
			t.Helper()
			if got := time.Since(begin); got != want {
				t.Errorf("%s: took %v, want %v", step, got, want)
			}
			begin = time.Now()
		}
		client, err := host.Dial(t.Context(), "tcp", "10.0.0.2:80")
		wantError(t, "dial", err, nil)
		wantTime("dial", 300*time.Millisecond)
		server, err := l.Accept()
		wantError(t, "accept", err, nil)

		n.Stall(host.Addr, 2*time.Second)
		_, err = io.WriteString(client, "hello")
		wantError(t, "write", errors.Join(err, client.Close()), nil)
		if got, err := io.ReadAll(server); string(got) != "hello" || err != nil {
			t.Errorf("read %q, %v, want hello", got, err)
		}
		wantTime("three retransmissions", (500+1000+2000+150)*time.Millisecond)
	})
}
