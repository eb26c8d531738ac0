//go:build linux

package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/copies"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// RestoreOptions tell Restore how to read a backup.
type RestoreOptions struct {
	// Key is the [trust.Identity.Secret] of the old cluster. Required.
	Key string
	// NewKey gives the new cluster another key, for example after a theft.
	NewKey bool
	// Drill makes a cluster that can run beside the old one. It holds no floating address, orders no certificate, and
	// sends no alert. It restores volumes while their old machines run. It stays a drill for good.
	//
	// Its units cannot open connections to the outside. That needs the Systemd of the system, with Linux 5.13 and
	// cgroup v2. A unit that cannot be confined stays loaded, and the Status has the reason.
	Drill bool
	// DrillAllow has the networks that the units of a drill reach nevertheless. With 0.0.0.0/0 and ::/0, all units run
	// unconfined. Default: none.
	DrillAllow []netip.Prefix
	// History is the [History.Name] that RestoreFrom takes. Default: the one with the newest backup, see [HistoryError].
	History string
}

// History describes the backups that one cluster has made of its store. Each restore begins a new history.
type History struct {
	Name        string
	First, Last time.Time
	// Drill is true if the cluster was restored as a drill, or while machines of the old cluster were running.
	Drill bool
}

// HistoryError means that RestoreFrom cannot tell which cluster to restore: the newest backup is from a drill, or
// another cluster has made backups at the same time. Nothing has changed. Set RestoreOptions.History.
type HistoryError struct {
	// Histories has the one with the newest backup first.
	Histories []History
}

func (e *HistoryError) Error() string {
	text := "the repository has the backups of several clusters, or of a drill:"
	for _, h := range e.Histories {
		text += fmt.Sprintf("\n  %-18s from %s to %s", h.Name, h.First.Local().Format(time.DateTime), h.Last.Local().Format(time.DateTime))
		if h.Drill {
			text += "  (drill)"
		}
	}
	return text
}

// Restore is like Init, but creates a cluster with the content of a [Client.Backup]. The other machines
// must join it as new machines. A unit with data waits for a machine with the ID that had the data.
//
// The Status of the new cluster has a [record.BackupHistory], which tells whether old machines were still running.
func Restore(ctx context.Context, cfg Config, backup io.Reader, o RestoreOptions) error {
	return restore(ctx, cfg, backup, o, restic.Repository{}, nil)
}

// RestoreFrom is like Restore, with the last backup of the store in a repository up to a time, or the last of
// all if that is zero. The new cluster only reads the repository, until [Client.EnableBackups]. Its units wait for
// their machines, or for [api.Client.RecoverVolume]. An error may be a [*HistoryError].
func RestoreFrom(ctx context.Context, cfg Config, r Repository, at time.Time, o RestoreOptions) error {
	settings := r.open(o.Key)
	if err := settings.Reach(ctx); err != nil {
		return err
	}
	all, err := settings.Snapshots(ctx)
	if err != nil {
		return err
	}
	s, err := chooseBackup(all, o.History, at)
	if err != nil {
		return err
	}
	if cfg.Progress != nil {
		cfg.Progress("Using the backup from " + s.Time.Local().Format(time.DateTime))
	}
	history := slices.DeleteFunc(all, func(o restic.Snapshot) bool { return o.History != s.History })
	restic.Sort(history, slices.MaxFunc([]time.Time{time.Now(), s.Time}, time.Time.Compare))
	backup, w := io.Pipe()
	defer backup.Close()
	go func() { w.CloseWithError(settings.Dump(ctx, w, s.ID, copies.StoreFile)) }()
	return restore(ctx, cfg, backup, o, settings, history)
}

// chooseBackup returns the last backup of the store up to a time. Without the name of a history, it fails if in doubt.
func chooseBackup(all []restic.Snapshot, history string, at time.Time) (restic.Snapshot, error) {
	histories := historiesOf(all)
	if history != "" {
		if !slices.ContainsFunc(histories, func(h History) bool { return h.Name == history }) {
			var names []string
			for _, h := range histories {
				names = append(names, h.Name)
			}
			return restic.Snapshot{}, fmt.Errorf("the repository has no history %q, only: %s", history, cmp.Or(strings.Join(names, ", "), "none"))
		}
		all = slices.DeleteFunc(slices.Clone(all), func(s restic.Snapshot) bool { return s.History != history })
	}
	all = slices.DeleteFunc(slices.Clone(all), func(s restic.Snapshot) bool { return !s.HasTag(copies.StoreTag) })
	s, err := restic.Find(all, copies.StoreTag, at)
	if err != nil {
		return s, err
	}
	credible := slices.IndexFunc(all, func(s restic.Snapshot) bool { return !s.IsMisplaced(time.Now()) })
	if at.IsZero() && credible > 0 {
		const format = "the backup from %s is from the future, and may not be the latest: " +
			"check the clock of this machine, or choose that backup or the one from %s by its time"
		return restic.Snapshot{}, fmt.Errorf(format, s.Time.Local().Format(time.DateTime), all[credible].Time.Local().Format(time.DateTime))
	}
	own := histories[slices.IndexFunc(histories, func(h History) bool { return h.Name == s.History })]
	if history == "" && (own.Drill || overlaps(all, s.History)) {
		return restic.Snapshot{}, &HistoryError{histories}
	}
	return s, nil
}

// overlaps reports whether another cluster has made backups between those of a history, or before and after them.
func overlaps(all []restic.Snapshot, history string) bool {
	first, last := map[string]int{}, map[string]int{}
	for i, s := range all {
		if _, isKnown := first[s.History]; !isKnown {
			first[s.History] = i
		}
		last[s.History] = i
	}
	for other := range first {
		if other != history && first[other] < last[history] && last[other] > first[history] {
			return true
		}
	}
	return false
}

