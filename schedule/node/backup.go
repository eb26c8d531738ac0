//go:build linux

package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/data/backupround"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/parts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

const poolDir, cacheDir = "/var/lib/strake-pool", "/var/cache/strake"

// Repository is a repository of restic. Its password is the [trust.Identity.Secret] of the cluster.
type Repository struct {
	// Address is any that restic knows, such as "sftp:backup@host:/srv/strake". All machines must reach it.
	Address string
	// Env has the variables for restic, such as credentials, as NAME=VALUE. If it is nil and the address is the
	// present one, the cluster keeps its variables. An empty slice removes them.
	Env []string
	// AppendOnly keeps the cluster from deleting old backups. A restore ignores it.
	// It lasts until the address changes, or MayDelete is set.
	AppendOnly bool
	MayDelete  bool
}

func (r Repository) open(key string) restic.Repository {
	if path := strings.TrimPrefix(r.Address, "local:"); !strings.Contains(path, ":") {
		r.Address, _ = filepath.Abs(path) // restic refuses an empty address
	}
	return restic.Repository{Address: r.Address, Env: r.Env, Password: key}
}

// EnableBackups makes the cluster keep hourly backups of the store and of the volumes. It creates a missing
// repository, and changes nothing else unless all machines that are up reach it. It fails with [ErrKeyNotFetched]
// before the first [Client.WriteRecoveryKey]. See [Client.BackupNow].
func (c *Client) EnableBackups(ctx context.Context, r Repository) error {
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if err := level.CheckBase(c.id.Level()); err != nil {
		return err
	}
	rec, err := c.registry.Repository(ctx)
	if err != nil {
		return err
	}
	if !rec.KeyFetched {
		return ErrKeyNotFetched
	}
	if r, err = c.keepSettings(ctx, r, rec); err != nil {
		return err
	}
	settings := r.open(c.id.Secret())
	c.cfg.Progress("Opening the repository")
	if err := settings.Init(ctx); err != nil && strings.Contains(err.Error(), "wrong password") {
		return errors.New("the recovery key of this cluster does not open the repository: name a new one")
	} else if err != nil {
		return err
	}
	text, _ := json.Marshal(settings) // cannot fail
	machines, err := c.registry.Machines(ctx)
	for _, m := range machines {
		c.cfg.Progress("Trying it from " + m.Name())
		asking, cancel := context.WithTimeout(ctx, 2*time.Minute)
		if failed := c.call(asking, c.machineByID(m.ID), http.MethodPost, repositoryPath, text, nil); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s does not reach the repository: %w", m.Name(), failed))
		}
		cancel()
	}
	if err != nil && filepath.IsAbs(settings.Address) {
		return fmt.Errorf("%w\nAll machines must have this folder, as with NFS. For the disk of one machine, use sftp:USER@HOST:%s", err, settings.Address)
	} else if err != nil {
		return err
	}
	err = c.useRepository(ctx, settings, record.Repository{AppendOnly: r.AppendOnly})
	c.hasEnabledBackups.Store(err == nil)
	return c.record(ctx, err, "turned on the backups to "+restic.Redact(settings.Address))
}

// keepSettings adds the present settings that r does not name, if r has the present address.
func (c *Client) keepSettings(ctx context.Context, r Repository, record record.Repository) (Repository, error) {
	if restic.Redact(r.open("").Address) != record.Address {
		return r, nil
	}
	r.AppendOnly = r.AppendOnly || record.AppendOnly && !r.MayDelete
	if r.Env != nil {
		return r, nil
	}
	present, err := copies.ReadSettings(ctx, c.registry)
	r.Env = present.Env
	return r, err
}

