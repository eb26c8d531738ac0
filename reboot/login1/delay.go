//go:build linux

package login1

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"
)

// DelayShutdown calls prepare with true when the host is about to shut down, before any service stops.
// logind waits for the call, but by default only for five seconds: see InhibitDelayMaxSec= in
// logind.conf(5). If the shutdown is cancelled, prepare gets false.
//
// DelayShutdown returns when ctx ends or the connection is lost, always with an error. Call it again then.
func DelayShutdown(ctx context.Context, why string, prepare func(ctx context.Context, isStopping bool)) error {
	l, err := connect(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	signals := make(chan *dbus.Signal, 8)
	l.Signal(signals)
	if err := l.AddMatchSignalContext(ctx, dbus.WithMatchSender(busName), dbus.WithMatchInterface(manager), dbus.WithMatchMember("PrepareForShutdown")); err != nil {
		return fmt.Errorf("watch for a shutdown: %w", err)
	}
	for {
		var lock dbus.UnixFD
		if err := l.call(root, manager+".Inhibit", "shutdown", "strake", why, "delay").Store(&lock); err != nil {
			return fmt.Errorf("delay a shutdown: %w", err)
		}
		unix.CloseOnExec(int(lock)) // a child would keep the lock
		isAnnounced := l.awaitShutdown(signals, true)
		if isAnnounced {
			prepare(ctx, true)
		}
		if err := unix.Close(int(lock)); err != nil || !isAnnounced || !l.awaitShutdown(signals, false) {
			return cmp.Or(err, ctx.Err(), errors.New("the connection to logind is lost"))
		}
		prepare(ctx, false)
	}
}

// awaitShutdown waits for the signal PrepareForShutdown with a value. It returns false if the connection ends.
func (l logind) awaitShutdown(signals <-chan *dbus.Signal, value bool) bool {
	for s := range signals {
		// Any local user can send such a signal to this connection, so the sender must be logind.
		if s.Name == manager+".PrepareForShutdown" && len(s.Body) == 1 && s.Body[0] == value {
			var owner string
			if err := l.BusObject().Call("org.freedesktop.DBus.GetNameOwner", 0, busName).Store(&owner); err == nil && owner == s.Sender {
				return true
			}
		}
	}
	return false
}
