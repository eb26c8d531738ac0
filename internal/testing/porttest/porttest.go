// Package porttest gives tests TCP addresses that stay free while their server is down.
package porttest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// Host returns a loopback address that only this process uses.
func Host() string { return ownHost(128) }

// Addr returns an unused address on Host. No other call returns it until the test ends.
func Addr(t testing.TB) string {
	t.Helper()
	l := Listen(t, ownHost(64)+":0") // reserves the port at another address
	t.Cleanup(func() { _ = l.Close() })
	return fmt.Sprint(Host(), ":", l.Addr().(*net.TCPAddr).Port)
}

// Listen listens on an address, which a closed listener may still occupy: if a parallel test
// starts a program, the child process has a copy of each socket until its exec.
func Listen(t testing.TB, addr string) net.Listener {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
		l, err := net.Listen("tcp", addr)
		if err == nil {
			return l
		}
		if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// ownHost returns an address in 127.0.0.0/8 that depends on the process ID.
func ownHost(base int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", base+pid>>14&63, pid>>7&127, 1+pid&127)
}
