package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/raftstore"
)

// V3 returns the key space of the etcd v3 API. It shares the cluster, the snapshots and the backups with the
// other methods of the Member, but no keys and no leases.
//
// Below [kv.V3Level] the key space is empty, and writes fail with errors.ErrUnsupported. A new cluster
// has the level a moment after its first election, see [Member.WaitLevel].
func (m *Member) V3() *mvcc.Store { return m.v3 }

// WaitLevel returns when the cluster has at least the given level.
func (m *Member) WaitLevel(ctx context.Context, level int) error {
	for m.Level() < level {
		if err := wait.Sleep(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("wait for cluster level %d: %w", level, friend.Of(m.node).Explain(err))
		}
	}
	return nil
}

// newState returns the state machine with both key spaces. The replicator may be nil if no node runs.
func (c *Config) newState(r state.Replicator) (*tree.Tree, *mvcc.Store) {
	cfg := c.V3
	cfg.Logger = cmp.Or(cfg.Logger, c.Logger)
	cfg.MinLeaseTTL = cmp.Or(cfg.MinLeaseTTL, c.ElectionTimeout*3/2)
	cfg.WatchBytes = cmp.Or(cfg.WatchBytes, int(c.CacheBytes/8), 1<<20)
	v3 := friend.Of(mvcc.Store{}).New(cfg, r)
	return tree.NewShared(tree.Config{CacheBytes: c.CacheBytes, Logger: c.Logger}, friend.Of(v3).Section()), v3
}

// levels knows the commands of both key spaces.
type levels struct{ tree.Levels }

func (l levels) CommandLevel(cmd []byte) (int, error) {
	if friend.Of(mvcc.Store{}).IsCommand(cmd) {
		return kv.V3Level, nil
	}
	return l.Levels.CommandLevel(cmd)
}

// replicator is the state.Replicator of a Member. No call takes longer than the request timeout.
type replicator struct{ *Member }

var errNoV3 = fmt.Errorf("%w: the v3 key space needs cluster level %d", errors.ErrUnsupported, kv.V3Level)

func (r replicator) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= r.RequestTimeout() {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, r.RequestTimeout())
}

func (r replicator) Propose(ctx context.Context, cmd []byte) error {
	ctx, cancel := r.limit(ctx)
	defer cancel()
	_, err := r.propose(ctx, cmd)
	if errors.Is(err, raftstore.ErrLevel) {
		return errors.Join(errNoV3, kv.ErrNotApplied)
	}
	return err
}

func (r replicator) ReadBarrier(ctx context.Context) error {
	ctx, cancel := r.limit(ctx)
	defer cancel()
	return r.CheckHealth(ctx)
}

func (r replicator) AskLeader(ctx context.Context, request []byte) ([]byte, error) {
	if r.Level() < kv.V3Level { // an older leader would take the request for one of the v2 key space
		return nil, errNoV3
	}
	ctx, cancel := r.limit(ctx)
	defer cancel()
	answer, err := r.node.AskLeader(ctx, request)
	if err != nil {
		return nil, storeError(err)
	}
	return answer, nil
}

// AwaitCaughtUp holds back the reads that need no quorum.
func (r replicator) AwaitCaughtUp(ctx context.Context) error { return r.awaitCaughtUp(ctx) }

func (r replicator) Clock() int64 { return r.node.Clock() }

// RestoreV3 creates a member whose v3 key space has the content of a dump, see package kv/snapfile. Its v2
// key space is empty. As with Restore, it is the only member of a new cluster, and gets the Name and
// AdvertisePeerURLs of `to`. It skips revisions in the same way. If RestoreV3 fails, it removes the new member.
func RestoreV3(ctx context.Context, d mvcc.Dump, to Config) error {
	if err := to.fillNew(); err != nil {
		return err
	}
	defer undoMkdir(to.DataDir)()
	if err := os.MkdirAll(to.DataDir, 0o700); err != nil {
		return err
	}
	tmp, err := os.MkdirTemp(to.DataDir, restorePrefix)
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	cfg := Config{Name: to.Name, DataDir: tmp, AdvertisePeerURLs: to.AdvertisePeerURLs, Logger: to.Logger}
	cfg.V3.QuotaBytes, cfg.V3.MinLeaseTTL = -1, time.Second
	m, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	if err = m.WaitLevel(ctx, kv.V3Level); err == nil {
		err = m.v3.Import(ctx, d)
	}
	if err = errors.Join(err, m.Close(context.WithoutCancel(ctx))); err != nil {
		return fmt.Errorf("restore the v3 key space: %w", err)
	}
	// The copy has new IDs. So the cluster cannot be mistaken for an earlier one at the same URLs.
	return RestoreDir(ctx, tmp, to)
}

// restorePrefix begins the name of the folder in which RestoreV3 works.
const restorePrefix = ".restore-"

// checkForeignData keeps a new, empty member out of a directory whose owner expects data there.
func (c *Config) checkForeignData() error {
	if has, err := Exists(c.DataDir); has || err != nil {
		return nil // the code that opens the member reports the error
	}
	if _, err := os.Stat(filepath.Join(c.memberDir(), "snap", "db")); err == nil {
		return fmt.Errorf("%s has the data of etcd, which Strake cannot open: move the keys to a new directory, "+
			`with "etcdctl snapshot save" and "snapshot restore" for v3, or "etcdctl import" for v2`, c.DataDir)
	}
	entries, _ := os.ReadDir(c.DataDir) // it may not exist yet
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasPrefix(e.Name(), restorePrefix) }) {
		return fmt.Errorf("%s has a restore that has not finished: delete the directory, and restore again", c.DataDir)
	}
	return nil
}
