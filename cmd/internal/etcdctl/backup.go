package etcdctl

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/strakeproject/strake/kv/member"
)

type backupCmd struct {
	DataDir      string `help:"data directory of a running or stopped member"`
	BackupDir    string `help:"target directory; etcd can start from it as a new one-member cluster"`
	BackupFile   string `help:"target file for restore, with checksums; - means stdout"`
	WALDir       string `name:"wal-dir" hidden:""`
	BackupWALDir string `name:"backup-wal-dir" hidden:""`
	WithV3       bool   `name:"with-v3" hidden:""`
}

// Help returns the description and examples.
func (c *backupCmd) Help() string {
	return `A backup contains the keys, users and roles of one member, but not the list of members. It includes its whole log, even writes that were not acknowledged yet. A backup of a member that lags behind lacks the latest writes.

  etcdctl backup --data-dir /var/lib/etcd --backup-dir /backup/etcd
  etcdctl backup --data-dir /var/lib/etcd --backup-file - | gzip > etcd.gz`
}

func (c *backupCmd) Run(a *app) error {
	switch {
	case c.DataDir == "":
		return plainFailure("Please name the data directory with --data-dir")
	case (c.BackupDir == "") == (c.BackupFile == ""):
		return plainFailure("Please name the target with either --backup-dir or --backup-file")
	case c.WALDir != "" || c.BackupWALDir != "":
		return plainFailure("--wal-dir and --backup-wal-dir are not supported: the log is in the data directory")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if c.BackupDir != "" {
		return a.onFiles(member.CopyDir(ctx, c.DataDir, member.Config{DataDir: c.BackupDir}), "backup of "+c.DataDir+" is in "+c.BackupDir)
	}
	return a.onFiles(backupToFile(ctx, c.DataDir, c.BackupFile), "backup of "+c.DataDir+" is in "+c.BackupFile)
}

type restoreCmd struct {
	BackupDir                string `help:"backup made with --backup-dir, or any data directory"`
	BackupFile               string `help:"backup made with --backup-file; - means stdin"`
	DataDir                  string `help:"new data directory; must not contain a member"`
	Name                     string `help:"member name; default \"default\""`
	InitialAdvertisePeerURLs string `name:"initial-advertise-peer-urls" help:"comma-separated peer URLs of the member; default http://localhost:2380"`
	Salvage                  bool   `help:"save the readable keys of a damaged --backup-dir"`
}

// Help returns the description and examples.
func (c *restoreCmd) Help() string {
	return `Creates the data directory of a new cluster with one member. Start that member with the same name and peer URLs, then add others with "member add". The store index continues from the backup. Watchers must read their keys again, because changes made after the backup are lost.

  etcdctl restore --backup-dir /backup/etcd --data-dir /var/lib/etcd --name n1 --initial-advertise-peer-urls http://10.0.0.1:2380`
}

func (c *restoreCmd) Run(a *app) error {
	switch {
	case c.DataDir == "":
		return plainFailure("Please name the data directory with --data-dir")
	case (c.BackupDir == "") == (c.BackupFile == ""):
		return plainFailure("Please name the backup, with either --backup-dir or --backup-file")
	case c.Salvage && c.BackupDir == "":
		return plainFailure("--salvage needs --backup-dir")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	to, err := newMember(c.DataDir, c.Name, c.InitialAdvertisePeerURLs)
	if err != nil {
		return plainFailure(err.Error())
	}
	if c.Salvage {
		losses, err := member.Salvage(ctx, c.BackupDir, to)
		return a.onFiles(err, describeSalvage(c.BackupDir+" is salvaged to "+c.DataDir, losses))
	}
	if c.BackupDir != "" {
		return a.onFiles(member.RestoreDir(ctx, c.BackupDir, to), c.BackupDir+" is restored to "+c.DataDir)
	}
	return a.onFiles(a.restoreFile(ctx, c.BackupFile, to), c.BackupFile+" is restored to "+c.DataDir)
}

func describeSalvage(done string, losses []string) string {
	if len(losses) == 0 {
		return done + ", and no key is lost"
	}
	return done + ", with losses:\n  " + strings.Join(losses, "\n  ") + "\nCheck the users and roles before you let clients in."
}

// onFiles reports the result of a backup or restore. The success message goes to stderr,
// because stdout may carry the backup.
func (a *app) onFiles(err error, done string) error {
	if err != nil {
		return plainFailure(err.Error())
	}
	fmt.Fprintln(a.stderr, done)
	return nil
}

// newMember returns the settings of the restored member, with the defaults of etcd 3.4.
func newMember(dataDir, name, urls string) (member.Config, error) {
	parsed, err := member.ParseURLs(cmp.Or(urls, member.DefaultPeerURL))
	return member.Config{DataDir: dataDir, Name: name, AdvertisePeerURLs: parsed}, err
}

// backupToFile writes the data of a member to one file, or to stdout if file is "-".
func backupToFile(ctx context.Context, dataDir, file string) error {
	if file != "-" {
		return member.BackupFile(ctx, dataDir, file)
	}
	tmp, err := os.MkdirTemp("", ".etcdctl-backup-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	w := bufio.NewWriterSize(os.Stdout, 1<<20)
	return errors.Join(member.Backup(ctx, dataDir, tmp, w), w.Flush())
}

// restoreFile creates a data directory from a backup file.
func (a *app) restoreFile(ctx context.Context, file string, to member.Config) error {
	in := io.Reader(a.stdin)
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		in = bufio.NewReaderSize(f, 1<<20)
	}
	if err := member.Restore(ctx, in, to); err != nil {
		return fmt.Errorf("%s: %s", file, strings.TrimPrefix(err.Error(), "raftstore: "))
	}
	return nil
}
