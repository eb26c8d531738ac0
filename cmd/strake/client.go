package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
)

// The requests that commands send to a daemon.
const (
	reportPath  = "/strake/v1/report"
	loginPath   = "/strake/v1/login"
	programPath = "/strake/v1/program"
)

// client is the access of a command to the store and to the daemons. It uses the identity of this
// machine, and works while the local daemon is down. Its connections end with the process.
type client struct {
	id        *trust.Identity
	node      *cluster.Node
	transport *http.Transport
}

func openClient() (*client, error) {
	id, err := loadIdentity()
	if err != nil {
		return nil, err
	}
	node, err := cluster.New(cluster.Config{Dir: stateDir}, id)
	return &client{id, node, &http.Transport{TLSClientConfig: id.Client(), DisableKeepAlives: true}}, err
}

var (
	errNotRoot   = errors.New("this command needs root")
	errNoCluster = errors.New("this machine is in no cluster: run strake up or strake join")
)

func loadIdentity() (*trust.Identity, error) {
	id, err := trust.Load(stateDir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, errNoCluster
	case errors.Is(err, fs.ErrPermission):
		return nil, errNotRoot
	case err != nil:
		return nil, err
	}
	// Refuse an identity that was copied from another machine.
	if own, _ := os.ReadFile("/etc/machine-id"); strings.TrimSpace(string(own)) != id.Self().ID {
		return nil, fmt.Errorf("%s belongs to a machine with another /etc/machine-id: run strake leave --force, and join again", stateDir)
	}
	return id, nil
}

// localFleet returns a client of fleet's API on this machine.
func localFleet() *api.Client {
	c, _ := api.NewClient(api.ClientConfig{Timeout: 10 * time.Second}) // the default endpoint is valid
	return c
}

func apiURL(m trust.Machine) string { return "https://" + netip.AddrPortFrom(m.Addr, apiPort).String() }

// call sends a request to the daemon of a machine, and decodes its response into result.
func (c *client) call(ctx context.Context, m trust.Machine, method, path string, body []byte, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, apiURL(m)+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	switch text, err := io.ReadAll(response.Body); {
	case err != nil || response.StatusCode == http.StatusNoContent:
		return err
	case response.StatusCode == http.StatusForbidden:
		return errRemoved
	case response.StatusCode != http.StatusOK:
		return errors.New(strings.TrimSpace(string(text)))
	default:
		return json.Unmarshal(text, result)
	}
}

var errRemoved = errors.New("this machine was removed from the cluster")

type loginCmd struct{}

func (loginCmd) Run(ctx context.Context, c *client) error {
	var code string
	if err := c.call(ctx, c.id.Self(), http.MethodPost, loginPath, nil, &code); err != nil {
		return fmt.Errorf("ask strake.service for a code: %w", err)
	}
	id, err := loadIdentity() // the daemon may just have renewed the certificate
	if err != nil {
		return err
	}
	cert, err := id.Certificate()
	if err != nil {
		return err
	}
	fmt.Printf("%s/login#%s\n\nThe link works once, for %.0f minutes. The browser will warn about the certificate.\nIts SHA-256 fingerprint is %x.\n",
		apiURL(id.Self()), code, page.CodeTTL.Minutes(), sha256.Sum256(cert.Leaf.Raw))
	return nil
}

// poll repeats a check until it succeeds. If ctx ends, it returns the last error of the check.
func poll(ctx context.Context, check func() error) (last error) {
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, 500*time.Millisecond) {
		if err := check(); err == nil {
			return nil
		} else if ctx.Err() == nil || last == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return last
		case <-time.After(delay):
		}
	}
}

// progress tells a user at a terminal what a command waits for.
func progress(format string, args ...any) {
	if term.IsTerminal(int(os.Stderr.Fd())) {
		fmt.Fprintf(os.Stderr, format+" ...\n", args...)
	}
}

// execute runs a program. The error contains its output.
func execute(ctx context.Context, command ...string) error {
	if out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(command, " "), err, bytes.TrimSpace(out))
	}
	return nil
}
