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
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/strakeproject/strake/internal/testing/porttest"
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

// FreeURLs returns http URLs with unused addresses from [porttest.Addr].
func FreeURLs(t testing.TB, n int) []string {
	t.Helper()
	urls := make([]string, n)
	for i := range urls {
		urls[i] = "http://" + porttest.Addr(t)
	}
	return urls
}
