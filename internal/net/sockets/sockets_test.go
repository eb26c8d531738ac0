package sockets_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
)

func TestTheTimeoutEndsAHandshakeWithASilentServer(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		l, err := sockets.Listen(t.Context(), "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		dialer := sockets.Dialer{Timeout: time.Minute}
		begin := time.Now()
		_, err = dialer.DialTLS(t.Context(), l.Addr().String(), &tls.Config{})
		if took := time.Since(begin); !errors.Is(err, context.DeadlineExceeded) || took != dialer.Timeout {
			t.Fatalf("got %v after %v, want a timeout after %v", err, took, dialer.Timeout)
		}
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("got %v, want a closed connection", err)
		}
	})
}

func TestBackgroundKeepsOnlyTheNetwork(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		type callerKey struct{}
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, "admin"))
		cancel()
		background := sockets.Background(ctx)
		if got, want := sockets.NetworkOf(background), sockets.NetworkOf(ctx); got == nil || got != want {
			t.Errorf("got the network %p, want %p", got, want)
		}
		if caller := background.Value(callerKey{}); caller != nil || background.Err() != nil {
			t.Errorf("got the caller %v and the error %v, want neither", caller, background.Err())
		}
	})
}
