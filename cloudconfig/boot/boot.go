// Package boot configures a machine from its user-data and meta-data. It is all that coreos-cloudinit
// runs: it selects a source, fetches both documents, converts the network configuration, plans the
// changes, applies them and runs the scripts.
//
//	outcome, err := boot.Run(ctx, boot.Config{From: boot.Sources{File: file}, Root: image})
//
// If one of the documents is missing or broken, [Run] still applies the other, so that users can log in.
package boot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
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

// ErrIncomplete means that a run has continued after a failure, for example without the user-data. It is
// safe to retry.
var ErrIncomplete = errors.New("configuration is incomplete")

// Config configures a run. From is required.
type Config struct {
	// From has the places in which the user-data and the meta-data may be.
	From Sources
	// Timeout limits the search for a source and all downloads together. Default: 5 minutes.
	Timeout time.Duration
	// Addresses are used where the meta-data has none. Default: none.
	Addresses cloudconfig.Addresses
	// ConvertNetconf is the format of the platform's network configuration, which Run converts for
	// systemd-networkd. Default: no conversion.
	ConvertNetconf network.Format

	// Root is the directory of an image to configure. Default: "/", this machine.
	Root string
	// DryRun makes Run only plan. Default: Run applies the plan.
	DryRun bool
	// Wait limits the start of a unit. Default: no limit.
	Wait time.Duration
	// Workspace, KeySet and DefaultUser are as in cloudconfig.Options, with the same defaults.
	Workspace, KeySet, DefaultUser string
	// Name is the name of the state file. Default: the type of the source, with the path of a file or URL.
	Name string
	// Prune removes what the source no longer contains. Default: nothing is removed.
	Prune bool

	// ParseFailed receives the message about user-data that cannot be parsed. Default: it is logged.
	ParseFailed func(message string)
	// Logger receives the progress, and the errors that do not end the run. Default: no logging.
	Logger *slog.Logger
}

// Run fetches user-data and meta-data and applies them. After an error, the Outcome says how far it got.
func Run(ctx context.Context, cfg Config) (Outcome, error) {
	return withUserData(ctx, cfg, func(fetching context.Context, p *program, source datasource.Source) error {
		meta, err := p.fetchMetadata(fetching, source)
		if err != nil {
			p.fail(err.Error())
		}
		plan, setup, err := p.plan(source, cmp.Or(meta, &datasource.Metadata{}), err == nil)
		if err != nil {
			return err
		}
		if p.DryRun {
			for _, s := range plan.Steps {
				p.outcome.Steps = append(p.outcome.Steps, StepOutcome{Op: s.Op, Target: s.Target, Text: s.String(), Error: s.Problem})
			}
			return nil
		}
		if err := p.apply(ctx, fetching, plan, setup); err != nil {
			return fmt.Errorf("%s: %w", notApplied, err)
		}
		return nil
	})
}

// Validate only fetches and validates the user-data. The problems that it finds are no error: they are
// in Outcome.UserData.
func Validate(ctx context.Context, cfg Config) (Outcome, error) {
	return withUserData(ctx, cfg, func(context.Context, *program, datasource.Source) error { return nil })
}

// WriteDrive fetches user-data and meta-data, and writes both to a config drive: FILE.iso or a directory.
// If hostname is empty, the drive has the host name of the meta-data.
func WriteDrive(ctx context.Context, cfg Config, drive, hostname string) (Outcome, error) {
	return withUserData(ctx, cfg, func(fetching context.Context, p *program, source datasource.Source) error {
		meta, err := p.fetchMetadata(fetching, source)
		if err != nil {
			return err
		}
		return p.writeDrive(meta, drive, hostname)
	})
}

// program is one run of coreos-cloudinit.
type program struct {
	Config
	log     *slog.Logger
	client  *datasource.Client
	data    []byte // user-data; nil if it could not be fetched
	failed  bool   // true after an error that does not end the run
	outcome Outcome
}

// withUserData selects a source, fetches its user-data and calls next. The context of next ends after
// Config.Timeout.
func withUserData(ctx context.Context, cfg Config, next func(context.Context, *program, datasource.Source) error) (Outcome, error) {
	cfg.Root = cmp.Or(cfg.Root, "/")
	logger := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	p := &program{Config: cfg, log: logger, client: datasource.NewClient(datasource.Config{Logger: logger})}
	fetching, cancel := context.WithTimeout(ctx, cmp.Or(p.Timeout, 5*time.Minute))
	defer cancel()
	source, err := p.selectSource(fetching)
	if err == nil {
		p.fetchUserData(fetching, source)
		err = next(fetching, p, source)
	}
	if err != nil {
		p.outcome.Error = err.Error()
	} else if p.failed {
		err = fmt.Errorf("%w: %s", ErrIncomplete, p.outcome.Error)
	}
	return p.outcome, err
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
	if info, err := os.Stat(p.From.File); err == nil && info.Mode().IsRegular() && info.Mode()&0o004 != 0 && cloudconfig.HasJoinSecret(p.data) {
		p.log.Warn(fmt.Sprintf("Warning: all users can read the join token or key in %s: run chmod 600 on it", p.From.File))
	}
	p.outcome.UserData = cloudconfig.Validate(p.data)
	for _, entry := range p.outcome.UserData {
		p.log.Info(entry.String())
	}
}

