package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/strakeproject/strake/schedule/node"
)

type httpsCmd struct {
	Addresses   []netip.Addr `arg:"" optional:"" name:"address" help:"Free address in the subnet of the machines, for the ports 80 and 443."`
	AllMachines bool         `help:"Use these ports on all machines instead, for the balancer of a cloud."`
	ACME        string       `name:"acme" placeholder:"EMAIL" help:"Order certificates, and accept the terms of the CA."`
	Directory   string       `name:"acme-directory" placeholder:"URL" help:"ACME directory of the CA. Default: Let's Encrypt."`
	Roots       string       `name:"acme-roots" placeholder:"FILE" help:"Certificates that sign the TLS certificate of a private CA."`
	Off         bool         `help:"Stop serving HTTPS."`
}

func (cmd httpsCmd) Run(ctx context.Context, c *node.Client) error {
	h := node.HTTPSConfig{Addrs: cmd.Addresses, Email: cmd.ACME, Directory: cmd.Directory}
	switch hasAddress := len(h.Addrs) > 0; {
	case cmd.Off && (hasAddress || cmd.AllMachines || cmd.ACME+cmd.Directory+cmd.Roots != ""):
		return errors.New("--off takes no other argument")
	case cmd.Off:
		return c.DisableHTTPS(ctx)
	case hasAddress == cmd.AllMachines:
		return errors.New("give either an address or --all-machines, see strake https --help")
	case cmd.Roots != "":
		text, err := os.ReadFile(cmd.Roots)
		if err != nil {
			return err
		}
		h.Roots = string(text)
	}
	if err := c.EnableHTTPS(ctx, h); err != nil {
		return err
	}
	fmt.Println("HTTPS is on for the units with Host=. For their certificates, see: strake status")
	return nil
}
