//go:build linux

// Package fdstore keeps sockets open while a service restarts, so that their clients wait and get no error.
// The service needs FileDescriptorStoreMax=, see systemd.service(5).
package fdstore

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Take returns the socket that an earlier process has stored under a name, or nil. Call it once for a name.
func Take(name string) *os.File {
	i := slices.Index(strings.Split(os.Getenv("LISTEN_FDNAMES"), ":"), name)
	if i < 0 || os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return nil
	}
	const first = 3
	unix.CloseOnExec(first + i)
	return os.NewFile(uintptr(first+i), name)
}

// Put stores a socket in place of the one with the same name. It does nothing outside of systemd.
func Put(name string, socket syscall.Conn) error {
	raw, err := socket.SyscallConn()
	if err == nil {
		err = Remove(name)
	}
	if err != nil {
		return err
	}
	return errors.Join(raw.Control(func(fd uintptr) { err = ofService().Add(name, fd) }), err)
}

// Remove makes systemd close a stored socket.
func Remove(name string) error { return ofService().Remove(name) }

// Notifier is the path of a socket for sd_notify(3). Its methods do nothing if it is empty.
type Notifier string

func ofService() Notifier { return Notifier(os.Getenv("NOTIFY_SOCKET")) }

// Add stores a file under a name.
func (path Notifier) Add(name string, fd uintptr) error {
	return path.Send("FDSTORE=1\nFDNAME="+name, unix.UnixRights(int(fd)))
}

// Remove makes systemd close the files with a name.
func (path Notifier) Remove(name string) error {
	return path.Send("FDSTOREREMOVE=1\nFDNAME="+name, nil)
}

// Send sends a message.
func (path Notifier) Send(state string, rights []byte) error {
	if path == "" {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &unix.Timeval{Sec: 5}); err != nil {
		return err
	}
	return unix.Sendmsg(fd, []byte(state), rights, &unix.SockaddrUnix{Name: string(path)}, 0)
}
