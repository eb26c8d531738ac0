//go:build linux

package session_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/access/session"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// host runs each command as a child process.
type host struct{}

func (host) Enter(_ context.Context, _ string, c unit.Command) ([]string, error) {
	return slices.Concat([]string{"env"}, c.Env, c.Args), nil
}

func (h host) Exec(ctx context.Context, machine, name string, e api.Exec) (int, error) {
	return session.Run(ctx, h, machine, name, e)
}

// connect returns the client of a server that relays to the machine.
func connect(t *testing.T) (*api.Client, *recordstore.Registry) {
	t.Parallel()
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	reg := recordstore.New(store, recordstore.Config{})
	file, _ := unit.Parse([]byte("[Service]\nExecStart=/bin/true\n"))
	if err := reg.CreateUnit(t.Context(), "a.service", file, record.Inactive); err != nil {
		t.Fatal(err)
	}
	var next api.Executor = host{}
	for _, at := range [][2]string{{"tcp", "127.0.0.1:0"}, {"unix", filepath.Join(t.TempDir(), "s")}} {
		l, errListen := net.Listen(at[0], at[1])
		server, errServer := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(reg), Executor: next})
		if err := errors.Join(errListen, errServer); err != nil {
			t.Fatal(err)
		}
		go server.Serve(t.Context(), l)
		next, _ = api.NewClient(api.ClientConfig{Endpoint: strings.Replace(at[0], "tcp", "http", 1) + "://" + l.Addr().String(), IsRelay: true})
	}
	return next.(*api.Client), reg
}

func shell(script string) unit.Command { return unit.Command{Args: []string{"sh", "-c", script}} }

func TestACommandDoesNotTakeAFailedInputForItsEnd(t *testing.T) {
	client, _ := connect(t)
	failure, file := errors.New("bad sector"), filepath.Join(t.TempDir(), "pid")
	stdin, input := io.Pipe()
	var pid []byte
	go func() {
		_ = wait.Until(t.Context(), func() (err error) { pid, err = os.ReadFile(file); return err })
		input.CloseWithError(failure)
	}()
	script := fmt.Sprintf("printf $$ >%s.new; mv %[1]s.new %[1]s; read line; : >%[1]s", file)
	if status, err := client.Exec(t.Context(), "m1", "a.service", api.Exec{Command: shell(script), Stdin: stdin}); !errors.Is(err, failure) {
		t.Fatalf("got status %d and the error %v, want %v", status, err, failure)
	}
	for err := error(nil); err == nil; time.Sleep(10 * time.Millisecond) {
		_, err = os.Stat("/proc/" + string(pid))
	}
	if text, _ := os.ReadFile(file); len(text) == 0 {
		t.Error("the command has seen the end of its input")
	}
}

func TestStreamsAndStatus(t *testing.T) {
	client, reg := connect(t)
	input := bytes.Repeat([]byte("\x00\xff\r\n"), 2<<20) // more than the limit of a body
	var stdout, stderr bytes.Buffer
	status, err := client.Exec(t.Context(), "m1", "a.service", api.Exec{Command: shell("cat; echo end >&2; exit 7"), Stdin: bytes.NewReader(input), Stdout: &stdout, Stderr: &stderr})
	if status != 7 || err != nil || !bytes.Equal(stdout.Bytes(), input) || stderr.String() != "end\n" {
		t.Errorf("got status %d, error %v, %d bytes of %d, and %q", status, err, stdout.Len(), len(input), &stderr)
	}
	if events, _ := reg.Events(t.Context(), time.Time{}); len(events) != 1 || !strings.Contains(events[0].Author, " on ") {
		t.Errorf("got the events %+v, want one by the user of the socket", events)
	}
	if status, err := client.Exec(t.Context(), "m1", "a.service", api.Exec{Command: shell("kill -9 $$"), Stdin: bytes.NewReader(input)}); status != 137 || err != nil {
		t.Errorf("a killed command that reads nothing gives %d, %v", status, err)
	}
	if _, err := client.Exec(t.Context(), "m1", "b.service", api.Exec{Command: shell("true")}); !errors.Is(err, recordstore.ErrUnitNotFound) {
		t.Errorf("a missing unit gives %v", err)
	}
}

// start runs a command with endless input, and returns the lines of its output.
func start(ctx context.Context, client *api.Client, e api.Exec) *bufio.Reader {
	output, w := io.Pipe()
	e.Stdout = w
	e.Stdin, _ = io.Pipe()
	go func() {
		_, err := client.Exec(ctx, "m1", "a.service", e)
		w.CloseWithError(err)
	}()
	return bufio.NewReader(output)
}

func TestATerminalFollowsTheWindow(t *testing.T) {
	client, _ := connect(t)
	resized := make(chan api.Window, 1)
	e := api.Exec{Command: shell(`stty size; while test "$(stty size)" = "30 100"; do sleep 0.02; done; stty size`), Window: api.Window{Columns: 100, Rows: 30}, Resized: resized}
	e.Terminal = true
	lines := start(t.Context(), client, e)
	first, _ := lines.ReadString('\n')
	resized <- api.Window{Columns: 120, Rows: 40}
	if rest, err := io.ReadAll(lines); first+string(rest) != "30 100\r\n40 120\r\n" || err != nil {
		t.Errorf("got %q and %q, error %v", first, rest, err)
	}
}

func awaitEnd(t *testing.T, pid string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := wait.Until(ctx, func() error {
		if text, _ := os.ReadFile("/proc/" + pid + "/cmdline"); len(text) > 0 {
			return fmt.Errorf("process %s still runs", pid)
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
}

func TestALostConnectionEndsTheCommandAndItsChildren(t *testing.T) {
	client, _ := connect(t)
	ctx, cancel := context.WithCancel(t.Context())
	pid, err := start(ctx, client, api.Exec{Command: shell("trap '' HUP; sleep 600 & echo $!; wait")}).ReadString('\n')
	if cancel(); err != nil {
		t.Fatal(err)
	}
	awaitEnd(t, strings.TrimSpace(pid))
}

func TestTheCommandsOfAnEarlierProcessEnd(t *testing.T) {
	machine := fmt.Sprint("test", os.Getpid())
	orphan := exec.CommandContext(t.Context(), "sleep", "600")
	orphan.Env = []string{"STRAKE_EXEC=" + machine + "/0/x"}
	if err := orphan.Start(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() {
		for ctx.Err() == nil { // the process shows its variables only after a moment
			session.EndOrphans(machine)
		}
	}()
	awaitEnd(t, fmt.Sprint(orphan.Process.Pid))
	_ = orphan.Wait()
}
