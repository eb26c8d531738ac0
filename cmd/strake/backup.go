package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/schedule/node"
)

type backupCmd struct {
	File  string `arg:"" help:"File to write."`
	Local bool   `help:"Copy the data of this member, which needs no quorum."`
}

func (cmd backupCmd) Run(ctx context.Context, c *node.Client) error {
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
	File    *os.File `arg:"" help:"File from strake backup."`
	KeyFile []byte   `required:"" type:"filecontent" placeholder:"PATH" help:"File with the output of strake recovery-key."`
	NewKey  bool     `help:"Replace the recovery key, for example after a theft."`
}

func (cmd restoreCmd) Run(ctx context.Context) error {
	c, err := cmd.enter(ctx, func(ctx context.Context, cfg node.Config) error {
		return node.Restore(ctx, cfg, cmd.File, node.RestoreOptions{Key: strings.TrimSpace(string(cmd.KeyFile)), NewKey: cmd.NewKey})
	})
	if err != nil {
		return err
	}
	fmt.Println("Machines of the old cluster must run \"strake leave --force\" before they join.")
	return invite(ctx, c)
}
