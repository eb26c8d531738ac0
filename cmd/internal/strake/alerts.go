package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/node"
)

type alertsCmd struct {
	URL     *string        `placeholder:"WEBHOOK" help:"Webhook that gets JSON. With -, read the URL from the input."`
	Command *string        `placeholder:"TEXT" help:"Shell command that gets the same. It must work on each machine."`
	After   *time.Duration `placeholder:"TIME" help:"Time for which a problem must last, or be gone. Default: 2m."`
	Unset   []string       `placeholder:"FLAG" enum:"url,command,after" help:"Remove a setting: url, command or after."`
	Test    bool           `help:"Send a test message from this machine."`
	Off     bool           `help:"Remove the receiver."`
}

func (*alertsCmd) Help() string {
	return `A call keeps the settings that it does not name. Without flags, it shows them.

Examples:

  # Post each problem and its end to a chat.
  strake alerts --url https://chat.example.com/hooks/XXXX

  # Send a test message.
  strake alerts --test`
}

// Validate implements a hook of kong.
func (cmd alertsCmd) Validate() error {
	isEmpty := func(flag *string) bool { return flag != nil && strings.TrimSpace(*flag) == "" }
	switch {
	case cmd.Off && (cmd.changes() || cmd.Test):
		return errors.New("--off takes no other flag")
	case isEmpty(cmd.URL), isEmpty(cmd.Command):
		return errors.New("--url or --command is empty: to remove one, use --unset")
	}
	return checkUnset(cmd.Unset, map[string]bool{"url": cmd.URL != nil, "command": cmd.Command != nil, "after": cmd.After != nil})
}

// checkUnset refuses a call that both sets and removes a setting. The map tells which flags the call has.
func checkUnset(unset []string, isGiven map[string]bool) error {
	if i := slices.IndexFunc(unset, func(flag string) bool { return isGiven[flag] }); i >= 0 {
		return fmt.Errorf("--%s and --unset %[1]s contradict each other", unset[i])
	}
	return nil
}

func (cmd alertsCmd) changes() bool {
	return cmd.URL != nil || cmd.Command != nil || cmd.After != nil || cmd.Unset != nil
}

func (cmd alertsCmd) Run(ctx context.Context, c *node.Client) error {
	a, err := c.Alerts(ctx)
	if err != nil {
		return err
	}
	if cmd.changes() || cmd.Off {
		if a, err = cmd.change(a, os.Stdin); err != nil {
			return err
		}
		if err := c.SetAlerts(ctx, a); err != nil {
			return err
		}
	}
	printAlerts(os.Stdout, a)
	if !cmd.Test {
		return nil
	}
	if err := c.TestAlerts(ctx); err != nil {
		return err
	}
	fmt.Println("The test alert was delivered.")
	return nil
}

// change applies the flags to the present settings.
func (cmd alertsCmd) change(a node.AlertConfig, input io.Reader) (node.AlertConfig, error) {
	if cmd.Off || slices.Contains(cmd.Unset, "url") {
		a.URL = ""
	}
	if cmd.Off || slices.Contains(cmd.Unset, "command") {
		a.Command = ""
	}
	if cmd.Off || slices.Contains(cmd.Unset, "after") {
		a.After = 0
	}
	a.URL = *cmp.Or(cmd.URL, &a.URL)
	a.Command = *cmp.Or(cmd.Command, &a.Command)
	a.After = *cmp.Or(cmd.After, &a.After)
	if a.URL != "-" {
		return a, nil
	}
	text, err := io.ReadAll(io.LimitReader(input, 64<<10))
	a.URL = strings.TrimSpace(string(text))
	if err == nil && a.URL == "" {
		err = errors.New("the input has no URL")
	}
	return a, err
}

// printAlerts shows only the host of the webhook, because the rest of its URL is a secret.
func printAlerts(w io.Writer, a node.AlertConfig) {
	if a.URL == "" && a.Command == "" {
		fmt.Fprintln(w, "Alerts have no receiver. To set one, see: strake alerts --help")
		return
	}
	if u, err := url.Parse(a.URL); err == nil && a.URL != "" {
		fmt.Fprintln(w, "Alerts go to the webhook at", terminal.Cell(u.Host))
	}
	if a.Command != "" {
		fmt.Fprintln(w, "Alerts go to the command:", terminal.Cell(a.Command))
	}
	if a.After != 0 {
		fmt.Fprintf(w, "A problem must last for %v.\n", a.After)
	}
}

// testAlertCmd tries the receiver in the configuration file, before the daemon has read it.
type testAlertCmd struct{}

func (testAlertCmd) Run(ctx context.Context) error {
	settings, err := loadConfig(configFile)
	if err != nil {
		return err
	}
	if a := settings.Alert; a.URL == "" && a.Command == "" {
		c, err := openClient()
		if err != nil {
			return fmt.Errorf("neither alert.url nor alert.command is set, and %w", err)
		}
		return alertsCmd{Test: true}.Run(ctx, c)
	}
	if err := node.AlertConfig(settings.Alert).Test(ctx); err != nil {
		return err
	}
	fmt.Println("The test alert was delivered. To apply a new setting, run: systemctl restart strake")
	return nil
}
