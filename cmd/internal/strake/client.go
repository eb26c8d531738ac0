package strake

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/term"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/node"
)

var (
	errNotRoot   = errors.New("this command needs root")
	errNoCluster = errors.New("this machine is in no cluster")
)

func openClient() (*node.Client, error) { return connect(clientConfig()) }

func connect(cfg node.Config) (*node.Client, error) {
	c, err := node.Connect(cfg)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, explainNoCluster()
	case errors.Is(err, fs.ErrPermission):
		return nil, errNotRoot
	case errors.Is(err, node.ErrOtherMachine):
		return nil, fmt.Errorf("%s belongs to a machine with another /etc/machine-id: run strake leave --force, and join again", stateDir)
	}
	return c, err
}

type loginCmd struct{}

func (loginCmd) Run(ctx context.Context, c *node.Client) error {
	link, err := c.Login(ctx)
	if err != nil {
		return fmt.Errorf("ask strake.service for a code: %w", err)
	}
	id, err := trust.Load(stateDir) // the daemon may just have renewed the certificate
	if err != nil {
		return err
	}
	cert, err := id.Certificate()
	if err != nil {
		return err
	}
	fmt.Printf("%s\n\nThe link works once, for %.0f minutes. The browser will warn about the certificate.\nIts SHA-256 fingerprint is %x.\n",
		link, page.CodeTTL.Minutes(), sha256.Sum256(cert.Leaf.Raw))
	return nil
}

// progress tells a user at a terminal what a command waits for.
func progress(step string) {
	if term.IsTerminal(int(os.Stderr.Fd())) {
		printStep(step)
	}
}

func printStep(step string) { fmt.Fprintln(os.Stderr, terminal.Cell(step), "...") }
