package tunnel

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
)

// KnownHosts verifies the keys of hosts with a known_hosts file of OpenSSH's format. It adds
// new hosts to the file if the user accepts them.
type KnownHosts struct {
	// Path is the path of the file, and may begin with "~/". The file need not exist.
	// Default "~/.fleetctl/known_hosts".
	Path string
	// Ask reads the user's answer and returns whether the user accepts a new host.
	// Before the call, the question is written to Out. Default: new hosts are refused.
	Ask func() bool
	// Out receives questions and warnings for the user. Default: none.
	Out io.Writer
}

var (
	errUnauthorized = errors.New("unauthorized host") // the user has not accepted the host
	errMismatch     = errors.New("host key mismatch") // the file has another key for the host
)

// knownHost is one line of the file.
type knownHost struct {
	patterns []string
	key      ssh.PublicKey
}

// check verifies the key of a host.
func (k KnownHosts) check(address string, key ssh.PublicKey) error {
	host := hostName(address)
	hosts, err := k.read()
	if err != nil {
		return err
	}
	known := false
	for _, h := range hosts {
		if !h.matches(host) {
			continue
		}
		if bytes.Equal(h.key.Marshal(), key.Marshal()) {
			return nil
		}
		known = true
	}
	if known {
		k.warnChanged(host, key)
		return errMismatch
	}
	fmt.Fprintf(k.Out, "The authenticity of host '%s' can't be established.\n", host)
	fmt.Fprintf(k.Out, "%s key fingerprint is %s (%s).\n", keyName(key), ssh.FingerprintLegacyMD5(key), ssh.FingerprintSHA256(key))
	fmt.Fprint(k.Out, "Are you sure you want to continue connecting (yes/no)? ")
	if k.Ask == nil || !k.Ask() {
		fmt.Fprintln(k.Out, "Host key verification failed.")
		return errUnauthorized
	}
	if err := k.add(host, key); err != nil {
		return err
	}
	fmt.Fprintf(k.Out, "Warning: Permanently added '%s' (%s) to the list of known hosts.\n", host, keyName(key))
	return nil
}

func (k KnownHosts) warnChanged(host string, key ssh.PublicKey) {
	const line = "@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@"
	fmt.Fprintln(k.Out, line)
	fmt.Fprintln(k.Out, "@    WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!     @")
	fmt.Fprintln(k.Out, line)
	fmt.Fprintf(k.Out, "The host %s has a new key, or an attacker intercepts the connection.\n", host)
	fmt.Fprintf(k.Out, "The fingerprint of the %s key is %s (%s).\n", keyName(key), ssh.FingerprintLegacyMD5(key), ssh.FingerprintSHA256(key))
	fmt.Fprintf(k.Out, "If the host has a new key, remove the old one from %s.\n", k.Path)
}

// algorithms returns the algorithms of the known keys of a host, or nil for a new host. Only these
// algorithms are used in the handshake. Otherwise a host with several keys could present a key
// that is not in the file.
func (k KnownHosts) algorithms(address string) []string {
	hosts, err := k.read()
	if err != nil {
		return nil // check reports the error
	}
	var list []string
	for _, h := range hosts {
		if !h.matches(hostName(address)) {
			continue
		}
		names := []string{h.key.Type()}
		if names[0] == ssh.KeyAlgoRSA {
			names = []string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256, ssh.KeyAlgoRSA}
		}
		for _, name := range names {
			if !slices.Contains(list, name) {
				list = append(list, name)
			}
		}
	}
	return list
}

// read reads the file. It skips lines with markers or hashed names, and prints a warning.
func (k KnownHosts) read() ([]knownHost, error) {
	text, err := os.ReadFile(k.Path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var hosts []knownHost
	lines := bufio.NewScanner(bytes.NewReader(text))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if strings.HasPrefix(line, "@") || strings.HasPrefix(line, "|") {
			fmt.Fprintf(k.Out, "WARN %s:%d: markers and hashed names are not supported, line is ignored\n", k.Path, n)
			continue
		}
		names, rest, _ := strings.Cut(line, " ")
		key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(rest))
		if err != nil {
			fmt.Fprintf(k.Out, "WARN %s:%d: invalid key, line is ignored\n", k.Path, n)
			continue
		}
		hosts = append(hosts, knownHost{strings.Split(names, ","), key})
	}
	return hosts, lines.Err()
}

func (k KnownHosts) add(host string, key ssh.PublicKey) error {
	if err := os.MkdirAll(filepath.Dir(k.Path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(k.Path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(host + " " + string(ssh.MarshalAuthorizedKey(key)))
	return errors.Join(err, f.Close())
}

// matches reports whether a host matches a pattern of the line, and none of the patterns that
// begin with "!".
func (h knownHost) matches(host string) bool {
	found := false
	for _, p := range h.patterns {
		p, not := strings.CutPrefix(p, "!")
		// In path.Match, brackets enclose character classes. In known_hosts they
		// are plain characters.
		ok, err := path.Match(strings.NewReplacer("[", `\[`, "]", `\]`).Replace(p), host)
		if err != nil || !ok {
			continue
		}
		if not {
			return false
		}
		found = true
	}
	return found
}

// hostName returns an address in the format of the file, which omits port 22.
func hostName(address string) string {
	host, port, err := net.SplitHostPort(address)
	switch {
	case err != nil:
		return address
	case port != "22":
		return "[" + host + "]:" + port
	case strings.Contains(host, ":"):
		return "[" + host + "]"
	}
	return host
}

// keyName returns the common name of a key's type, such as "RSA" or "ED25519".
func keyName(key ssh.PublicKey) string {
	name := strings.TrimPrefix(key.Type(), "ssh-")
	if strings.HasPrefix(name, "ecdsa") {
		name = "ecdsa"
	}
	return strings.ToUpper(name)
}
