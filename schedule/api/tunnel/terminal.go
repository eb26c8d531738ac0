package tunnel

import (
	"os"

	"golang.org/x/crypto/ssh"
	"golang.org/x/term"
)

// attachTerminal gives the session a terminal of the same size as f. It also puts f into raw mode,
// so that every key reaches the session. The function restore ends the raw mode.
func attachTerminal(session *ssh.Session, f *os.File) (restore func(), err error) {
	fd := int(f.Fd())
	width, height, err := term.GetSize(fd)
	if err != nil || width == 0 {
		width, height = 80, 24
	}
	if err := session.RequestPty("xterm-256color", height, width, ssh.TerminalModes{ssh.ECHO: 1}); err != nil {
		return nil, err
	}
	before, err := term.MakeRaw(fd)
	if err != nil {
		return nil, err
	}
	return func() { _ = term.Restore(fd, before) }, nil
}
