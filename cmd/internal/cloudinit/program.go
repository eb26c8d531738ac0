package cloudinit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/boot"
	"github.com/strakeproject/strake/cloudconfig/cluster"
	"github.com/strakeproject/strake/cloudconfig/network"
	"github.com/strakeproject/strake/internal/text/flagtext"
)

// program is one run of coreos-cloudinit.
type program struct {
	cli
	stdout  io.Writer
	log     *slog.Logger
	outcome boot.Outcome
}

// run runs the mode that the flags select, and returns the exit status.
func (p *program) run(ctx context.Context, cfg boot.Config) int {
	cfg.Logger = p.log
	if p.Report == "text" { // as coreos-cloudinit 1.x, not in the log
		cfg.ParseFailed = func(text string) { fmt.Fprintf(p.stdout, "%s\nContinuing...\n", text) }
	}
	var err error
	switch {
	case p.RenderCluster != 0:
		return p.renderCluster(ctx)
	case p.Validate:
		if p.outcome, err = boot.Validate(ctx, cfg); p.outcome.Source == "" {
			return p.exit(err)
		}
		if p.Report == "json" {
			p.printJSON(p.outcome.UserData)
		}
		if report := p.outcome.UserData; len(report) > 0 && p.FromFile != "" { // the entries have no file name, as in coreos-cloudinit 1.x
			p.log.Error(fmt.Sprintf("Validation failed at %s:%d", p.FromFile, report[0].Line))
		}
		if err != nil || len(p.outcome.UserData) > 0 {
			return exitFailed
		}
		return exitOK
	case p.WriteConfigDrive != "":
		p.outcome, err = boot.WriteDrive(ctx, cfg, p.WriteConfigDrive, p.Hostname)
	case p.Root == "": // an unset variable in a script must not select this machine
		err = errors.New("-root is empty")
	default:
		p.outcome, err = boot.Run(ctx, cfg)
		if p.DryRun && p.Report == "text" && p.outcome.Plan != nil {
			p.printPlan(p.outcome.Plan, p.outcome.Network)
		}
	}
	return p.exit(err)
}

// renderCluster writes the configs and the config drives of a cluster.
func (p *program) renderCluster(ctx context.Context) int {
	machines, err := cluster.WriteDrives(ctx, cluster.DrivesConfig{
		Template: p.FromFile, Size: p.RenderCluster, NamePrefix: p.NamePrefix, AddressFirst: p.AddressFirst,
		SSHKeyFile: p.SSHKey, Discovery: p.Discovery, TokenTTL: p.TokenTTL, Dir: p.Out, Logger: p.log,
	})
	for _, m := range machines {
		address := "-"
		if m.Address.IsValid() {
			address = m.Address.String()
		}
		fmt.Fprintf(p.stdout, "%s\t%s\t%s\n", m.Name, address, filepath.Join(p.Out, m.Name)+".iso")
	}
	if missing, ok := errors.AsType[*cluster.MissingError](err); ok {
		flags := map[string]string{"<SSH_KEY>": "-ssh-key", "<IP>": "-address-first", "<TOKEN>": "-discovery", "<DISCOVERY>": "-discovery"}
		err = fmt.Errorf("%s: line %d: %s needs %s", p.FromFile, missing.Line, missing.Placeholder, flags[missing.Placeholder])
	}
	if err != nil {
		return p.exit(err)
	}
	return exitOK
}

// exit logs an error that ends the run, prints the outcome and returns the exit status.
func (p *program) exit(err error) int {
	ended := err != nil && !errors.Is(err, boot.ErrIncomplete)
	if ended {
		p.outcome.Error = flagtext.Of(err)
		p.log.Error(p.outcome.Error)
	}
	if p.Report == "json" {
		p.printOutcome()
	}
	if ended || err != nil && !p.IgnoreFailure {
		return exitFailed
	}
	return exitOK
}

func (p *program) printOutcome() {
	if p.outcome.Notes == nil {
		p.outcome.Notes = []string{}
	}
	if p.outcome.Steps == nil {
		p.outcome.Steps = []boot.StepOutcome{}
	}
	p.printJSON(p.outcome)
}

func (p *program) printJSON(v any) {
	enc := json.NewEncoder(p.stdout)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(v); err != nil {
		p.log.Error(err.Error())
	}
}

// printPlan prints the steps of a plan.
func (p *program) printPlan(plan *cloudconfig.Plan, setup *network.Setup) {
	if setup != nil {
		for _, name := range setup.Down {
			fmt.Fprintf(p.stdout, "Taking down interface %s, if it exists\n", name)
		}
		for _, m := range setup.Modules {
			fmt.Fprintf(p.stdout, "Loading module %s\n", strings.Join(append([]string{m.Name}, m.Options...), " "))
		}
	}
	fmt.Fprint(p.stdout, plan)
}

// newLogger returns a logger with the log format of coreos-cloudinit 1.x: time and text.
func newLogger(w io.Writer) *slog.Logger {
	return slog.New(lineHandler{out: log.New(w, "", log.LstdFlags)})
}

// lineHandler is a slog.Handler that writes one line for each record.
type lineHandler struct {
	out   *log.Logger
	attrs string
}

func (lineHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }

func (h lineHandler) Handle(_ context.Context, r slog.Record) error {
	text := r.Message + h.attrs
	r.Attrs(func(a slog.Attr) bool {
		text += " " + a.String()
		return true
	})
	return h.out.Output(0, text)
}

func (h lineHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		h.attrs += " " + a.String()
	}
	return h
}

func (h lineHandler) WithGroup(string) slog.Handler { return h }