func (p *program) fetchMetadata(ctx context.Context, source datasource.Source) (*datasource.Metadata, error) {
	p.log.Info(fmt.Sprintf("Fetching meta-data from datasource of type %q", source.Type()))
	meta, err := source.Metadata(ctx)
	if err != nil {
		err = fmt.Errorf("%s: %w", noMetadata, err)
	}
	return meta, err
}

// writeDrive writes user-data and meta-data to a config drive. If the user-data contains an
// error, it writes nothing and returns the error.
func (p *program) writeDrive(meta *datasource.Metadata, drive, hostname string) error {
	if p.failed {
		return fmt.Errorf("%s is not written", drive)
	}
	for _, entry := range p.outcome.UserData {
		if entry.Severity == cloudconfig.SeverityError {
			return fmt.Errorf("user-data: %s", entry)
		}
	}
	d := configdrive.Drive{UserData: p.data, Hostname: cmp.Or(hostname, meta.Hostname), SSHKeys: meta.SSHKeys}
	if meta.Network.Format == network.Debian {
		d.Network = meta.Network.Data
	}
	if err := d.Files().Write(drive); err != nil {
		return err
	}
	p.log.Info("Wrote config drive " + drive)
	return nil
}

// plan merges user-data and meta-data, and compares the result with the machine or image. If the
// meta-data is incomplete and a variable such as $private_ipv4 has no value, the plan sets only the
// host name, users and keys, so that users can still log in.
func (p *program) plan(source datasource.Source, meta *datasource.Metadata, complete bool) (*cloudconfig.Plan, *network.Setup, error) {
	addresses := meta.Addresses.Or(p.Addresses)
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
		if setup, err = convertNetwork(p.ConvertNetconf, meta.Network); err != nil {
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
		KeySet:      p.KeySet,
		Workspace:   p.Workspace,
		Name:        p.stateName(source),
		Prune:       p.Prune,
		Keep:        p.failed || userdata.KindOf(p.data) == userdata.KindEmpty,
	})
	if err != nil {
		return nil, nil, err
	}
	p.outcome.Plan, p.outcome.Notes = plan, plan.Notes
	if !p.isImage() && changesNetwork(plan, setup) {
		p.outcome.Network = setup
	}
	return plan, setup, nil
}

func (p *program) isImage() bool { return filepath.Clean(p.Root) != "/" }

// parse parses the user-data. It logs invalid values and omits them.
func (p *program) parse(addresses cloudconfig.Addresses) *cloudconfig.UserData {
	kind := userdata.KindOf(p.data)
	if kind != userdata.KindEmpty {
		p.log.Info(fmt.Sprintf("Parsing user-data as %s", kind))
	} else if !p.failed {
		p.log.Info("The user-data is empty: applying only the meta-data")
	}
	user, err := cloudconfig.Read(p.data, addresses)
	if err != nil {
		text := fmt.Sprintf("Failed to parse user-data: %v", err)
		if _, unpackErr := userdata.Unpack(p.data); unpackErr != nil && kind == userdata.KindGzip {
			text = fmt.Sprintf("Failed decompressing user-data from datasource: %v. Continuing...", err)
			p.log.Error(text)
		} else if p.ParseFailed != nil {
			p.ParseFailed(text)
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

// apply applies a plan. Downloads of SSH keys use the second context, which ends after Timeout.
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

// Outcome describes a run. It is the JSON object that coreos-cloudinit -report json prints.
type Outcome struct {
	// Source is the type of the selected source, or "" if none was available.
	Source string `json:"source"`
	// UserData lists the problems in the user-data.
	UserData cloudconfig.Report `json:"user_data"`
	// Unknown lists the lines with an unknown address, such as $public_ipv4.
	Unknown cloudconfig.Report `json:"unknown_addresses"`
	// Notes are the notes of the plan.
	Notes []string `json:"notes"`
	// Steps are the executed steps, or with DryRun the planned steps.
	Steps []StepOutcome `json:"steps"`
	// Error is the text of the last error, or "".
	Error string `json:"error,omitempty"`

	// Plan is nil if the run has ended before the planning.
	Plan *cloudconfig.Plan `json:"-"`
	// Network is nil unless the plan changes the converted network configuration of this machine.
	Network *network.Setup `json:"-"`
}

// StepOutcome is a cloudconfig.Result as text.
type StepOutcome struct {
	Op     cloudconfig.Op `json:"op"`
	Target string         `json:"target"`
	Text   string         `json:"text"`
	Detail string         `json:"detail,omitempty"`
	Error  string         `json:"error,omitempty"`
}

func (o *Outcome) addStep(r cloudconfig.Result) {
	s := StepOutcome{Op: r.Step.Op, Target: r.Step.Target, Text: r.Step.String(), Detail: r.Detail}
	if r.Err != nil {
		s.Error = r.Err.Error()
	}
	o.Steps = append(o.Steps, s)
}
