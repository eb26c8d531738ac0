// Package proctest runs servers as processes in tests.
//
//	cmd := proctest.Self("discovery", "--data-dir", t.TempDir(), "-a", "127.0.0.1:0")
//	p := proctest.Start(t, cmd, regexp.MustCompile(`msg=serving addr=(\S+)`))
//	addr := p.Ready(t) // waits for this line in the log
//	p.Stop(t, syscall.SIGTERM)
package proctest

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"testing"
)

// Process is a process whose stderr goes to the output of the test. It is killed when the test
// ends.
type Process struct {
	*exec.Cmd
	Ended chan struct{} // closed when the process has closed stderr; call Wait only after that
	ready chan string   // submatch of the first line that matches; capacity 1
}

// Self returns a command that runs the test binary as the named program. The test must use
// testscript.Main.
func Self(name string, args ...string) *exec.Cmd {
	exe, err := os.Executable()
	if err != nil {
		exe = os.Args[0]
	}
	cmd := exec.Command(exe, args...)
	cmd.Args[0] = name
	return cmd
}

// Start starts a server. The pattern ready matches the log line that the server prints when it is
// ready. Ready returns the first submatch. The pattern can be nil if the test does not call
// Ready.
func Start(t testing.TB, cmd *exec.Cmd, ready *regexp.Regexp) *Process {
	t.Helper()
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &Process{Cmd: cmd, Ended: make(chan struct{}), ready: make(chan string, 1)}
	t.Cleanup(p.Kill)
	go func() {
		defer close(p.Ended)
		for sc := bufio.NewScanner(stderr); sc.Scan(); {
			fmt.Fprintln(t.Output(), sc.Text())
			if ready == nil {
				continue
			}
			if m := ready.FindStringSubmatch(sc.Text()); m != nil {
				select {
				case p.ready <- m[1]:
				default: // not the first match: the server listens on a second address
				}
			}
		}
	}()
	return p
}

// Ready waits until the server is ready. It returns the first submatch of the pattern, such as an
// address. The test fails if the process ends first.
func (p *Process) Ready(t testing.TB) string {
	t.Helper()
	select {
	case text := <-p.ready:
		return text
	case <-p.Ended:
		t.Fatalf("%v ended: %v", p.Args, p.Wait())
		return ""
	}
}

// Stop sends a signal and waits until the process has ended. The test fails unless the exit
// status is 0.
func (p *Process) Stop(t testing.TB, s os.Signal) {
	t.Helper()
	if err := p.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
	<-p.Ended
	if err := p.Wait(); err != nil {
		t.Errorf("%s ended after %v with %v", p.Args[0], s, err)
	}
}

// Kill kills the process if it runs, and waits until it has ended.
func (p *Process) Kill() {
	_ = p.Process.Kill() // fails if it has ended
	<-p.Ended
	_ = p.Wait() // reports the kill
}

// FreeAddrs returns unused addresses on Loopback. No other process and no later call gets them
// while the test runs.
func FreeAddrs(t testing.TB, n int) []string {
	t.Helper()
	var addrs []string
	for range n {
		// Reserve the port by listening on it at another address.
		l, err := net.Listen("tcp", ownAddr(64)+":0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		_, port, err := net.SplitHostPort(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		addrs = append(addrs, net.JoinHostPort(Loopback(), port))
	}
	return addrs
}

// FreeURLs returns FreeAddrs as http URLs.
func FreeURLs(t testing.TB, n int) []string {
	t.Helper()
	urls := FreeAddrs(t, n)
	for i, addr := range urls {
		urls[i] = "http://" + addr
	}
	return urls
}

// Loopback returns a loopback address that only this process uses.
func Loopback() string { return ownAddr(128) }

// ownAddr returns an address in 127.0.0.0/8 that depends on the process ID.
func ownAddr(net int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", net+pid>>14&63, pid>>7&127, 1+pid&127)
}
