//go:build linux

package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"filippo.io/age"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
)

// ErrWrongSecret means that a backup is from a cluster with another secret.
var ErrWrongSecret = errors.New("the key does not decrypt this backup")

// Create makes this machine the first one of a new cluster, whose store will have the given number
// of members. Config.Dir must be empty or missing. After an error, remove it.
func Create(ctx context.Context, cfg Config, self trust.Machine, size int) (*trust.Identity, error) {
	if size < 1 {
		return nil, fmt.Errorf("a store cannot have %d members", size)
	}
	if err := cfg.checkEmpty(); err != nil {
		return nil, err
	}
	return cfg.bootstrap(ctx, self, rand.Text(), func(store kv.Store) error {
		_, err := store.Set(ctx, sizeKey, strconv.Itoa(size), kv.SetOptions{})
		return err
	})
}

// RestoreSteps change a restored store before the new cluster runs for the first time. Both are optional.
type RestoreSteps struct {
	// Prepare comes first. The store is still that of the old cluster, see [trust.ReadMachines].
	Prepare func(kv.Store) error
	// Rekey gives the new cluster a new secret. It must encrypt the caller's data in the store again.
	Rekey func(store kv.Store, newSecret string) error
}

// Restore is like Create, but the new cluster has the keys of a backup. It needs the
// [trust.Identity.Secret] of the old cluster. It trusts none of the old machines: they must join again.
func Restore(ctx context.Context, cfg Config, self trust.Machine, backup io.Reader, secret string, steps RestoreSteps) (*trust.Identity, error) {
	if err := cfg.checkEmpty(); err != nil {
		return nil, err
	}
	key, err := age.NewScryptIdentity(secret)
	if err != nil {
		return nil, ErrWrongSecret // it is empty
	}
	plain, err := age.Decrypt(backup, key)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		return nil, ErrWrongSecret
	}
	if err == nil {
		err = member.Restore(ctx, plain, cfg.member(self))
	}
	if err != nil {
		return nil, fmt.Errorf("read the backup: %w", err)
	}
	if steps.Rekey != nil {
		secret = rand.Text()
	}
	return cfg.bootstrap(ctx, self, secret, func(store kv.Store) (err error) {
		if steps.Prepare != nil {
			err = steps.Prepare(store)
		}
		if err != nil || steps.Rekey == nil {
			return err
		}
		return steps.Rekey(store, secret)
	})
}

func (c Config) checkEmpty() error {
	if entries, _ := os.ReadDir(c.Dir); len(entries) > 0 || c.Dir == "" {
		return fmt.Errorf("%q is not an empty directory", c.Dir)
	}
	return nil
}

// bootstrap runs the first member without listeners, to write the first keys.
func (c Config) bootstrap(ctx context.Context, self trust.Machine, secret string, prepare func(kv.Store) error) (id *trust.Identity, err error) {
	if self.Witness {
		return nil, errors.New("a witness can only join a cluster")
	}
	cfg := c.member(self)
	cfg.InitialClusterToken = rand.Text()
	m, err := member.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if err = prepare(m); err == nil {
		id, err = trust.Create(ctx, c.Dir, m, self, secret)
	}
	if err == nil {
		err = friend.Of(id).RaiseLevel(ctx, m, kv.MaxLevel, id.Machines())
	}
	return id, errors.Join(err, m.Close(context.WithoutCancel(ctx)))
}

// Backup writes an encrypted copy of the store, with all writes that were acknowledged before the
// call. The format is that of age-encryption.org, with [trust.Identity.Secret] as the passphrase.
// After an error, the data is unusable.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if _, err := n.Status(ctx); err != nil { // also moves the client to a member that works
		return err
	}
	if err := n.get(ctx, backupPath, w); err != nil {
		return fmt.Errorf("backup failed, see the logs of the members: %w", err)
	}
	return nil
}

// BackupLocal is like Backup, but copies the files of the member on this machine. It needs no quorum,
// and may miss the latest writes.
func (n *Node) BackupLocal(ctx context.Context, w io.Writer) error {
	key, err := age.NewScryptRecipient(n.id.Secret())
	if err != nil {
		return err
	}
	key.SetWorkFactor(10)                                               // the secret is random, and the default would take 256 MiB of memory
	leftovers, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "backup-*")) // of interrupted backups
	for _, dir := range leftovers {
		if info, err := os.Stat(dir); err == nil && time.Since(info.ModTime()) > 12*time.Hour {
			_ = os.RemoveAll(dir) // the next backup retries
		}
	}
	scratch, err := os.MkdirTemp(n.cfg.Dir, "backup-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	encrypted, err := age.Encrypt(w, key)
	if err != nil {
		return err
	}
	if err := member.Backup(ctx, n.cfg.dataDir(), scratch, encrypted); err != nil {
		return err
	}
	return encrypted.Close()
}

func (n *Node) serveBackup(w http.ResponseWriter, r *http.Request) {
	err := n.BackupLocal(r.Context(), w)
	if m := n.Member(); m != nil && errors.Is(err, raftstore.ErrCorrupt) {
		_ = m.Verify(r.Context()) // ends the member, unless only the copy was damaged
	}
	if err != nil {
		n.cfg.Logger.Error("backup failed", "err", err)
		panic(http.ErrAbortHandler) // the status may have been sent already
	}
}
