package strake

import (
	"context"
	"encoding/pem"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
)

type grantCmd struct {
	Add    grantAddCmd    `cmd:"" help:"Print the token of a new grant."`
	List   grantListCmd   `cmd:"" help:"List the grants and the unused join tokens."`
	Remove grantRemoveCmd `cmd:"" help:"Remove a grant or a join token, and end its connections."`
	CA     grantCACmd     `cmd:"" name:"ca" help:"Print the certificate of the cluster, for Prometheus and curl."`
}

type grantAddCmd struct {
	Name string `arg:"" help:"Name of the person or the program."`
	Role string `required:"" enum:"read,operate,admin" help:"read, operate or admin. An admin is root on all machines."`
}

func (cmd grantAddCmd) Run(ctx context.Context, c *node.Client) error {
	token, err := c.AddGrant(ctx, cmd.Name, api.Role(cmd.Role))
	if err != nil {
		return err
	}
	fmt.Println(token)
	fmt.Fprintf(os.Stderr, "The token is shown only once. Enter it on the web page, or give it to fleetctl:\n"+
		"  export FLEETCTL_ENDPOINT=%s FLEETCTL_TOKEN_FILE=FILE\n", strings.Join(c.Endpoints(), ","))
	return nil
}

type grantListCmd struct{}

func (grantListCmd) Run(ctx context.Context, c *node.Client) error {
	all, err := c.Grants(ctx)
	if err != nil {
		return err
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tROLE\tADDED\tEXPIRES")
	for _, g := range all {
		if g.Role == "" {
			fmt.Fprintf(table, "%s\tjoin\t-\t%s\n", terminal.Cell(g.Name), g.Expires.Local().Format(time.DateTime))
		} else {
			fmt.Fprintf(table, "%s\t%s\t%s by %s\tnever\n", terminal.Cell(g.Name), terminal.Cell(string(g.Role)), g.Created.Local().Format(time.DateOnly), terminal.Cell(g.Author))
		}
	}
	return table.Flush()
}

type grantRemoveCmd struct {
	Name string `arg:"" help:"Name from the list."`
}

func (cmd grantRemoveCmd) Run(ctx context.Context, c *node.Client) error {
	return c.RemoveGrant(ctx, cmd.Name)
}

type grantCACmd struct{}

func (grantCACmd) Run(c *node.Client) error {
	return pem.Encode(os.Stdout, &pem.Block{Type: "CERTIFICATE", Bytes: c.Identity().CA()})
}
