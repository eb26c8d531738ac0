package sockets_test

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
)

func TestOneListenerServesSeveralAddressesOrNone(t *testing.T) {
	memnet.Run(t, func(t testing.TB) {
		addresses := []string{"127.0.0.1:80", "127.0.0.2:80"}
		if _, err := sockets.ListenAll(t.Context(), addresses[0], addresses[0]); !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatalf("got %v, want EADDRINUSE", err)
		}
		l, err := sockets.ListenAll(t.Context(), addresses...)
		if err != nil {
			t.Fatal(err)
		}
		for _, address := range addresses {
			client, err := new(sockets.Dialer).DialContext(t.Context(), "tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			if server, err := l.Accept(); err != nil || server.LocalAddr().String() != address {
				t.Fatalf("got %v and %v, want a connection at %s", server, err, address)
			}
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v after Close, want net.ErrClosed", err)
		}
	})
}
