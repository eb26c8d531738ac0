package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/node"
)

type httpsCmd struct {
	Addresses   []netip.Addr `arg:"" optional:"" name:"address" help:"Free address in the subnet of the machines, for the ports 80 and 443."`
	AllMachines bool         `help:"Use these ports on all machines instead, as on rented servers."`
	Behind      networks     `placeholder:"CIDR ..." help:"Networks of the proxies whose PROXY header or X-Forwarded-* count."`
	ACME        string       `name:"acme" placeholder:"EMAIL" help:"Order certificates, and accept the terms of the CA."`
	Directory   string       `name:"acme-directory" placeholder:"URL" help:"ACME directory of the CA. Default: Let's Encrypt."`
	Roots       string       `name:"acme-roots" placeholder:"FILE" help:"Certificates that sign the TLS certificate of a private CA."`
	Unset       []string     `placeholder:"FLAG" enum:"acme,acme-directory,acme-roots,behind" help:"Remove a setting: acme, acme-directory, acme-roots or behind."`
	Off         bool         `help:"Stop serving HTTPS."`
}

func (cmd httpsCmd) Run(ctx context.Context, c *node.Client) error {
	hasPlace := cmd.Addresses != nil || cmd.AllMachines
	hasSettings := cmd.ACME+cmd.Directory+cmd.Roots != "" || cmd.Behind != nil || cmd.Unset != nil
	switch {
	case cmd.Off && hasPlace, cmd.Off && hasSettings:
		return errors.New("--off takes no other argument")
	case cmd.Off:
		return c.DisableHTTPS(ctx)
	}
	present, err := c.HTTPS(ctx)
	if err != nil {
		return err
	}
	h, err := cmd.change(present)
	if err != nil {
		return err
	}
	if err := c.EnableHTTPS(ctx, h); err != nil {
		return err
	}
	fmt.Println("HTTPS is on for the units with Host=. For their certificates, see: strake status")
	if present != nil {
		fmt.Println("Its settings are now:", terminal.Cell(httpsFlags(h)))
	}
	if h.Email == "" {
		fmt.Println("Without --acme, Strake orders and renews no certificates.")
	}
	return nil
}

// change applies the flags to the present settings, which are nil while HTTPS is off.
func (cmd httpsCmd) change(present *node.HTTPSConfig) (node.HTTPSConfig, error) {
	h := *cmp.Or(present, &node.HTTPSConfig{})
	hasPlace := cmd.Addresses != nil || cmd.AllMachines
	hasTwoPlaces := cmd.Addresses != nil && cmd.AllMachines
	lacksPlace := !hasPlace && present == nil
	if hasTwoPlaces || lacksPlace {
		return h, errors.New("give either an address or --all-machines, see strake https --help")
	}
	isGiven := map[string]bool{"acme": cmd.ACME != "", "acme-directory": cmd.Directory != "", "acme-roots": cmd.Roots != "", "behind": cmd.Behind != nil}
	if err := checkUnset(cmd.Unset, isGiven); err != nil {
		return h, err
	}
	switch { // the directory is of no use without ACME, and its roots are of no use for Let's Encrypt
	case slices.Contains(cmd.Unset, "acme"):
		h.Email = ""
		fallthrough
	case slices.Contains(cmd.Unset, "acme-directory"):
		h.Directory = ""
		fallthrough
	case slices.Contains(cmd.Unset, "acme-roots"):
		h.Roots = ""
	}
	if hasPlace {
		h.Addrs = cmd.Addresses
	}
	if cmd.Behind != nil || slices.Contains(cmd.Unset, "behind") {
		h.Behind = cmd.Behind
	}
	h.Email = cmp.Or(cmd.ACME, h.Email)
	h.Directory = cmp.Or(cmd.Directory, h.Directory)
	if cmd.Roots == "" {
		return h, nil
	}
	text, err := os.ReadFile(cmd.Roots)
	h.Roots = string(text)
	return h, err
}

// httpsFlags returns the arguments that stand for the settings.
func httpsFlags(h node.HTTPSConfig) string {
	var words []string
	for _, addr := range h.Addrs {
		words = append(words, addr.String())
	}
	if words == nil {
		words = []string{"--all-machines"}
	}
	if h.Email != "" {
		words = append(words, "--acme", h.Email)
	}
	if h.Directory != "" {
		words = append(words, "--acme-directory", h.Directory)
	}
	if h.Roots != "" {
		words = append(words, "--acme-roots", "(stored)")
	}
	for _, network := range h.Behind {
		words = append(words, "--behind", network.String())
	}
	return strings.Join(words, " ")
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
	return (*networkList)(n).UnmarshalText([]byte(text))
}

// networkList is like networks, but takes one word, because a path may follow.
type networkList []netip.Prefix

// UnmarshalText adds to the list.
func (n *networkList) UnmarshalText(text []byte) error {
	words := strings.Fields(strings.ReplaceAll(string(text), ",", " "))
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
