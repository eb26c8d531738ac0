package fleetctl

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/rogpeppe/go-internal/testscript"
)

// sshd is the server of OpenSSH. Debian's package is openssh-server.
const sshd = "/usr/sbin/sshd"

// canLogIn is the condition [login] of scripts: sshd is installed, and the current user has a shell.
func canLogIn(condition string) (bool, error) {
	if condition != "login" {
		return false, fmt.Errorf("unknown condition %q", condition)
	}
	const script = `test -x "$0" && getent passwd "$(id -u)" | grep -qvE '/(nologin|false)$'`
	return exec.Command("sh", "-c", script, sshd).Run() == nil, nil
}

// startSSHD accepts SSH connections at an address, and sets SSHPORT for the script. The server
// accepts the current user with the key $WORK/.ssh/id_ed25519. Each connection has its own process
// of sshd, which ends with the connection.
func startSSHD(ts *testscript.TestScript, address string) {
	if os.Geteuid() == 0 {
		ts.Check(os.MkdirAll("/run/sshd", 0o755)) // sshd needs this directory if it runs as root
	}
	me, err := user.Current()
	ts.Check(err)
	hostKey, userKey := ts.MkAbs(".sshd/key"), ts.MkAbs(".ssh/id_ed25519")
	for _, path := range []string{hostKey, userKey} {
		ts.Check(os.MkdirAll(filepath.Dir(path), 0o700))
		ts.Check(ts.Exec("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path))
	}
	// StrictModes refuses keys in a directory that others can write, such as /tmp. In its own home, the shell
	// would run the user's start-up files, which can print.
	config := fmt.Sprintf("HostKey %s\nAuthorizedKeysFile %s.pub\nStrictModes no\nUsePAM no\nPidFile none\nPermitUserRC no\nSetEnv \"PATH=%s\" \"HOME=%s\"\n",
		hostKey, userKey, ts.Getenv("PATH"), filepath.Dir(hostKey))
	ts.Check(os.WriteFile(hostKey+".conf", []byte(config), 0o600))

	l, err := net.Listen("tcp", net.JoinHostPort(address, "0"))
	ts.Check(err)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed
			}
			socket, err := conn.(*net.TCPConn).File()
			conn.Close()
			if err != nil {
				continue
			}
			cmd := exec.Command(sshd, "-i", "-f", hostKey+".conf")
			cmd.Stdin, cmd.Stdout = socket, socket
			running.Go(func() {
				defer socket.Close()
				_ = cmd.Run() // an error means that the client has disconnected
			})
		}
	})
	ts.Defer(func() {
		l.Close()
		running.Wait()
	})
	ts.Setenv("SSHPORT", strconv.Itoa(l.Addr().(*net.TCPAddr).Port))
	ts.Setenv("FLEETCTL_SSH_USERNAME", me.Username)
}
