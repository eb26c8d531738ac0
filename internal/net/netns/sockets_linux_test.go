package netns_test

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/internal/testing/labtest"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// listen opens a port in a namespace, and returns what Sockets must find.
func listen(t testing.TB, n netns.Namespace, network, addr string) netns.Socket {
	var l net.Listener
	must(t, n.Do(func() (err error) {
		l, err = new(net.ListenConfig).Listen(t.Context(), network, addr)
		return err
	}))
	t.Cleanup(func() { l.Close() })
	file, err := l.(*net.TCPListener).File()
	must(t, err)
	defer file.Close()
	info, err := file.Stat()
	must(t, err)
	return netns.Socket{Addr: netip.MustParseAddrPort(l.Addr().String()), Inode: uint32(info.Sys().(*syscall.Stat_t).Ino)}
}

// container starts a process in a new namespace.
func container(t testing.TB) (_ netns.Namespace, end func()) {
	cmd := exec.Command("sleep", "infinity")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	must(t, cmd.Start())
	end = sync.OnceFunc(func() {
		must(t, cmd.Process.Kill())
		_ = cmd.Wait() // it reports the signal
	})
	t.Cleanup(end)
	return netns.Namespace(fmt.Sprint("/proc/", cmd.Process.Pid)), end
}

func TestSocketsHaveAListenerOnceAndNotItsConnections(t *testing.T) {
	want := listen(t, netns.Host, "tcp4", "127.0.0.1:0")
	client, err := net.Dial("tcp", want.Addr.String())
	must(t, err)
	defer client.Close()
	got, err := netns.Host.Sockets(t.Context())
	must(t, err)
	got = slices.DeleteFunc(got, func(s netns.Socket) bool { return s.Addr != want.Addr })
	if !slices.Equal(got, []netns.Socket{want}) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAContainerHasOnlyItsOwnSocketsOfBothFamilies(t *testing.T) {
	labtest.Require(t)
	n, end := container(t)
	listen(t, netns.Host, "tcp4", "127.0.0.1:0")
	want := []netns.Socket{listen(t, n, "tcp4", "0.0.0.0:80"), listen(t, n, "tcp6", "[::]:5432")}
	got, err := n.Sockets(t.Context())
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
	end()
	if got, err := n.Sockets(t.Context()); err == nil {
		t.Errorf("after its end: got %v, want an error", got)
	}
}

func TestProcSelfShowsTheHostWhileOthersAreVisited(t *testing.T) {
	labtest.Require(t)
	n, _ := container(t)
	want, err := os.Readlink("/proc/self/ns/net")
	must(t, err)
	check := func() error {
		got, err := os.Readlink("/proc/self/ns/net")
		if err == nil && got != want {
			return fmt.Errorf("got %s, want %s", got, want)
		}
		return err
	}
	var visitors sync.WaitGroup
	for range 8 {
		visitors.Go(func() {
			for range 500 {
				if err := n.Do(check); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	visitors.Wait()
}
