// Package command runs other programs with a time limit.
package command

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

// Output runs a program and returns its output. An error contains its standard error. After the limit,
// Output kills the program, and the error matches context.DeadlineExceeded.
func Output(ctx context.Context, limit time.Duration, argv ...string) ([]byte, error) {
	return Pipe(ctx, limit, "", argv...)
}

// Pipe is like Output, with a text as the standard input.
func Pipe(ctx context.Context, limit time.Duration, input string, argv ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%s has not answered in %v: %w", argv[0], limit, context.DeadlineExceeded))
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = strings.NewReader(input), &stdout, &stderr, 5*time.Second
	ended := make(chan error, 1)
	go func() { ended <- cmd.Run() }()
	select {
	case <-ctx.Done(): // a process that waits for a dead disk outlives the signal
		return nil, context.Cause(ctx)
	case err := <-ended:
		switch {
		case err != nil && ctx.Err() != nil:
			err = context.Cause(ctx)
		case err != nil && stderr.Len() > 0:
			err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
		}
		return stdout.Bytes(), err
	}
}
