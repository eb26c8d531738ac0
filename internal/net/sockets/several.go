package sockets

import (
	"context"
	"errors"
	"net"
	"sync"
)

// ListenAll is like Listen, with one listener for several addresses. Its Addr is the first one.
func ListenAll(ctx context.Context, addresses ...string) (net.Listener, error) {
	if len(addresses) == 1 {
		return Listen(ctx, addresses[0])
	}
	s := &several{accepted: make(chan accepted), closed: make(chan struct{})}
	for _, address := range addresses {
		l, err := Listen(ctx, address)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.listeners = append(s.listeners, l)
	}
	for _, l := range s.listeners {
		go s.forward(l)
	}
	return s, nil
}

// several joins listeners. It has a goroutine for each, which ends with Close.
type several struct {
	listeners []net.Listener // immutable after ListenAll
	accepted  chan accepted
	closed    chan struct{}
	closing   sync.Once
}

type accepted struct {
	conn net.Conn
	err  error
}

func (s *several) forward(l net.Listener) {
	for {
		conn, err := l.Accept()
		select {
		case s.accepted <- accepted{conn, err}:
		case <-s.closed:
			if err == nil {
				conn.Close()
			}
			return
		}
	}
}

func (s *several) Accept() (net.Conn, error) {
	select {
	case a := <-s.accepted:
		return a.conn, a.err
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *several) Addr() net.Addr { return s.listeners[0].Addr() }

func (s *several) Close() (err error) {
	s.closing.Do(func() { close(s.closed) })
	for _, l := range s.listeners {
		err = errors.Join(err, l.Close())
	}
	return err
}
