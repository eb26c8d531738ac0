package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule/node"
)

type httpsCmd struct {
	Addresses   []netip.Addr `arg:"" optional:"" name:"address" help:"Free address in the subnet of the machines, for the ports 80 and 443."`
	AllMachines bool         `help:"Use these ports on all machines instead, as on rented servers."`
	Behind      networks     `placeholder:"CIDR ..." help:"Networks of the proxies whose PROXY header or X-Forwarded-* count."`
	ACME        string       `name:"acme" placeholder:"EMAIL" help:"Order certificates, and accept the terms of the CA."`
	Directory   string       `name:"acme-directory" placeholder:"URL" help:"ACME directory of the CA. Default: Let's Encrypt."`
	Roots       string       `name:"acme-roots" placeholder:"FILE" help:"Certificates that sign the TLS certificate of a private CA."`
	Off         bool         `help:"Stop serving HTTPS."`
}

func (cmd httpsCmd) Run(ctx context.Context, c *node.Client) error {
	h := node.HTTPSConfig{Addrs: cmd.Addresses, Email: cmd.ACME, Directory: cmd.Directory, Behind: cmd.Behind}
	hasAddress := len(h.Addrs) > 0
	hasPlace := hasAddress || cmd.AllMachines
	hasSettings := cmd.ACME+cmd.Directory+cmd.Roots != "" || cmd.Behind != nil
	switch {
	case cmd.Off && hasPlace, cmd.Off && hasSettings:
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
	if h.Email == "" {
		fmt.Println("Without --acme, Strake orders and renews no certificates, also if an earlier call had that flag.")
	}
	return nil
}

// networks is a flag that takes several networks, with spaces or commas between them. It can be repeated.
type networks []netip.Prefix

// Decode implements kong.MapperValue. After a space, it takes only a word with a slash: an address there is an
// argument of the command.
func (n *networks) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("network", &text); err != nil {
		return err
	}
	for ctx.Scan.Peek().IsValue() && strings.Contains(ctx.Scan.Peek().String(), "/") {
		text += " " + ctx.Scan.Pop().String()
	}
	words := strings.Fields(strings.ReplaceAll(text, ",", " "))
	if len(words) == 0 {
		return errors.New("expected a network such as 192.0.2.0/24")
	}
	for _, word := range words {
		if addr, err := netip.ParseAddr(word); err == nil {
			word = fmt.Sprint(addr, "/", addr.BitLen())
		}
		network, err := netip.ParsePrefix(word)
		if err != nil {
			return fmt.Errorf("%q is neither an address nor a network such as 192.0.2.0/24", word)
		}
		*n = append(*n, network)
	}
	return nil
}
