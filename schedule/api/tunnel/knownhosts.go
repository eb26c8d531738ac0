package tunnel

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

// KnownHosts verifies the keys of hosts with a known_hosts file of OpenSSH's format. It adds
// new hosts to the file if the user accepts them. The file may have wildcards, hashed names, and
// the markers @revoked and @cert-authority. An invalid line is skipped, unless the file has no valid one.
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

// knownHost is what the file says about one host.
type knownHost struct {
	verify       func(ssh.PublicKey) error
	keys         []ssh.PublicKey // without those of authorities
	hasAuthority bool
	isOpen       bool // the last line of the file has no newline
}

// check verifies the key of a host.
func (k KnownHosts) check(address string, presented ssh.PublicKey) error {
	h, err := k.read(address)
	if err != nil {
		return err
	}
	host, key := knownhosts.Normalize(address), presented
	cert, isCert := presented.(*ssh.Certificate)
	if isCert {
		key = cert.Key // without an authority, only the key of a certificate counts
	}
	if e, ok := errors.AsType[*knownhosts.RevokedError](h.verify(key)); ok {
		return fmt.Errorf("%s:%d: the key of host %s is revoked", k.Path, e.Revoked.Line, host)
	}
	switch {
	case h.has(key) || h.has(presented): // earlier versions have stored whole certificates
		return nil
	case h.hasAuthority && isCert:
		return h.verify(presented)
	case h.keys != nil:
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
	line := knownhosts.Line([]string{address}, key) + "\n"
	if h.isOpen {
		line = "\n" + line
	}
	if err := k.add(line); err != nil {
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
func (k KnownHosts) algorithms(address string) (list []string) {
	h, _ := k.read(address) // check reports the error
	for _, key := range h.keys {
		if key.Type() == ssh.KeyAlgoRSA {
			list = append(list, ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256)
		}
		list = append(list, key.Type())
	}
	return list
}

// read looks a host up in the file.
func (k KnownHosts) read(address string) (h knownHost, _ error) {
	data, err := os.ReadFile(k.Path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return h, err
	}
	callback, err := k.parse(string(data), address)
	if err != nil {
		return h, err
	}
	h.verify = func(key ssh.PublicKey) error { return callback(address, &net.TCPAddr{}, key) }
	lines := strings.Split(string(data), "\n")
	h.isOpen = lines[len(lines)-1] != ""
	// Package knownhosts lists the lines of a host only in the error for a wrong key.
	wrong, _ := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize)) // the size is right
	mismatch, ok := errors.AsType[*knownhosts.KeyError](h.verify(wrong))
	if !ok {
		return h, fmt.Errorf("%s: cannot look up %s", k.Path, address)
	}
	for _, known := range mismatch.Want {
		if strings.HasPrefix(strings.TrimSpace(lines[known.Line-1]), "@") {
			h.hasAuthority = true
		} else {
			h.keys = append(h.keys, known.Key)
		}
	}
	return h, nil
}

var (
	withoutPort = regexp.MustCompile(`\[([^\s\]]+)\]([,\s])`)
	anyHost     = regexp.MustCompile(`(^|[,\s])\*([,\s])`)
)

// parse gives package knownhosts a copy of the file if it would misread a pattern: fleet writes "[::1]" for
// port 22, and in OpenSSH "*" and "[host]:*" match all ports.
func (k KnownHosts) parse(text, address string) (ssh.HostKeyCallback, error) {
	if text == "" {
		return knownhosts.New()
	}
	_, port, _ := net.SplitHostPort(address) // Dial has checked it
	plain := anyHost.ReplaceAllString(withoutPort.ReplaceAllString(text, "$1$2"), "$1[*]:*$2")
	if plain == text && !strings.Contains(text, "]:*") {
		return knownhosts.New(k.Path)
	}
	f, err := os.CreateTemp("", "known_hosts")
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString(strings.ReplaceAll(plain, "]:*", "]:"+port))
	if err = cmp.Or(err, f.Close()); err != nil {
		return nil, err
	}
	callback, err := knownhosts.New(f.Name())
	if err != nil {
		return nil, errors.New(strings.Replace(err.Error(), f.Name(), k.Path, 1))
	}
	return callback, nil
}

func (h knownHost) has(key ssh.PublicKey) bool {
	return slices.ContainsFunc(h.keys, func(known ssh.PublicKey) bool { return slices.Equal(known.Marshal(), key.Marshal()) })
}

func (k KnownHosts) add(line string) error {
	if err := os.MkdirAll(filepath.Dir(k.Path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(k.Path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line)
	return errors.Join(err, f.Close())
}

// keyName returns the common name of a key's type, such as "RSA" or "ED25519".
func keyName(key ssh.PublicKey) string {
	name := strings.TrimPrefix(key.Type(), "ssh-")
	if strings.HasPrefix(name, "ecdsa") {
		name = "ecdsa"
	}
	return strings.ToUpper(name)
}
