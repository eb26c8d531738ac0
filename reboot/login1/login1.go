//go:build linux

// Package login1 reboots the machine through systemd-logind:
//
//	machine := login1.Machine{Delay: 5 * time.Minute}
//	cfg.Announce, cfg.Rebooter = machine.Announce, machine
//
// It respects inhibitors, even as root: "systemd-inhibit backup.sh" delays the reboot until the backup
// has finished.
package login1

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/dbusconn"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	busName = "org.freedesktop.login1"
	manager = busName + ".Manager"
	// pollInterval is the time between two checks for inhibitors and logins.
	pollInterval = 2 * time.Second
)

// ErrInhibited: a program blocks the shutdown. Retry later.
var ErrInhibited = errors.New("reboot is inhibited")

// Machine is this machine. It implements reboot.Rebooter.
type Machine struct {
	// Delay is the time that users have to log out. Default: none.
	Delay time.Duration
	// Logger receives the reasons for delays. Default: no logging.
	Logger *slog.Logger
}

// Announce waits until no program blocks the shutdown. If users are logged in, it then writes a warning
// to their terminals, and waits until they have logged out or Delay has passed. The users get at most
// half of the time until the deadline of ctx.
func (m Machine) Announce(ctx context.Context) error {
	log := cmp.Or(m.Logger, slog.New(slog.DiscardHandler))
	l, err := connect(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	if err = l.checkInhibitors(); errors.Is(err, ErrInhibited) {
		log.Info("waiting for an inhibitor", "err", err)
	}
	for errors.Is(err, ErrInhibited) {
		l.sleep(pollInterval)
		err = l.checkInhibitors()
	}
	if err != nil {
		return err
	}
	delay := m.Delay
	if deadline, ok := ctx.Deadline(); ok {
		delay = min(delay, time.Until(deadline)/2)
	}
	terminals, err := l.terminals()
	if len(terminals) > 0 {
		log.Info("Logins detected, delaying reboot for " + inWords(delay) + ".")
		broadcast(terminals, "System reboot in "+inWords(delay)+"!")
	}
	for end := time.Now().Add(delay); len(terminals) > 0 && time.Until(end) > 0; terminals, err = l.terminals() {
		l.sleep(min(pollInterval, time.Until(end)))
	}
	return err
}

// Reboot starts the reboot. It fails with [ErrInhibited] if a program blocks the shutdown.
func (Machine) Reboot(ctx context.Context) error {
	l, err := connect(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	if err := l.checkInhibitors(); err != nil {
		return err
	}
	// Only a refusal is an error. Without a response, the shutdown may have ended logind or the bus.
	refusal, ok := errors.AsType[dbus.Error](l.call(root, manager+".Reboot", false).Err)
	if ok && refusal.Name != "org.freedesktop.DBus.Error.NoReply" && refusal.Name != busName+".OperationInProgress" {
		return refusal
	}
	return nil
}

// logind is a connection to the system bus. It closes when its context ends.
type logind struct{ *dbus.Conn }

const root dbus.ObjectPath = "/org/freedesktop/login1"

func connect(ctx context.Context) (logind, error) {
	bus, err := dbusconn.Open(ctx, time.Minute, dbus.ConnectSystemBus)
	if err != nil {
		return logind{}, fmt.Errorf("Error initializing login connection: %w", err) //nolint:staticcheck // the text of locksmith
	}
	return logind{bus}, nil
}

func (l logind) call(object dbus.ObjectPath, method string, args ...any) *dbus.Call {
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()
	return l.Object(busName, object).CallWithContext(ctx, method, 0, args...)
}

func (l logind) sleep(d time.Duration) { _ = wait.Sleep(l.Context(), d) }

func (l logind) checkInhibitors() error {
	var inhibitors []struct {
		What, Who, Why, Mode string
		UID, PID             uint32
	}
	if err := l.call(root, manager+".ListInhibitors").Store(&inhibitors); err != nil {
		return fmt.Errorf("list inhibitors: %w", err)
	}
	for _, i := range inhibitors {
		if strings.HasPrefix(i.Mode, "block") && slices.Contains(strings.Split(i.What, ":"), "shutdown") {
			return fmt.Errorf("%w by %s (PID %d): %s", ErrInhibited, i.Who, i.PID, i.Why)
		}
	}
	return nil
}

// terminals returns the terminals of people, such as "pts/0". Login prompts and cron jobs have none.
func (l logind) terminals() ([]string, error) {
	var sessions []struct {
		ID         string
		UID        uint32
		User, Seat string
		Path       dbus.ObjectPath
	}
	if err := l.call(root, manager+".ListSessions").Store(&sessions); err != nil {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	var terminals []string
	for _, s := range sessions {
		var properties map[string]any
		_ = l.call(s.Path, "org.freedesktop.DBus.Properties.GetAll", busName+".Session").Store(&properties) // fails after a logout
		tty, _ := properties["TTY"].(string)
		if class, _ := properties["Class"].(string); tty != "" && strings.HasPrefix(class, "user") && properties["State"] != "closing" {
			terminals = append(terminals, tty)
		}
	}
	return terminals, nil
}

// broadcast writes a message to terminals. It skips a terminal whose buffer is full.
func broadcast(terminals []string, message string) {
	header := "Broadcast message from locksmithd at " + time.Now().Format(time.UnixDate) + ":"
	text := fmt.Appendf(nil, "\r%79s\r\n%-79s\a\a\r\n%-79s\r\n%79s\r\n", "", header, message, "")
	for _, name := range terminals {
		fd, err := unix.Open("/dev"+path.Join("/", name), unix.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		if _, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil { // never write to other devices
			_, _ = unix.Write(fd, text)
		}
		_ = unix.Close(fd)
	}
}

func inWords(d time.Duration) string {
	if d < 2*time.Minute {
		return fmt.Sprintf("%d seconds", d/time.Second)
	}
	return fmt.Sprintf("%d minutes", d/time.Minute)
}
