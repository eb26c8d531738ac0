package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
)

type backupCmd struct {
	File  string `arg:"" optional:"" help:"File for one backup of the store."`
	Local bool   `help:"Copy the data of this member, which needs no quorum."`

	To  string `placeholder:"REPOSITORY" xor:"what" help:"Keep hourly backups of the store and the volumes there, with restic."`
	Now bool   `xor:"what" help:"Make these backups at once, and test their restore."`
	Off bool   `xor:"what" help:"End these backups."`

	AppendOnly bool `help:"Delete no old backups in the repository of --to."`
	envFlag
	Unset []string `placeholder:"FLAG" enum:"append-only,env-file" help:"Remove settings of the present repository: append-only, env-file."`
}

type envFlag struct {
	EnvFile string `placeholder:"PATH" help:"File with variables for restic, such as AWS_ACCESS_KEY_ID."`
}

var variableName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

func (f envFlag) repository(address string) (node.Repository, error) {
	r := node.Repository{Address: address}
	if f.EnvFile == "" {
		return r, nil
	}
	text, errRead := os.ReadFile(f.EnvFile)
	lines, err := conffile.Parse(string(text), "#")
	r.Env = []string{}
	if errRead != nil || err != nil {
		return r, cmp.Or(errRead, fmt.Errorf("%s: %w", f.EnvFile, err))
	}
	for _, l := range lines {
		switch {
		case !variableName.MatchString(l.Key) || l.Section != "":
			return r, fmt.Errorf("%s: line %d: want NAME=VALUE, outside of any section", f.EnvFile, l.Number)
		case strings.HasPrefix(l.Key, "RESTIC_PASSWORD") || strings.HasPrefix(l.Key, "RESTIC_REPOSITORY"):
			return r, fmt.Errorf("%s: line %d: remove %s: the command names the repository, and its password is the recovery key", f.EnvFile, l.Number, l.Key)
		}
		r.Env = append(r.Env, l.Key+"="+l.Value)
	}
	return r, nil
}

// Validate implements a hook of kong.
func (cmd backupCmd) Validate() error {
	hasFile := cmd.File != ""
	isAboutRepository := cmd.To != "" || cmd.Now || cmd.Off
	needsTo := cmd.EnvFile != "" || cmd.AppendOnly || len(cmd.Unset) > 0
	switch {
	case hasFile == isAboutRepository, cmd.Local && !hasFile, needsTo && cmd.To == "":
		return errors.New("want [--local] FILE, --to REPOSITORY [--env-file PATH] [--append-only], --now or --off")
	}
	return checkUnset(cmd.Unset, map[string]bool{"append-only": cmd.AppendOnly, "env-file": cmd.EnvFile != ""})
}

func (cmd backupCmd) unsets(flag string) bool { return slices.Contains(cmd.Unset, flag) }

// toRepository handles --to and --now.
func (cmd backupCmd) toRepository(ctx context.Context, c *node.Client) error {
	if cmd.To != "" {
		r, err := cmd.repository(cmd.To)
		if err != nil {
			return err
		}
		r.AppendOnly = cmd.AppendOnly
		r.MayDelete = cmd.unsets("append-only")
		if cmd.unsets("env-file") {
			r.Env = []string{}
		}
		if err := c.EnableBackups(ctx, r); err != nil {
			return err
		}
		fmt.Println("Hourly backups are on. A restore needs the output of \"strake recovery-key\": keep it outside the cluster.")
	}
	if err := c.BackupNow(ctx); err != nil {
		return err
	}
	fmt.Println("The store and the volumes have a backup, and its restore is tested.")
	return nil
}

func turnOffBackups(ctx context.Context, c *node.Client) error {
	if err := c.DisableBackups(ctx); err != nil {
		return err
	}
	fmt.Println("The cluster makes no more backups. Any old backups stay in their repository, and you can still restore them.")
	fmt.Println("To turn backups on, run: strake backup --to REPOSITORY")
	return nil
}

func (cmd backupCmd) Run(ctx context.Context, c *node.Client) error {
	if cmd.Off {
		return turnOffBackups(ctx, c)
	} else if cmd.File == "" {
		return cmd.toRepository(ctx, c)
	}
	if info, err := os.Lstat(cmd.File); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", cmd.File)
	}
	progress("Copying the store")
	err := atomicfile.WriteFunc(cmd.File, func(w io.Writer) error {
		if cmd.Local {
			return c.BackupLocal(ctx, w)
		}
		if err := c.Backup(ctx, w); err != nil {
			return fmt.Errorf("%w\nWithout a quorum, use --local on a member", err)
		}
		return nil
	}, atomicfile.Options{Mode: 0o600, Sync: true})
	if err == nil {
		fmt.Printf("Wrote %s. A restore needs the output of \"strake recovery-key\": keep it outside the cluster.\n", cmd.File)
	}
	return err
}

type recoveryKeyCmd struct{}

