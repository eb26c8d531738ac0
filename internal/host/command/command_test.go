//go:build unix

package command_test

import (
	"context"
	"errors"
	"io"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

type writerFunc func() error

func (f writerFunc) Write(p []byte) (int, error) { return len(p), f() }

func TestAProgramGetsItsInputFolderAndVariables(t *testing.T) {
	t.Setenv("KEPT", "kept")
	t.Setenv("REPLACED", "old")
	var out strings.Builder
	s := command.Stream{In: strings.NewReader("input"), Out: &out, Dir: "/", Env: []string{"REPLACED=new"}}
	err := s.Run(t.Context(), time.Minute, "sh", "-c", "echo noise >&2; echo $(cat) $PWD $KEPT $REPLACED")
	if want := "input / kept new\n"; err != nil || out.String() != want {
		t.Errorf("got %q, %v, want %q", out.String(), err, want)
	}
}

func TestAnErrorHasTheStatusAndTheMessage(t *testing.T) {
	out, err := command.Output(t.Context(), time.Minute, "sh", "-c", "echo part; echo reason >&2; exit 3")
	if want := "exit status 3: reason"; !errors.As(err, new(*exec.ExitError)) || err.Error() != want || string(out) != "part\n" {
		t.Errorf("got %q, %v, want the output and %q", out, err, want)
	}
}

func TestAnErrorMatchesItsCause(t *testing.T) {
	for _, c := range []struct {
		stream command.Stream
		limit  time.Duration
		argv   string
		want   error
	}{
		{command.Stream{}, time.Minute, "no-such-program", exec.ErrNotFound},
		{command.Stream{}, 10 * time.Millisecond, "sleep 60", context.DeadlineExceeded},
		{command.Stream{Grace: time.Second}, 10 * time.Millisecond, "sleep 60", context.DeadlineExceeded},
		{command.Stream{In: iotest.ErrReader(io.ErrUnexpectedEOF)}, time.Minute, "cat", io.ErrUnexpectedEOF},
		{command.Stream{Out: writerFunc(func() error { return io.ErrClosedPipe })}, time.Minute, "echo", io.ErrClosedPipe},
	} {
		if err := c.stream.Run(t.Context(), c.limit, strings.Fields(c.argv)...); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.argv, err, c.want)
		}
	}
}

func TestACanceledProgramEndsAndWritesNoMore(t *testing.T) {
	for _, c := range []struct {
		grace        time.Duration
		script, want string
	}{
		{time.Minute, "trap 'echo cleaned up >&2; exit' INT; while echo; do sleep 0.01; done", "no room: cleaned up"},
		{50 * time.Millisecond, "trap '' INT; echo; exec sleep 600", "no room"},
		{0, "(for i in 1 2 3 4 5 6; do echo; sleep 0.02; done) & wait", "no room"},
	} {
		ctx, cancel := context.WithCancelCause(t.Context())
		var writes atomic.Int32
		out := writerFunc(func() error { writes.Add(1); cancel(errors.New("no room")); return nil })
		err := command.Stream{Out: out, Grace: c.grace}.Run(ctx, time.Minute, "sh", "-c", c.script)
		before := writes.Load()
		time.Sleep(150 * time.Millisecond)
		if late := writes.Load() - before; err == nil || err.Error() != c.want || late > 0 {
			t.Errorf("%s: got %v and %d late writes, want %q and none", c.script, err, late, c.want)
		}
	}
}

func TestTheLimitEndsTheWaitForABlockedInput(t *testing.T) {
	r, w := io.Pipe()
	defer w.Close()
	err := command.Stream{In: r, Grace: 50 * time.Millisecond}.Run(t.Context(), 200*time.Millisecond, "cat")
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
}
