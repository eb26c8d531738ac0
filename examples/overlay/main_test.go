//go:build linux

package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/labtest"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/overlay"
)

// mainVariable makes the test program run main.
const mainVariable = "OVERLAY_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(mainVariable) == "" {
		m.Run()
		return
	}
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil { // for the subnet file
		panic(err)
	}
	main()
}

func TestTwoHostsReachEachOthersSubnets(t *testing.T) {
	labtest.Require(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	segment, err := netlab.NewSegment()
	check(err)
	defer segment.Close()
	program, err := os.Executable()
	check(err)
	store := memory.New()
	defer store.Close()

	hosts := map[netip.Addr]*netlab.Host{}
	for i, text := range []string{"192.0.2.1/24", "192.0.2.2/24"} {
		addr := netip.MustParsePrefix(text)
		host, err := segment.AddHost(string(rune('a'+i)), addr)
		check(err)
		hosts[addr.Addr()] = host
		if i == 0 {
			listener, err := host.Listen(ctx, "tcp4", ":2379")
			check(err)
			defer listener.Close()
			go http.Serve(listener, httpapi.New(httpapi.Config{Store: store}))
		}
		cmd := exec.Command("sh", "-c", `ip route add default via 192.0.2.254 && exec "$0" http://192.0.2.1:2379`, program)
		cmd.Env, cmd.Stderr = append(os.Environ(), mainVariable+"=1"), t.Output()
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		_, err = host.Start(cmd, nil)
		check(err)
	}
	var leases []overlay.Lease
	for ; len(leases) < 2; time.Sleep(50 * time.Millisecond) {
		leases, _ = overlay.ReadLeases(ctx, store, overlay.DefaultPrefix) // it fails before the first lease
		check(ctx.Err())
	}

	listener, err := hosts[leases[1].Attributes.PublicIP].Listen(ctx, "tcp4", ":80")
	check(err)
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = io.WriteString(conn, conn.RemoteAddr().(*net.TCPAddr).IP.String())
			conn.Close()
		}
	}()
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		conn, err := hosts[leases[0].Attributes.PublicIP].DialContext(attempt, "tcp4", leases[1].Subnet.Addr().String()+":80")
		cancel()
		if err == nil {
			defer conn.Close()
			if seen, err := io.ReadAll(conn); string(seen) != leases[0].Subnet.Addr().String() {
				t.Errorf("the other host saw the client %s, error %v; want one in %s", seen, err, leases[0].Subnet)
			}
			return
		}
		check(ctx.Err())
		time.Sleep(50 * time.Millisecond)
	}
}
