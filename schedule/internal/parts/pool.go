//go:build linux

package parts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/record"
)

// growInterval is the longest time between two looks at the free space of the pool.
const growInterval = 5 * time.Second

func (f *Set) openPool(ctx context.Context, transport http.RoundTripper) error {
	cfg, nodeFacts := f.cfg, f.node.Agent.Facts
	if f.podman == nil || !f.node.MoveVolumes {
		return errors.New("fleet config: Pool needs the default Runner and MoveVolumes")
	}
	f.pool = &pool.Pool{Dir: f.node.Pool.Dir}
	disk := transfer.Pooled{Pool: f.pool, ViewDir: filepath.Join(f.node.Pool.CacheDir, "volumes"), Copier: f.copier, Runner: friend.Of(f.podman)}
	disk.Boot = &transfer.Boot{Pool: f.pool, UnitDir: "/etc/systemd/system", Logger: cfg.Logger}
	f.keeper = copies.New(copies.Config{
		Registry: cfg.records(), Machine: cfg.Machine, Runner: f.podman, Disk: disk, Podman: friend.Of(f.podman),
		Transport: transport, Answers: answers, Interval: f.node.Pool.Interval, Logger: cfg.Logger,
		Open: func(r restic.Repository) copies.Repository {
			r.CacheDir = filepath.Join(f.node.Pool.CacheDir, "restic")
			r.ClocksAgree = func(ctx context.Context) bool {
				now, err := cfg.records().AgreedTime(ctx)
				return err == nil && now.IsUnanimous
			}
			return r
		},
	})
	f.images.UseBackups(f.keeper.ReadImage)
	f.node.Agent.Facts = func(ctx context.Context) map[string]string {
		facts := maps.Collect(maps.All(cfg.Machine.Facts))
		if nodeFacts != nil {
			facts = maps.Collect(maps.All(nodeFacts(ctx)))
		}
		var missing pool.MissingError
		if errors.As(f.pool.Check(), &missing) {
			facts[label.PoolLacksFact] = string(missing)
		} else {
			facts[label.PoolFact] = "yes"
		}
		if restic.Check() == nil {
			facts[label.ResticFact] = "yes"
		}
		return facts
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if err := f.pool.RemoveIfEmpty(ctx); err != nil { // the groups in the pool report it, too
		cfg.Logger.Warn("failed to open the pool", "err", err)
	}
	return nil
}

// answers reports whether a machine accepts or refuses a connection.
func answers(ctx context.Context, endpoint string) bool {
	conn, err := (&sockets.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, "tcp", strings.TrimPrefix(endpoint, "https://"))
	if err == nil {
		conn.Close()
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}

// RunPool keeps the copies and backups of NodeConfig.Pool until ctx ends. It resizes and repairs the pool at once, and begins all
// other work when ready returns nil.
func (f *Set) RunPool(ctx context.Context, ready func() error) {
	var growing sync.WaitGroup
	defer growing.Wait()
	growing.Go(func() {
		var logged string
		for wait.Sleep(ctx, f.pool.NextLook(wait.UntilBeat(growInterval))) == nil {
			err := f.pool.Grow(ctx, 0)
			if err != nil && err.Error() != logged && ctx.Err() == nil {
				f.cfg.Logger.Warn("failed to grow the pool", "err", err)
			}
			logged = fmt.Sprint(err)
			f.poolIsDeleted.Store(f.pool.IsDeleted())
		}
	})
	growing.Go(func() { f.keeper.Watch(ctx) })
	growing.Go(func() {
		for wait.Sleep(ctx, wait.UntilBeat(growInterval)) == nil {
			err := errors.Join(f.pool.Shrink(ctx, time.Now()), f.pool.RemoveIfIdle(ctx, time.Now()))
			if err != nil && ctx.Err() == nil {
				f.cfg.Logger.Warn("failed to shrink the pool", "err", err)
			}
		}
	})
	store := copies.Store{Dir: filepath.Join(f.node.Pool.CacheDir, "store"), Write: f.node.Pool.WriteStore, Version: f.node.Pool.StoreVersion}
	store.ExportImage = f.images.Export
	if wait.Until(ctx, ready) == nil {
		_ = wait.Until(ctx, func() error { return f.keeper.Run(ctx, store) }) // the agent logs an outage of the store
	}
}

// groupOf returns the ID of the group that has a volume of this machine, or "".
func (f *Set) groupOf(ctx context.Context, volume string) (string, error) {
	if f.keeper == nil {
		return "", nil
	}
	groups, err := f.cfg.records().VolumeGroups(ctx)
	return groups.Of(volume, f.cfg.Machine.ID).ID, err
}

// backupLister implements backend.BackupSource.
type backupLister struct{ *Set }

func (f backupLister) Backups(ctx context.Context, g record.VolumeGroup) ([]record.RecoveryPoint, error) {
	if f.keeper == nil {
		return nil, errors.New("this machine has no pool, and so does not read the repository")
	}
	return f.keeper.BackupPoints(ctx, g)
}

// sizeSource returns nil without NodeConfig.Pool.
func (f *Set) sizeSource() backend.SizeSource {
	if f.keeper == nil {
		return nil
	}
	return f.keeper
}
