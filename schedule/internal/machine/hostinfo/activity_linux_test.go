package hostinfo

import (
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/strakeproject/strake/schedule/internal/machine/activity"
)

func TestASampleShowsWhoWaitsForAnAnswer(t *testing.T) {
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	look := func() activity.Sample {
		t.Helper()
		self, err := procfs.NewProc(os.Getpid())
		ok(err)
		s, err := ofTree(self, nil)
		ok(err)
		return s
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	ok(err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	ok(err)
	defer client.Close()
	server, err := listener.Accept()
	ok(err)
	defer server.Close()
	const ticks = 30 * time.Millisecond // of the kernel's clock for sockets
	for _, step := range []struct {
		sender    net.Conn
		isWaiting bool
	}{{client, true}, {server, false}, {client, true}} {
		time.Sleep(ticks)
		_, err = step.sender.Write([]byte("x"))
		ok(err)
		s := look()
		if got := s.HasToiled(s, time.Second); got != step.isWaiting || len(s.Clients) != 1 {
			t.Errorf("got %v with the clients %v, want %v", got, s.Clients, step.isWaiting)
		}
		if !slices.Contains(s.Listeners, listener.Addr().(*net.TCPAddr).AddrPort()) {
			t.Errorf("got the listeners %v, want %v", s.Listeners, listener.Addr())
		}
	}
}