// historiesOf keeps the order of the backups, which is newest first.
func historiesOf(all []restic.Snapshot) (histories []History) {
	for _, s := range all {
		if !s.HasTag(copies.StoreTag) {
			continue
		}
		i := slices.IndexFunc(histories, func(h History) bool { return h.Name == s.History })
		if i < 0 {
			i = len(histories)
			histories = append(histories, History{Name: s.History, Last: s.Time, Drill: s.HasTag(copies.DrillTag)})
		}
		histories[i].First = s.Time
	}
	return histories
}

// restore notes in the mark of the new machine where the backup is from. It gets the backups of the old history, newest first.
func restore(ctx context.Context, cfg Config, backup io.Reader, o RestoreOptions, from restic.Repository, history []restic.Snapshot) error {
	next, err := o.history()
	if err != nil {
		return err
	}
	mark, _ := json.Marshal(from) // cannot fail
	open := func(store kv.Store) *recordstore.Registry {
		return recordstore.New(store, recordstore.Config{SecretKey: o.Key})
	}
	var steps cluster.RestoreSteps
	// The record comes before the first start, so that no part of a drill ever takes itself for the old cluster.
	steps.Prepare = func(store kv.Store) error {
		next.Name = "strake-" + epoch.Name()
		if o.Drill {
			if err := forgetOldMachines(ctx, store, open(store)); err != nil {
				return err
			}
		} else {
			old, err := trust.ReadMachines(ctx, store)
			if err != nil {
				return err
			}
			next.Beside = strings.Join(cfg.findRunning(ctx, old), ", ")
		}
		if err := errors.Join(noteLastBackups(ctx, open(store), history), noteBackupsInPlace(ctx, open(store), history)); err != nil {
			return err
		}
		return open(store).UpdateRepository(ctx, func(r *record.Repository) {
			parent := r.History
			parent.End = time.Now().UTC()
			copies.EndHistory(&parent, history)
			parent.IsOpen = history == nil
			next.Parent = &parent
			r.History = next
			r.KeyFetched = !o.NewKey
		})
	}
	if o.NewKey {
		steps.Rekey = func(store kv.Store, newKey string) error { return open(store).RekeySecrets(ctx, newKey) }
	}
	return cfg.enter(ctx, mark, func(ctx context.Context) (*trust.Identity, error) {
		cfg.Progress("Reading the backup")
		id, err := cluster.Restore(ctx, cfg.cluster(), cfg.Self, backup, o.Key, steps)
		if err != nil {
			return nil, err
		}
		return id, markDrill(cfg.Dir, next)
	})
}

// noteLastBackups lets the status name the backup that a restore of each group takes.
func noteLastBackups(ctx context.Context, reg *recordstore.Registry, history []restic.Snapshot) error {
	groups, err := reg.VolumeGroups(ctx)
	for _, g := range groups {
		last, missing := restic.Find(history, copies.GroupTag(g), time.Time{})
		if missing != nil {
			continue
		}
		err = errors.Join(err, reg.UpdateVolumeGroup(ctx, g.ID, func(g *record.VolumeGroup) error {
			transition.BackupFound(g, last.Origin(), last.Time.UTC())
			return nil
		}))
	}
	return err
}

// noteBackupsInPlace is noteLastBackups for the volumes outside the pool. The store may be older than their first backup.
func noteBackupsInPlace(ctx context.Context, reg *recordstore.Registry, history []restic.Snapshot) error {
	volumes, err := reg.Volumes(ctx)
	for _, v := range volumes {
		last, missing := copies.LastInPlace(history, v)
		if missing != nil {
			continue
		}
		err = errors.Join(err, reg.UpdateInPlaceBackup(ctx, v.Name, v.Machine, func(b *record.InPlaceBackup) {
			transition.FoundInPlace(b, last.ID, last.Time.UTC())
		}))
	}
	return err
}

// findRunning returns the names of the old machines that accept connections at their API.
func (c *Config) findRunning(ctx context.Context, old []trust.Machine) []string {
	names := make([]string, len(old))
	var dialing sync.WaitGroup
	for i, m := range old {
		if m.Addr == c.Self.Addr {
			continue
		}
		dialing.Go(func() {
			dialer := sockets.Dialer{Timeout: 2 * time.Second}
			if conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(m.Addr, c.Ports.API).String()); err == nil {
				conn.Close()
				names[i] = m.Name
			}
		})
	}
	dialing.Wait()
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// pauseData is the part of completeEntry for a restored cluster. The old machines may return with newer data.
func (n *Node) pauseData(ctx context.Context, entry []byte) error {
	groups, err := n.registry.VolumeGroups(ctx)
	for _, g := range groups {
		err = errors.Join(err, n.registry.UpdateVolumeGroup(ctx, g.ID, func(g *record.VolumeGroup) error {
			transition.ClusterRestored(g)
			return nil
		}))
	}
	err = errors.Join(err, n.registry.CancelRemovals(ctx))
	if settings := (restic.Repository{}); json.Unmarshal(entry, &settings) == nil && settings.Address != "" {
		err = errors.Join(err, n.useRepository(ctx, settings, record.Repository{Paused: true}))
	} else {
		err = errors.Join(err, n.registry.UpdateRepository(ctx, pauseBackups))
	}
	return n.Client.record(ctx, err, "restored the cluster from a backup, and writes no backups")
}
