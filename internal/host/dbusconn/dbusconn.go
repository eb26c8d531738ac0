// Package dbusconn opens D-Bus connections on which no call can wait for ever.
package dbusconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/godbus/dbus/v5"
)

// Open connects with a function such as dbus.ConnectSystemBus. The connection closes when ctx ends, or
// when the handshake or a call takes longer than the limit. All waiting calls then fail.
//
// A context for each call is not enough: godbus and go-systemd make calls of their own that take none.
func Open(ctx context.Context, limit time.Duration, connect func(...dbus.ConnOption) (*dbus.Conn, error)) (*dbus.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	expire := func() { cancel(fmt.Errorf("D-Bus has not answered in %v", limit)) }
	defer time.AfterFunc(limit, expire).Stop()

	var timers sync.Map // by the serial number of a call
	sent := func(m *dbus.Message) {
		if m.Type == dbus.TypeMethodCall && m.Flags&dbus.FlagNoReplyExpected == 0 {
			timers.Store(m.Serial(), time.AfterFunc(limit, expire))
		}
	}
	received := func(m *dbus.Message) {
		serial, _ := m.Headers[dbus.FieldReplySerial].Value().(uint32)
		if timer, ok := timers.LoadAndDelete(serial); ok {
			timer.(*time.Timer).Stop()
		}
	}
	conn, err := connect(dbus.WithContext(ctx), dbus.WithOutgoingInterceptor(sent), dbus.WithIncomingInterceptor(received))
	if err != nil {
		defer cancel(nil)
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	context.AfterFunc(conn.Context(), func() { cancel(nil) })
	return conn, nil
}

// ConnectSystemd connects to systemd's own socket for root. It works without a D-Bus daemon.
func ConnectSystemd(options ...dbus.ConnOption) (*dbus.Conn, error) {
	conn, err := dbus.Dial("unix:path=/run/systemd/private", options...)
	if err != nil {
		return nil, err
	}
	if err := conn.Auth([]dbus.Auth{dbus.AuthExternal(strconv.Itoa(os.Getuid()))}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
