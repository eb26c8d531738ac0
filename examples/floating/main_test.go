//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/labtest"
)

// mainVariable makes the test program run main.
const mainVariable = "FLOATING_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(mainVariable) != "" {
		main()
		return
	}
	m.Run()
}

func TestAddressIsBalancedAndFailsOver(t *testing.T) {
	labtest.Require(t)
	segment, err := netlab.NewSegment()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(err)
	defer segment.Close()
	program, err := os.Executable()
	check(err)
	client, err := segment.AddHost("client", netip.MustParsePrefix("192.0.2.50/24"))
	check(err)

	addServer := func(name, addr string) *netlab.Host {
		host, err := segment.AddHost(name, netip.MustParsePrefix(addr))
		check(err)
		listener, err := host.Listen(t.Context(), "tcp4", ":8080")
		check(err)
		t.Cleanup(func() { listener.Close() })
		go answer(listener, name)
		return host
	}
	start := func(host *netlab.Host) {
		cmd := exec.Command(program, "192.0.2.10:80", "192.0.2.1:8080", "192.0.2.2:8080")
		cmd.Env, cmd.Stderr = append(os.Environ(), mainVariable+"=1"), t.Output()
		_, err := host.Start(cmd, nil)
		check(err)
	}
	// wantAnswers waits until 20 requests in a row are answered by exactly these servers.
	wantAnswers := func(want ...string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
			got, err := ask(t.Context(), client, 20)
			if err == nil && slices.Equal(got, want) {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("got answers of %v and error %v, want answers of %v", got, err, want)
			}
		}
	}

	m1, m2 := addServer("m1", "192.0.2.1/24"), addServer("m2", "192.0.2.2/24")
	start(m1)
	wantAnswers("m1", "m2")
	start(m2)
	check(segment.SetCarrier(m1, false))
	wantAnswers("m2")
	check(segment.SetCarrier(m1, true))
	wantAnswers("m1", "m2")
}

func answer(listener net.Listener, name string) {
	for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
		fmt.Fprint(conn, name)
		conn.Close()
	}
}

// ask sends requests to the service, and returns the sorted names of the servers that answer.
func ask(ctx context.Context, client *netlab.Host, requests int) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	names := map[string]bool{}
	for range requests {
		conn, err := client.DialContext(ctx, "tcp4", "192.0.2.10:80")
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		name, err := io.ReadAll(conn)
		if err != nil {
			return nil, err
		}
		names[string(name)] = true
	}
	return slices.Sorted(maps.Keys(names)), nil
}
