package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

const (
	// closeTimeout is the time in which most servers close a connection whose client has nothing to say.
	closeTimeout = time.Second
	// lateAnswerLimit is the time for which the answer to a request still shows that a server works.
	lateAnswerLimit = time.Minute
)

// silenceError is the failure of a web server that hangs, or is busy. Only its next answer tells the two apart.
type silenceError struct{ route unit.Route }

func (e silenceError) Error() string {
	return fmt.Sprintf("health check failed: port %d takes connections, but does not answer", e.route.Target)
}

// isSilentSite reports whether a check has failed only because the server of a Host= has not answered in time.
func isSilentSite(err error) bool {
	silence, ok := errors.AsType[silenceError](err)
	return ok && silence.route.Host != ""
}

// answerCheck fails if the web server of one route hangs. Its kernel would still accept connections.
//
//  1. The check ends an empty connection. Most servers then close it, and log nothing.
//  2. Otherwise the check sends a request, and waits for any answer.
//
// The answer may belong to the request of an earlier check. So a server with a long queue is not healed while it works.
type answerCheck struct {
	route    unit.Route
	answered chan struct{} // gets an element for an answer
}

func newAnswerCheck(r unit.Route) answerCheck { return answerCheck{r, make(chan struct{}, 1)} }

// run takes a new connection for step 1, and the function that makes another one. The requests end with ctx.
func (c answerCheck) run(ctx context.Context, empty net.Conn, dial func() (net.Conn, error)) error {
	select {
	case <-c.answered: // it says nothing about now
	default:
	}
	half, ok := empty.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil || !isSilent(empty, closeTimeout) {
		return nil
	}
	conn, err := dial()
	if err != nil {
		return silenceError{c.route}
	}
	go c.request(ctx, conn)
	timeout := time.NewTimer(checkTimeout)
	defer timeout.Stop()
	select {
	case <-c.answered:
		return nil
	case <-timeout.C:
		return silenceError{c.route}
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c answerCheck) request(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, err := fmt.Fprintf(conn, "HEAD / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", cmp.Or(c.route.Host, "localhost"))
	if err == nil && !isSilent(conn, lateAnswerLimit) {
		wait.Notify(c.answered)
	}
}

func isSilent(conn net.Conn, limit time.Duration) bool {
	_ = conn.SetReadDeadline(time.Now().Add(limit)) // fails only if the read does
	_, err := conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}
