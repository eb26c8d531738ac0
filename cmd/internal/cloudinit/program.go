package cloudinit

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/network"
	"github.com/strakeproject/strake/cloudconfig/systemd"
)

// These messages are the same as in coreos-cloudinit 1.x, because scripts search for them in the
// log.
const (
	noSource   = "No datasources available in time"
	noMetadata = "Failed fetching meta-data from datasource"
	notApplied = "Failed to apply cloud-config"
)

// program is one run of coreos-cloudinit.
type program struct {
	cli
	stdout io.Writer
	log    *slog.Logger
	client *datasource.Client
	data   []byte // user-data; nil if it could not be fetched
	// failed is true after an error that does not end the run. Then the exit status is 1, unless
	// -ignore-failure is set.
	failed  bool
	outcome outcome
}

func newProgram(c cli, stdout, stderr io.Writer) *program {
	logger := newLogger(stderr)
	return &program{cli: c, stdout: stdout, log: logger, client: datasource.NewClient(datasource.Config{Logger: logger})}
}

// run fetches user-data and meta-data and applies them. With -validate, it only validates the
// user-data. With -write-config-drive, it writes both to a config drive.
func (p *program) run(ctx context.Context) int {
	timeout := cmp.Or(p.Timeout, 5*time.Minute)
	fetching, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sources := p.sources(p.client)
	for _, s := range sources {
		p.log.Info(fmt.Sprintf("Checking availability of %q", s.Type()))
	}
	source, err := datasource.Select(fetching, sources...)
	if err != nil {
		return p.exit(fmt.Errorf("%s: %w", noSource, err))
	}
	p.fetchUserData(fetching, source)
	if p.Validate {
		if p.Report == "json" {
			p.printJSON(p.outcome.UserData)
		}
		if p.failed || len(p.outcome.UserData) > 0 {
			return exitFailed
		}
		return exitOK
	}
	p.log.Info(fmt.Sprintf("Fetching meta-data from datasource of type %q", source.Type()))
	meta, err := source.Metadata(fetching)
	if err != nil {
		err = fmt.Errorf("%s: %w", noMetadata, err)
		if p.WriteConfigDrive != "" {
			return p.exit(err)
		}
		p.fail(err.Error())
	}
	if p.WriteConfigDrive != "" {
		return p.exit(p.writeDrive(meta))
	}
	plan, setup, err := p.plan(source, cmp.Or(meta, &datasource.Metadata{}), err == nil)
	if err != nil {
		return p.exit(err)
	}
	if p.DryRun {
		p.printPlan(plan, setup)
		return p.exit(nil)
	}
	if err := p.apply(ctx, fetching, plan, setup); err != nil {
		return p.exit(fmt.Errorf("%s: %w", notApplied, err))
	}
	return p.exit(nil)
}

// exit logs an error that ends the run, prints the outcome and returns the exit status.
func (p *program) exit(err error) int {
	if err != nil {
		p.log.Error(err.Error())
		p.outcome.Error = err.Error()
	}
	if p.Report == "json" {
		p.printOutcome()
	}
	if err != nil || p.failed && !p.IgnoreFailure {
		return exitFailed
	}
	return exitOK
}

// fail records an error that does not end the run.
func (p *program) fail(text string) {
	p.log.Error(text)
	p.failed, p.outcome.Error = true, text
}

// fetchUserData fetches the user-data and validates it. It uses at most half of the time until
// the deadline of ctx, so that the meta-data can be fetched, too.
func (p *program) fetchUserData(ctx context.Context, source datasource.Source) {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()
	p.outcome.Source = source.Type()
	p.log.Info(fmt.Sprintf("Fetching user-data from datasource of type %q", source.Type()))
	var err error
	if p.data, err = source.UserData(ctx); err != nil {
		p.data = nil
		p.fail(fmt.Sprintf("Failed fetching user-data from datasource: %v. Continuing...", err))
	}
	p.outcome.UserData = cloudconfig.Validate(p.data)
	for _, entry := range p.outcome.UserData {
		p.log.Info(entry.String())
	}
}