func (n *Node) serveRepository(w http.ResponseWriter, r *http.Request) {
	var settings restic.Repository
	err := json.NewDecoder(r.Body).Decode(&settings)
	if err == nil {
		err = settings.Reach(r.Context())
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// useRepository replaces the record with next, which has only the options.
func (c *Client) useRepository(ctx context.Context, settings restic.Repository, next record.Repository) error {
	text, _ := json.Marshal(settings) // cannot fail
	if err := c.registry.SetSecret(ctx, copies.SecretName, text); err != nil {
		return err
	}
	return c.registry.UpdateRepository(ctx, func(r *record.Repository) {
		next.Address = restic.Redact(settings.Address)
		next.Round = r.Round + 1
		next.History = r.History
		next.KeyFetched = r.KeyFetched
		*r = next
	})
}

// DisableBackups ends the backups. The cluster can still restore volumes from the repository.
func (c *Client) DisableBackups(ctx context.Context) error {
	return c.record(ctx, c.registry.UpdateRepository(ctx, pauseBackups), "turned off the backups")
}

func pauseBackups(r *record.Repository) { r.Paused = r.Address != "" }

// BackupNow asks for a backup of the store and of each volume, and waits until the restore of each is
// tested. The cluster goes on if ctx ends.
func (c *Client) BackupNow(ctx context.Context) error {
	round, err := c.startRound(ctx)
	if err != nil {
		return err
	}
	read := func() (backupround.Progress, error) { return backupround.Read(ctx, c.registry, round) }
	return backupround.Wait(ctx, true, read, c.cfg.Progress)
}

// startRound spares the cluster a second round while the one from this client's EnableBackups runs.
func (c *Client) startRound(ctx context.Context) (round int, _ error) {
	followsEnabling := c.hasEnabledBackups.Swap(false)
	if followsEnabling {
		r, err := c.registry.Repository(ctx)
		if err != nil || r.Store.Round == 0 {
			return r.Round, err
		}
	}
	round, err := backupround.Start(ctx, c.registry, true)
	return round, c.record(ctx, err, "asked for a backup")
}

const (
	// Each machine tries the repository after reachInterval, or after reachRetry if that has failed.
	reachInterval = time.Hour
	reachRetry    = 5 * time.Minute
)

// reachCheck is the last try of the repository on this machine. It is immutable.
type reachCheck struct {
	round int // of the record, which grows with each new address
	next  time.Time
	err   error
}

// tryRepository finds out early whether this machine could make a backup or a restore. It writes nothing to the store.
func (n *Node) tryRepository(ctx context.Context) error {
	r, err := n.registry.Repository(ctx)
	if err != nil {
		return nil // the part "store" reports an outage
	}
	awaitsRestore := r.Paused && r.History.Parent != nil && r.Store.Time.IsZero()
	if !r.IsOn() && !awaitsRestore {
		n.reach.Store(nil)
		return nil
	}
	if last := n.reach.Load(); last != nil && last.round == r.Round && time.Now().Before(last.next) {
		return nil
	}
	settings, err := copies.ReadSettings(ctx, n.registry)
	if err != nil {
		return nil // the backups report it
	}
	check := &reachCheck{round: r.Round, next: time.Now().Add(reachInterval), err: settings.Reach(ctx)}
	if check.err != nil {
		check.next = time.Now().Add(reachRetry)
	}
	n.reach.Store(check)
	return nil
}

func (n *Node) repositoryWarnings() []record.Finding {
	check := n.reach.Load()
	if check == nil || check.err == nil {
		return nil
	}
	name := n.id.Self().Name
	text := fmt.Sprintf("%s does not reach the repository, so it can make no backup and no restore: %v", name, check.err)
	advice := "Give it restic, and the SSH key or the mount that the other machines have. It tries again within five minutes."
	return []record.Finding{diagnosis.MachineWarning(code.BackupUnreachable, name, text, advice)}
}

func (n *Node) poolConfig() *parts.PoolConfig {
	if !n.cfg.hasPool() {
		return nil
	}
	return &parts.PoolConfig{Dir: poolDir, CacheDir: cacheDir, Interval: n.cfg.CopyInterval, WriteStore: n.Backup, StoreVersion: n.storeVersion}
}

func (c *Config) hasPool() bool { return c.ownsHost() && !c.Self.Witness }

func (n *Node) runPool(ctx context.Context) error {
	n.units.RunPool(ctx, func() error {
		select {
		case <-ctx.Done():
		case <-n.units.Joined():
		}
		if n.cfg.has(newFile) { // see pauseData
			return errors.New("the machine is new")
		}
		return ctx.Err()
	})
	return nil
}

func removePool(ctx context.Context, _ Config) error {
	return errors.Join(os.RemoveAll(cacheDir), (&pool.Pool{Dir: poolDir}).RemoveIfEmpty(ctx))
}

func (n *Node) storeVersion(ctx context.Context) (index uint64, revision int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	root, err := n.Store().Get(ctx, recordstore.DefaultPrefix, kv.GetOptions{})
	s, errStatus := n.cluster.Status(ctx)
	for _, m := range s.Members {
		if r, _ := n.report(ctx, m.Machine); r.V3 != nil { // a quorum is up, so others answer
			revision = max(revision, r.V3.Revision)
		}
	}
	return root.Index, revision, cmp.Or(err, errStatus)
}
