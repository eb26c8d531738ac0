// Package command runs other programs with a time limit.
package command

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/silence"
)

// Output runs a program and returns its output. An error contains its standard error. After the limit,
// Output kills the program, and the error matches context.DeadlineExceeded.
func Output(ctx context.Context, limit time.Duration, argv ...string) ([]byte, error) {
	return Pipe(ctx, limit, "", argv...)
}

// Execute runs a program, and names it in its error. The time limit allows for a job of systemd that waits for other units.
func Execute(ctx context.Context, argv ...string) error {
	if _, err := Output(ctx, 5*time.Minute, argv...); err != nil {
		return fmt.Errorf("%s: %w", strings.Join(argv, " "), err)
	}
	return nil
}

// Pipe is like Output, with a text as the standard input.
func Pipe(ctx context.Context, limit time.Duration, input string, argv ...string) ([]byte, error) {
	var stdout bytes.Buffer
	err := Stream{In: strings.NewReader(input), Out: &stdout}.Run(ctx, limit, argv...)
	return stdout.Bytes(), err
}

// Stream connects a program. All fields are optional.
type Stream struct {
	In  io.Reader
	Out io.Writer
	// Err gets the standard error, which an error contains all the same.
	Err io.Writer
	Dir string
	Env []string // beside those of this process
	// Grace is the time that the program gets after SIGINT. Default: it is killed, and Run does not wait.
	Grace time.Duration
	// Silence ends a program that has moved no data for this time, and has not computed. The error then matches
	// silence.ErrStalled. Default: only the limit ends it.
	Silence time.Duration
}

// NoLimit is the limit for a program that only Stream.Silence ends.
const NoLimit time.Duration = math.MaxInt64

// Run is like Output. It writes nothing to Out after it has returned. It waits for a blocked In until the
// limit, also if the program has ended.
func (s Stream) Run(ctx context.Context, limit time.Duration, argv ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%s has not answered in %v: %w", argv[0], limit, context.DeadlineExceeded))
	defer cancel()
	ctx, watchdog := silence.Watch(ctx, cmp.Or(s.Silence, NoLimit))
	defer watchdog.Stop()
	var text bytes.Buffer
	stdout := &gate{w: cmp.Or(s.Out, io.Discard)}
	stderr := &gate{w: io.MultiWriter(&text, cmp.Or(s.Err, io.Discard))}
	defer stdout.close()
	cmd := New(ctx, argv...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.WaitDelay = s.In, stdout, stderr, s.Dir, cmp.Or(s.Grace, 5*time.Second)
	cmd.Env = append(cmd.Environ(), s.Env...)
	cmd.Cancel = func() error {
		if errors.Is(context.Cause(ctx), silence.ErrStalled) { // an ssh would wait for its server long after its parent
			silence.KillDescendants(cmd.Process.Pid)
		}
		if s.Grace > 0 {
			return cmd.Process.Signal(os.Interrupt)
		}
		return cmd.Process.Kill()
	}
	ended := make(chan error, 1)
	go func() {
		if err := cmd.Start(); err != nil {
			ended <- err
			return
		}
		if s.Silence > 0 {
			go watchdog.Follow(ctx, cmd.Process.Pid)
		}
		ended <- cmd.Wait()
	}()
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		select {
		case <-ended: //nolint:errcheck // the end of ctx is the cause
		case <-time.After(2 * s.Grace): // a process that waits for a dead disk outlives the signal
		}
		err = ctx.Err()
	}
	stderr.close()
	if err != nil && ctx.Err() != nil {
		if err = context.Cause(ctx); s.Grace == 0 {
			return err
		}
	}
	if err != nil && text.Len() > 0 {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(text.Bytes()))
	}
	return err
}

// gate drops all that a program writes after close.
type gate struct {
	mu sync.Mutex
	w  io.Writer
}

func (g *gate) Write(p []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.w.Write(p)
}

func (g *gate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.w = io.Discard
}