// plan merges user-data and meta-data, and compares the result with the machine or image. If the
// meta-data is incomplete and a variable such as $private_ipv4 has no value, the plan sets only the
// host name, users and keys, so that users can still log in.
func (p *program) plan(source datasource.Source, meta *datasource.Metadata, complete bool) (*cloudconfig.Plan, *network.Setup, error) {
	addresses := meta.Addresses.Or(cloudconfig.ReadAddresses(os.Getenv))
	user := p.parse(addresses)
	if !complete && len(user.Unknown) > 0 {
		p.log.Warn("Setting only host name, users and keys: the rest needs addresses from the meta-data")
		c := user.Config
		user = &cloudconfig.UserData{Config: &cloudconfig.Config{Hostname: c.Hostname, Users: c.Users, SSHAuthorizedKeys: c.SSHAuthorizedKeys}}
	}
	if user.Config.Hostname != "" && meta.Hostname != "" && user.Config.Hostname != meta.Hostname {
		p.log.Warn(fmt.Sprintf("Warning: user-data hostname (%s) overrides metadata hostname (%s)", user.Config.Hostname, meta.Hostname))
	}
	p.log.Info("Merging cloud-config from meta-data and user-data")
	setup := &network.Setup{}
	if p.ConvertNetconf != "" && complete {
		var err error
		if setup, err = convertNetwork(network.Format(p.ConvertNetconf), meta.Network); err != nil {
			p.fail(err.Error())
		}
	}
	root, err := os.OpenRoot(p.Root)
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	plan, err := cloudconfig.NewPlan(cloudconfig.Merge(user.Config, meta.Config()), root.FS(), cloudconfig.Options{
		Addresses:   addresses,
		Units:       setup.Units,
		Scripts:     user.Scripts,
		Image:       p.isImage(),
		DefaultUser: p.DefaultUser,
		KeySet:      p.SSHKeyName,
		Workspace:   p.Workspace,
		Name:        p.stateName(source),
		Prune:       p.Prune,
		Keep:        p.failed || cloudconfig.KindOf(p.data) == cloudconfig.KindEmpty,
	})
	if err != nil {
		return nil, nil, err
	}
	p.outcome.Notes = plan.Notes
	return plan, setup, nil
}

func (p *program) isImage() bool { return filepath.Clean(p.Root) != "/" }

// parse parses the user-data. It logs invalid values and omits them.
func (p *program) parse(addresses cloudconfig.Addresses) *cloudconfig.UserData {
	kind := cloudconfig.KindOf(p.data)
	if kind != cloudconfig.KindEmpty {
		p.log.Info(fmt.Sprintf("Parsing user-data as %s", kind))
	} else if !p.failed {
		p.log.Info("The user-data is empty: applying only the meta-data")
	}
	user, err := cloudconfig.Read(p.data, addresses)
	if err != nil {
		text := fmt.Sprintf("Failed to parse user-data: %v", err)
		if _, unpackErr := cloudconfig.Unpack(p.data); unpackErr != nil && kind == cloudconfig.KindGzip {
			text = fmt.Sprintf("Failed decompressing user-data from datasource: %v. Continuing...", err)
			p.log.Error(text)
		} else if p.Report == "text" {
			fmt.Fprintf(p.stdout, "%s\nContinuing...\n", text) // as coreos-cloudinit 1.x, not in the log
		} else {
			p.log.Error(text)
		}
		p.failed, p.outcome.Error = true, text
	}
	p.outcome.Unknown = user.Unknown
	for _, entry := range user.Unknown {
		p.log.Warn(entry.String())
	}
	return user
}

// convertNetwork converts the platform's network configuration. If there is an error, the
// returned setup is empty.
func convertNetwork(format network.Format, n datasource.Network) (*network.Setup, error) {
	if n.Format == "" {
		return &network.Setup{}, fmt.Errorf("-convert-netconf %s: the datasource has no network configuration", format)
	}
	if n.Format != format {
		return &network.Setup{}, fmt.Errorf("-convert-netconf %s: the network configuration has the format %q", format, n.Format)
	}
	setup, err := network.Convert(format, n.Data)
	if err != nil {
		return &network.Setup{}, fmt.Errorf("network in the meta-data: %w", err)
	}
	return setup, nil
}

