package sockets

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"
)

// This file serves HTTP with limits that suit a port which strangers can reach.

// ServeHTTP serves HTTP. It returns nil when ctx ends.
func ServeHTTP(ctx context.Context, l net.Listener, handler http.Handler) error {
	server := &http.Server{
		Handler: handler, ReadTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0), // a stranger could fill the log with failed handshakes
	}
	server.BaseContext = BaseContext(ctx)
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
