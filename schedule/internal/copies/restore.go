//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/restic"
	"github.com/strakeproject/strake/schedule/internal/transfer"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// restore makes the next epoch from kept data or from a backup.
func (k *Keeper) restore(ctx context.Context, m registry.Move, report func(int64)) error {
	groups, err := k.Registry.VolumeGroups(ctx)
	g := groups.WithID(m.Group.ID)
	for i := 0; err == nil && m.From != m.To && i < len(g.Volumes); i++ {
		err = k.Disk.Expect(ctx, g.Volumes[i])
	}
	switch kept, _, errKept := groups.Kept(m.Group.Kept); {
	case err != nil:
	case m.Group.Kept == "":
		err = k.restoreBackup(ctx, m, groups, report)
	case errKept != nil:
		err = errKept
	default:
		err = k.stage(ctx, m, kept.Snapshot)
	}
	if err != nil || m.Group.Dir == "" {
		return err
	}
	return k.Disk.Extract(ctx, nextOf(m.Group.ID, m.Group.Epoch), m.Group.Dir, report)
}

// Backups returns all backups that a restore of a group may take, newest first. Snapshot.Tags has the
// transfer.Folder of each volume in a backup.
//
// A volume may have been in another group before. The backups of that group count if they are older than all
// backups of the volume in this group, and if no other group has a volume with that name now.
func (k *Keeper) Backups(ctx context.Context, g registry.VolumeGroup) ([]restic.Snapshot, error) {
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil {
		return nil, err
	}
	repository, err := k.repository(ctx)
	if err != nil {
		return nil, err
	}
	tags := []string{groupTag(g)}
	for _, v := range g.Volumes {
		hasName := func(o registry.VolumeGroup) bool { return o.ID != g.ID && o.Has(v.Name) }
		if !slices.ContainsFunc(groups, hasName) {
			tags = append(tags, transfer.Folder(v.Name))
		}
	}
	all, err := repository.Snapshots(ctx, tags...)
	if err != nil {
		return nil, err
	}
	var usable []restic.Snapshot
	hasJoined := map[string]bool{} // by tag: an older backup of this group has the volume
	for _, s := range slices.Backward(all) {
		isOwn := s.HasTag(groupTag(g))
		isEarlier := func(tag string) bool { return s.HasTag(tag) && !hasJoined[tag] }
		if isOwn || slices.ContainsFunc(tags, isEarlier) {
			usable = append(usable, s)
		}
		for _, tag := range s.Tags {
			hasJoined[tag] = hasJoined[tag] || isOwn
		}
	}
	slices.Reverse(usable)
	return usable, nil
}

func (k *Keeper) restoreBackup(ctx context.Context, m registry.Move, groups registry.VolumeGroups, report func(int64)) error {
	repository, err := k.repository(ctx)
	if err != nil {
		return err
	}
	g := groups.WithID(m.Group.ID)
	volume := m.Volumes[0] // with Dir, it may be inside a volume of the group, or have left the group
	for _, v := range g.Volumes {
		if v.Overlaps(volume.Name) {
			volume = v
		}
	}
	g.Volumes = []unit.Volume{volume}
	all, err := k.Backups(ctx, g)
	if err != nil {
		return err
	}
	s, err := restic.Find(all, transfer.Folder(volume.Name), m.Group.At)
	if err != nil {
		return err
	}
	return k.makeNext(ctx, m, s.ID, s.Time, func(next string) error { return k.unpack(ctx, repository, s.ID, next, report) })
}

// unpack restores a backup into a new subvolume.
func (k *Keeper) unpack(ctx context.Context, repository Repository, id, name string, report func(int64)) error {
	err := k.locked(ctx, parse(name).group, func() error { return k.Disk.Create(ctx, name) })
	if err == nil {
		err = k.Disk.Guard(ctx, report, func(ctx context.Context) error { return repository.Restore(ctx, id, k.Disk.Path(name)) })
	}
	if err == nil {
		_, err = k.Disk.Version(name)
	}
	return err
}

// fence returns nil when the source of a recovery cannot write. With Failover=, it takes the leases of all units,
// and the agent continues them. Otherwise a user has confirmed that a silent source is off.
func (k *Keeper) fence(ctx context.Context, m registry.Move) error {
	groups, errGroups := k.Registry.VolumeGroups(ctx)
	machines, err := k.Registry.Machines(ctx)
	if err = cmp.Or(err, errGroups); err != nil || m.From == k.self {
		return err
	}
	g := groups.WithID(m.Group.ID)
	if g.Failover == 0 {
		hasStopped := slices.ContainsFunc(machines, func(o registry.Machine) bool { return o.Endpoint == g.Endpoint })
		if !hasStopped && k.Answers(ctx, g.Endpoint) {
			return errors.New("the old machine still answers, so its units may be writing: turn it off, or bring it back into the cluster")
		}
		return nil
	}
	var leases []*registry.UnitLease
	for _, name := range g.Units {
		leases = append(leases, k.Registry.UnitLease(name, k.Machine))
	}
	return wait.Until(ctx, func() error {
		for _, l := range leases {
			err := l.Keep(ctx, unit.MinLease)
			if held, ok := errors.AsType[*registry.LeaseHeldError](err); err != nil && (!ok || held.MachineID == m.From) {
				return err
			}
		}
		return nil
	})
}
