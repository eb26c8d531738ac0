//go:build linux

package fleet

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"os/user"
	"strconv"
)

// DefaultSocket is the socket at which fleetctl looks for the API.
const DefaultSocket = "/run/fleet.sock"

// ListenSocket creates or replaces a socket for the API. If the group fleet exists, its members may use
// the socket.
func ListenSocket(path string) (*net.UnixListener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: path})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	gid := -1
	if group, err := user.LookupGroup("fleet"); err == nil {
		gid, _ = strconv.Atoi(group.Gid)
	}
	if err := errors.Join(os.Chown(path, -1, gid), os.Chmod(path, 0o660)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
