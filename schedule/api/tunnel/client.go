package tunnel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/strakeproject/strake/schedule/api"
)

// Config configures an SSH connection.
type Config struct {
	// User is the user name on the machine. Default "core".
	User string
	// AgentSocket is the Unix socket of the SSH agent. Default: $SSH_AUTH_SOCK.
	AgentSocket string
	// KeyFiles are the paths of private keys. Files that do not exist are skipped.
	// Default, if nil: id_ed25519, id_ecdsa and id_rsa in ~/.ssh.
	KeyFiles []string
	// AskPassphrase returns the passphrase of a key file. Default: a key file that has one fails.
	AskPassphrase func(path string) ([]byte, error)
	// Hosts verifies the key of the machine. Default: see KnownHosts.
	Hosts KnownHosts
	// InsecureSkipVerify accepts any key of the machine. Default: Hosts verifies it.
	InsecureSkipVerify bool
	// Via is the SSH connection through which to connect. Default: a direct connection.
	Via *Client
	// Timeout is the time limit for connecting. It does not include the time in which
	// the user answers questions. Default 10 s.
	Timeout time.Duration
}

// fill sets the defaults.
func (c *Config) fill() error {
	c.User = cmp.Or(c.User, "core")
	c.AgentSocket = cmp.Or(c.AgentSocket, os.Getenv("SSH_AUTH_SOCK"))
	if c.Timeout <= 0 {
		c.Timeout = 10 * time.Second
	}
	if c.AskPassphrase == nil {
		c.AskPassphrase = func(string) ([]byte, error) { return nil, errors.New("the key has a passphrase: add it to ssh-agent") }
	}
	if c.Hosts.Out == nil {
		c.Hosts.Out = io.Discard
	}
	home, err := os.UserHomeDir()
	if err == nil && c.KeyFiles == nil {
		for _, name := range []string{"id_ed25519", "id_ecdsa", "id_rsa"} {
			c.KeyFiles = append(c.KeyFiles, filepath.Join(home, ".ssh", name))
		}
	}
	if err != nil && c.Hosts.Path == "" && !c.InsecureSkipVerify {
		return fmt.Errorf("known hosts: %w", err)
	}
	if rest, ok := strings.CutPrefix(cmp.Or(c.Hosts.Path, "~/.fleetctl/known_hosts"), "~/"); ok {
		c.Hosts.Path = filepath.Join(home, rest)
	}
	return nil
}

// ErrNoAgent: there is no SSH agent, and no key file exists.
var ErrNoAgent = errors.New("SSH_AUTH_SOCK environment variable is not set. Verify ssh-agent is running. To start it: eval $(ssh-agent)")

// ErrTimeout: the connection was not established within Config.Timeout. A retry is safe.
var ErrTimeout = errors.New("timed out while initiating SSH connection")

// Client is an SSH connection to a machine. It is safe for concurrent use.
type Client struct {
	ssh   *ssh.Client
	agent agent.ExtendedAgent // nil without an agent
	conn  net.Conn            // to the agent
}

// Dial connects to host or host:port.
func Dial(ctx context.Context, address string, cfg Config) (*Client, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), "22")
	}
	c := &Client{}
	if err := c.openAgent(ctx, cfg); err != nil {
		return nil, err
	}
	var err error
	if c.ssh, err = c.connect(ctx, address, cfg); err != nil {
		c.closeAgent()
		return nil, err
	}
	return c, nil
}

// openAgent connects to the SSH agent. It ignores a failure if a key file exists, because the
// client can log in with that key.
func (c *Client) openAgent(ctx context.Context, cfg Config) error {
	err := ErrNoAgent
	if cfg.AgentSocket != "" {
		if c.conn, err = new(net.Dialer).DialContext(ctx, "unix", cfg.AgentSocket); err == nil {
			c.agent = agent.NewClient(c.conn)
			return nil
		}
		err = fmt.Errorf("SSH agent: %w", err)
	}
	if slices.ContainsFunc(cfg.KeyFiles, func(path string) bool { _, err := os.Stat(path); return err == nil }) {
		return nil
	}
	return err
}

func (c *Client) closeAgent() {
	if c.agent != nil {
		_ = c.conn.Close()
	}
}

// connect opens the TCP connection and does the SSH handshake.
func (c *Client) connect(ctx context.Context, address string, cfg Config) (*ssh.Client, error) {
	dialing, cancel := context.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	var conn net.Conn
	var err error
	if cfg.Via == nil {
		conn, err = new(net.Dialer).DialContext(dialing, "tcp", address)
	} else {
		conn, err = cfg.Via.ssh.DialContext(dialing, "tcp", address)
	}
	if err != nil {
		if ctx.Err() == nil && dialing.Err() != nil {
			return nil, ErrTimeout
		}
		return nil, err
	}
	var timedOut atomic.Bool
	timer := time.AfterFunc(cfg.Timeout, func() {
		timedOut.Store(true)
		conn.Close()
	})
	defer timer.Stop()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if ask := cfg.AskPassphrase; ask != nil {
		cfg.AskPassphrase = func(path string) ([]byte, error) {
			timer.Stop()
			defer timer.Reset(cfg.Timeout)
			return ask(path)
		}
	}
	config := &ssh.ClientConfig{
		User:            cfg.User,
		Auth:            []ssh.AuthMethod{ssh.PublicKeysCallback(func() ([]ssh.Signer, error) { return c.signers(cfg) })},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(),
	}
	if !cfg.InsecureSkipVerify {
		config.HostKeyAlgorithms = cfg.Hosts.algorithms(address)
		config.HostKeyCallback = func(_ string, _ net.Addr, key ssh.PublicKey) error {
			timer.Stop() // check may ask the user
			defer timer.Reset(cfg.Timeout)
			return cfg.Hosts.check(address, key)
		}
	}
	sc, channels, requests, err := ssh.NewClientConn(conn, address, config)
	if err != nil {
		conn.Close()
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case timedOut.Load():
			return nil, ErrTimeout
		case strings.Contains(err.Error(), "unable to authenticate"): // package ssh has no type for it
			return nil, fmt.Errorf("%w (user %s at %s)", err, cfg.User, address)
		}
		return nil, err
	}
	return ssh.NewClient(sc, channels, requests), nil
}