func (recoveryKeyCmd) Run(ctx context.Context, c *node.Client) error {
	return c.WriteRecoveryKey(ctx, os.Stdout)
}

type restoreCmd struct {
	machineFlags
	File    *os.File `arg:"" optional:"" help:"File from strake backup."`
	From    string   `placeholder:"REPOSITORY" help:"Repository from strake backup --to, in place of a file."`
	At      string   `placeholder:"TIME" help:"Use its last backup up to a time, such as 3h or 2026-03-01."`
	History string   `placeholder:"NAME" help:"Use the backups of one cluster, if the repository has several."`
	Drill   bool     `help:"Only try the restore, beside the live cluster."`
	KeyFile []byte   `required:"" type:"filecontent" placeholder:"PATH" help:"File with the output of strake recovery-key."`
	NewKey  bool     `help:"Replace the recovery key, for example after a theft."`
	envFlag

	DrillAllow networkList `placeholder:"NETWORK" help:"Let the units of a drill reach these addresses or networks."`
}

// Validate implements a hook of kong.
func (cmd restoreCmd) Validate() error {
	if cmd.DrillAllow != nil && !cmd.Drill {
		return errors.New("--drill-allow needs --drill")
	}
	hasOneSource := (cmd.File == nil) != (cmd.From == "")
	needsFrom := cmd.At+cmd.History+cmd.EnvFile != ""
	lacksFrom := needsFrom && cmd.From == ""
	if !hasOneSource || lacksFrom {
		return errors.New("want FILE, or --from REPOSITORY [--at TIME] [--history NAME] [--env-file PATH]")
	}
	return nil
}

func (cmd restoreCmd) Run(ctx context.Context) error {
	r, errFile := cmd.repository(cmd.From)
	at, err := api.ParseSince(cmd.At, time.Now())
	if err = cmp.Or(err, errFile); err != nil {
		return err
	}
	c, err := cmd.enter(ctx, func(ctx context.Context, cfg node.Config) error {
		o := node.RestoreOptions{Key: strings.TrimSpace(string(cmd.KeyFile)), NewKey: cmd.NewKey, Drill: cmd.Drill, History: cmd.History}
		o.DrillAllow = cmd.DrillAllow
		cfg.Progress = printStep // also in a script: it has the time of the backup
		if cmd.From != "" {
			return restoreFrom(ctx, cfg, r, at, o)
		}
		return node.Restore(ctx, cfg, cmd.File, o)
	})
	if err != nil {
		return err
	}
	if cmd.Drill {
		fmt.Println("This cluster is a drill. Run \"fleetctl volume restore --all\", and check the data. \"strake leave --force\" ends the drill.")
		printTimeOfVolumes(at)
		return nil
	}
	if err := warnOfOldCluster(ctx, c); err != nil {
		return err
	}
	fmt.Println("The applications are as they were at the time of the backup. Repeat later deploys when the data is back.")
	fmt.Println("Machines of the old cluster must run \"strake leave --force\" before they join.")
	if cmd.From != "" {
		fmt.Println("When the machines have joined, run \"fleetctl volume restore --all\", and then \"strake backup --to\" again.")
		printTimeOfVolumes(at)
	}
	return invite(ctx, c)
}

// printTimeOfVolumes says that the time of --at has counted only for the store.
func printTimeOfVolumes(at time.Time) {
	if !at.IsZero() {
		fmt.Println("The volumes then get their latest backups. To take them back in time, too, add: --at", at.UTC().Format(time.RFC3339))
	}
}

func warnOfOldCluster(ctx context.Context, c *node.Client) error {
	s, err := c.Status(ctx)
	if err = cmp.Or(err, s.StoreErr); err != nil {
		return err
	}
	if running := s.Fleet.Repository.History.Beside; running != "" {
		fmt.Printf("Warning: the old cluster still runs on %s, so the backups of this one will count as a drill's.\n", running)
		fmt.Println("  For a drill that leaves the old cluster alone, run \"strake leave --force\" here, and restore with --drill.")
	}
	return nil
}

// restoreFrom offers the newest history that is no drill, if the library is in doubt.
func restoreFrom(ctx context.Context, cfg node.Config, r node.Repository, at time.Time, o node.RestoreOptions) error {
	err := node.RestoreFrom(ctx, cfg, r, at, o)
	doubt, isInDoubt := errors.AsType[*node.HistoryError](err)
	if !isInDoubt {
		return err
	}
	fmt.Fprintln(os.Stderr, terminal.Text(doubt.Error()))
	i := slices.IndexFunc(doubt.Histories, func(h node.History) bool { return !h.Drill })
	if i >= 0 {
		o.History = doubt.Histories[i].Name
		fmt.Fprintf(os.Stderr, "The newest history that is no drill is %s.\n", terminal.Cell(o.History))
	}
	if i < 0 || terminal.Confirm(ctx, os.Stdin, os.Stderr) != nil {
		return errors.New("nothing has changed. To choose a history, add --history NAME")
	}
	return node.RestoreFrom(ctx, cfg, r, at, o)
}