// apply applies a plan. Downloads of SSH keys use the second context, which ends after -timeout.
func (p *program) apply(ctx, fetching context.Context, plan *cloudconfig.Plan, setup *network.Setup) error {
	m := cloudconfig.Machine{
		Root:     p.Root,
		Logger:   p.log,
		Progress: p.outcome.addStep,
		Fetch: func(_ context.Context, url string) ([]byte, error) {
			return datasource.URL(p.client, url).UserData(fetching)
		},
	}
	if !p.isImage() && slices.ContainsFunc(plan.Steps, needsSystemd) {
		manager, err := systemd.Open(ctx, systemd.Config{Wait: p.Wait})
		if err != nil { // files and users can be set up without systemd
			p.log.Error(err.Error())
		} else {
			defer manager.Close()
			m.Units = manager
			if changesNetwork(plan, setup) {
				m.Units = &networkUnits{Units: manager, prepare: func() {
					if err := setup.Prepare(ctx, p.log); err != nil {
						p.fail(err.Error())
					}
				}}
			}
		}
	}
	return cloudconfig.Apply(ctx, plan, m)
}

func needsSystemd(s cloudconfig.Step) bool {
	switch s.Op {
	case cloudconfig.OpEnable, cloudconfig.OpDisable, cloudconfig.OpReload, cloudconfig.OpCommand, cloudconfig.OpScript:
		return true
	}
	return false
}

// changesNetwork reports whether a plan writes any unit of the setup.
func changesNetwork(plan *cloudconfig.Plan, setup *network.Setup) bool {
	return slices.ContainsFunc(plan.Steps, func(s cloudconfig.Step) bool {
		return s.Op == cloudconfig.OpWrite && slices.ContainsFunc(setup.Units, func(u cloudconfig.Unit) bool {
			return u.Name == path.Base(s.Target)
		})
	})
}

// networkUnits wraps Units to run network.Setup.Prepare right before systemd-networkd restarts.
// Prepare takes interfaces down, so it must run as late as possible.
type networkUnits struct {
	cloudconfig.Units
	prepare func()
}

func (u *networkUnits) Command(ctx context.Context, command, unit string) (string, error) {
	if unit == "systemd-networkd.service" {
		u.prepare()
	}
	return u.Units.Command(ctx, command, unit)
}

// outcome is the JSON object that -report json prints.
type outcome struct {
	Source   string             `json:"source"`
	UserData cloudconfig.Report `json:"user_data"`
	// Unknown lists the lines with an unknown address, such as $public_ipv4.
	Unknown cloudconfig.Report `json:"unknown_addresses"`
	Notes   []string           `json:"notes"`
	// Steps are the executed steps, or with -dry-run the planned steps.
	Steps []stepOutcome `json:"steps"`
	Error string        `json:"error,omitempty"`
}

type stepOutcome struct {
	Op     cloudconfig.Op `json:"op"`
	Target string         `json:"target"`
	Text   string         `json:"text"`
	Detail string         `json:"detail,omitempty"`
	Error  string         `json:"error,omitempty"`
}

func (o *outcome) addStep(r cloudconfig.Result) {
	s := stepOutcome{Op: r.Step.Op, Target: r.Step.Target, Text: r.Step.String(), Detail: r.Detail}
	if r.Err != nil {
		s.Error = r.Err.Error()
	}
	o.Steps = append(o.Steps, s)
}

func (p *program) printOutcome() {
	if p.outcome.Notes == nil {
		p.outcome.Notes = []string{}
	}
	if p.outcome.Steps == nil {
		p.outcome.Steps = []stepOutcome{}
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

// printPlan prints the steps of a plan, or adds them to the outcome for -report json.
func (p *program) printPlan(plan *cloudconfig.Plan, setup *network.Setup) {
	if p.Report == "json" {
		for _, s := range plan.Steps {
			p.outcome.Steps = append(p.outcome.Steps, stepOutcome{Op: s.Op, Target: s.Target, Text: s.String(), Error: s.Problem})
		}
		return
	}
	if !p.isImage() && changesNetwork(plan, setup) {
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