// Close closes the connection and all connections through it.
func (c *Client) Close() {
	_ = c.ssh.Close() // the machine may have disconnected
	c.closeAgent()
}

// Stdio is the input and output of a command on a machine.
type Stdio struct {
	In       io.Reader
	Out, Err io.Writer
	// Terminal is the local terminal, if Stdio.In reads from one. If it is set, the remote
	// command gets a pseudo-terminal.
	Terminal *os.File
	// ForwardAgent lets the command use the SSH agent.
	ForwardAgent bool
}

// Run runs a command and returns its exit code. An empty command starts the user's shell.
func (c *Client) Run(ctx context.Context, command string, std Stdio) (int, error) {
	session, err := c.ssh.NewSession()
	if err != nil {
		return 0, err
	}
	defer session.Close()
	defer context.AfterFunc(ctx, func() { session.Close() })()
	session.Stdin, session.Stdout, session.Stderr = std.In, std.Out, std.Err
	if std.ForwardAgent {
		if c.agent == nil {
			return 0, ErrNoAgent
		}
		err = agent.ForwardToAgent(c.ssh, c.agent)
		if err == nil {
			err = agent.RequestAgentForwarding(session)
		}
		if err != nil {
			return 0, fmt.Errorf("forward agent: %w", err)
		}
	}
	if std.Terminal != nil {
		restore, err := attachTerminal(session, std.Terminal)
		if err != nil {
			return 0, err
		}
		defer restore()
	}
	if command == "" {
		if err = session.Shell(); err == nil {
			err = session.Wait()
		}
	} else {
		err = session.Run(command)
	}
	if exit, ok := errors.AsType[*ssh.ExitError](err); ok {
		return exit.ExitStatus(), nil
	}
	return 0, err
}

// API returns a client of the fleetd at cfg.Endpoint, as the machine sees it. It overwrites cfg.Dial.
// The client works until c is closed.
func (c *Client) API(cfg api.ClientConfig) (*api.Client, error) {
	cfg.Dial = c.DialContext
	return api.NewClient(cfg)
}

// DialContext opens a connection from the machine to an address. The network is "tcp" or "unix".
// For "unix", fleetctl must be installed on the machine.
func (c *Client) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if network != "unix" {
		return c.ssh.DialContext(ctx, network, address)
	}
	type result struct {
		conn net.Conn
		err  error
	}
	dialed := make(chan result)
	go func() { // ends with the SSH connection at the latest
		conn, err := c.dialUnix(address)
		select {
		case dialed <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				conn.Close()
			}
		}
	}()
	select {
	case r := <-dialed:
		return r.conn, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// dialUnix connects to a Unix socket on the machine. It runs "fleetctl fd-forward" there.
func (c *Client) dialUnix(path string) (net.Conn, error) {
	session, err := c.ssh.NewSession()
	if err != nil {
		return nil, err
	}
	in, err := session.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := session.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := session.Start("fleetctl fd-forward " + Quote(path)); err != nil {
		_ = session.Close() // the error of Start matters more
		return nil, err
	}
	return &pipe{session: session, Reader: out, WriteCloser: in}, nil
}

// pipe is the connection to a remote "fleetctl fd-forward", over its stdin and stdout.
type pipe struct {
	session *ssh.Session
	io.Reader
	io.WriteCloser
}

func (p *pipe) Close() error {
	_ = p.WriteCloser.Close() // session.Close closes it too
	return p.session.Close()
}

// A pipe has no addresses and no deadlines. These methods make it a net.Conn.
func (p *pipe) LocalAddr() net.Addr              { return &net.UnixAddr{Name: "fd-forward", Net: "unix"} }
func (p *pipe) RemoteAddr() net.Addr             { return p.LocalAddr() }
func (p *pipe) SetDeadline(time.Time) error      { return nil }
func (p *pipe) SetReadDeadline(time.Time) error  { return nil }
func (p *pipe) SetWriteDeadline(time.Time) error { return nil }

// Quote returns the shell command that consists of exactly these words, for [Client.Run].
func Quote(words ...string) string {
	quoted := make([]string, 0, len(words))
	for _, word := range words {
		quoted = append(quoted, "'"+strings.ReplaceAll(word, "'", `'\''`)+"'")
	}
	return strings.Join(quoted, " ")
}
