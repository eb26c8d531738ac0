package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
)

type backupCmd struct {
	File  string `arg:"" optional:"" help:"File for one backup of the store."`
	Local bool   `help:"Copy the data of this member, which needs no quorum."`

	To  string `placeholder:"REPOSITORY" xor:"what" help:"Keep hourly backups of the store and the volumes there, with restic."`
	Now bool   `xor:"what" help:"Make these backups at once, and test their restore."`
	Off bool   `xor:"what" help:"End these backups."`
	envFlag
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
	if (cmd.File != "") == (cmd.To != "" || cmd.Now || cmd.Off) || cmd.Local && cmd.File == "" || cmd.EnvFile != "" && cmd.To == "" {
		return errors.New("want [--local] FILE, --to REPOSITORY [--env-file PATH], --now or --off")
	}
	return nil
}

// toRepository handles --to and --now.
func (cmd backupCmd) toRepository(ctx context.Context, c *node.Client) error {
	if cmd.To != "" {
		r, err := cmd.repository(cmd.To)
		if err == nil {
			err = c.EnableBackups(ctx, r)
		}
		if err != nil {
			return err
		}
		fmt.Println("Hourly backups are on. A restore needs the output of \"strake recovery-key\": keep it outside the cluster.")
	}
	if err := c.BackupNow(ctx); err != nil {
		return err
	}
	fmt.Println("The store and each volume with Copies= have a backup, and its restore is tested.")
	return nil
}

func (cmd backupCmd) Run(ctx context.Context, c *node.Client) error {
	if cmd.Off {
		return c.DisableBackups(ctx)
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

func (recoveryKeyCmd) Run(c *node.Client) error {
	_, err := fmt.Println(c.Identity().Secret())
	return err
}

type restoreCmd struct {
	machineFlags
	File    *os.File `arg:"" optional:"" help:"File from strake backup."`
	From    string   `placeholder:"REPOSITORY" help:"Repository from strake backup --to, in place of a file."`
	At      string   `placeholder:"TIME" help:"Use its last backup up to a time, such as 3h or 2026-03-01."`
	KeyFile []byte   `required:"" type:"filecontent" placeholder:"PATH" help:"File with the output of strake recovery-key."`
	NewKey  bool     `help:"Replace the recovery key, for example after a theft."`
	envFlag
}

// Validate implements a hook of kong.
func (cmd restoreCmd) Validate() error {
	if (cmd.File == nil) == (cmd.From == "") || cmd.From == "" && cmd.At+cmd.EnvFile != "" {
		return errors.New("want FILE, or --from REPOSITORY [--at TIME] [--env-file PATH]")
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
		o := node.RestoreOptions{Key: strings.TrimSpace(string(cmd.KeyFile)), NewKey: cmd.NewKey}
		if cmd.From != "" {
			return node.RestoreFrom(ctx, cfg, r, at, o)
		}
		return node.Restore(ctx, cfg, cmd.File, o)
	})
	if err != nil {
		return err
	}
	fmt.Println("Machines of the old cluster must run \"strake leave --force\" before they join.")
	if cmd.From != "" {
		fmt.Println("When the machines have joined, run \"fleetctl volume restore --all\", and then \"strake backup --to\" again.")
	}
	return invite(ctx, c)
}
