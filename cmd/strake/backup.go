package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/renameio/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/registry"
)

type backupCmd struct {
	File  string `arg:"" help:"File to write."`
	Local bool   `help:"Copy the data of this member, which needs no quorum."`
}

func (cmd backupCmd) Run(ctx context.Context, c *client) error {
	if info, err := os.Lstat(cmd.File); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", cmd.File)
	}
	file, err := renameio.NewPendingFile(cmd.File, renameio.WithTempDir(filepath.Dir(cmd.File)))
	if err != nil {
		return err
	}
	defer func() { _ = file.Cleanup() }()
	progress("Copying the store")
	if cmd.Local {
		err = c.node.BackupLocal(ctx, file)
	} else if err = c.node.Backup(ctx, file); err != nil {
		err = fmt.Errorf("%w\nWithout a quorum, use --local on a member", err)
	}
	if err == nil {
		err = file.CloseAtomicallyReplace()
	}
	if err == nil {
		fmt.Printf("Wrote %s. A restore needs the output of \"strake recovery-key\": keep it outside the cluster.\n", cmd.File)
	}
	return err
}

type recoveryKeyCmd struct{}

func (recoveryKeyCmd) Run(c *client) error {
	_, err := fmt.Println(c.id.Secret())
	return err
}

type restoreCmd struct {
	machineFlags
	File    *os.File `arg:"" help:"File from strake backup."`
	KeyFile []byte   `required:"" type:"filecontent" placeholder:"PATH" help:"File with the output of strake recovery-key."`
	NewKey  bool     `help:"Replace the recovery key, for example after a theft."`
}

func (cmd restoreCmd) Run(ctx context.Context) error {
	key := strings.TrimSpace(string(cmd.KeyFile))
	var rekey func(kv.Store, string) error
	if cmd.NewKey {
		rekey = func(store kv.Store, newKey string) error {
			return registry.New(store, registry.Config{SecretKey: key}).RekeySecrets(ctx, newKey)
		}
	}
	c, err := cmd.enter(ctx, func(dir string, self trust.Machine, _ *config) (*trust.Identity, error) {
		progress("Reading the backup")
		return cluster.Restore(ctx, cluster.Config{Dir: dir}, self, cmd.File, key, rekey)
	})
	if err != nil {
		return err
	}
	fmt.Println("Machines of the old cluster must run \"strake leave --force\" before they join.")
	return c.invite(ctx)
}
