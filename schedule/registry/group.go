package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/unit"
)

// VolumeGroup records volumes that are in the pool of a machine, because a unit has Copies= or Pool=auto. They
// are one subvolume of btrfs, so each snapshot has them all at one moment. The records of the volumes stay beside it.
type VolumeGroup struct {
	ID string `json:"id"`
	// Volumes omits the volumes that are inside another one. Without volumes, the group has ended, and has no Epoch.
	Volumes []unit.Volume `json:"volumes,omitempty"`
	GroupRules
	// Machine is the ID of the source, which has the live data. Endpoint is its last Machine.Endpoint.
	Machine  string `json:"machineID"`
	Endpoint string `json:"endpoint,omitempty"`
	// Epoch names the live data. Each move, fail-over and restore makes a new one.
	Epoch string `json:"epoch,omitempty"`
	// PastEpochs has the last earlier ones, oldest first. It lacks the epochs that release 0.4.0 or an earlier one has ended.
	PastEpochs []string `json:"pastEpochs,omitempty"`
	// Fault is the reason why the source cannot use the live data, or "".
	Fault string `json:"fault,omitempty"`
	// Latest is the newest snapshot on the source. Stuck is the reason why it gets no newer one, or "".
	Latest string `json:"latest,omitempty"`
	Stuck  string `json:"stuck,omitempty"`

	Holders []Holder   `json:"holders,omitempty"`
	Kept    []KeptData `json:"kept,omitempty"`
	// Covered has the last snapshots that a later epoch continues, or that a user has given up. The machines delete
	// the data of a past epoch only up to such a snapshot. It also names the live data of each epoch that a move has begun,
	// or that a restore has ended.
	Covered []string `json:"covered,omitempty"`
	Backup  Backup   `json:"backup,omitzero"`

	// Version has the files with which the units run on the data. LastUpdate is the time of the last snapshot from
	// before a change of them. Both are set from cluster level 6 on. See Update.
	Version    []UnitVersion `json:"version,omitempty"`
	LastUpdate time.Time     `json:"lastUpdate,omitzero"`
}

// GroupRules is what the units of a VolumeGroup ask for.
type GroupRules struct {
	// Units are the units that must stay beside the data. With Failover, each of them runs only with its lease.
	Units    []string      `json:"units,omitempty"`
	Copies   int           `json:"copies,omitempty"`
	Failover time.Duration `json:"failover,omitempty"`
	// Asker is a unit with Copies=. While it is unloaded or destroyed, the rules stay.
	Asker string `json:"asker,omitempty"`
	// Auto is true if no unit has Copies=. Copies is then 1, and the units may have further volumes outside the group.
	// It is set from cluster level 7 on.
	Auto bool `json:"auto,omitempty"`
}

// Holder is a machine that copies the snapshots of a VolumeGroup.
type Holder struct {
	Machine string `json:"machineID"`
	// Snapshot is whole and on its disk. Time is when the source has taken it.
	Snapshot string    `json:"snapshot,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	// Lacks is the time from which it may lack writes. It is zero if it has VolumeGroup.Latest.
	Lacks time.Time `json:"lacks,omitzero"`
	// Filling is true until it has a snapshot of the present volumes. Behind is true if a write has waited too long.
	Filling bool `json:"filling,omitempty"`
	Behind  bool `json:"behind,omitempty"`
	// Damaged is true if its copy differs from the source. It then begins again.
	Damaged bool `json:"damaged,omitempty"`
	// Error is the reason why its last copy has failed, or "".
	Error string `json:"error,omitempty"`
}

// IsCurrent reports whether an automatic fail-over may use the copy.
func (h Holder) IsCurrent() bool { return !h.Filling && !h.Behind }

// KeptData is data of a VolumeGroup that no unit uses any more. Only a command deletes it, unless it has an Update.
type KeptData struct {
	Name    string `json:"name"`
	Machine string `json:"machineID"`
	// Snapshot is empty until the machine has returned after a fail-over.
	Snapshot string    `json:"snapshot,omitempty"`
	Volumes  []string  `json:"volumes,omitempty"`
	Time     time.Time `json:"time"`
	// LostAfter is set by a fail-over: the units went on with the copy from this time.
	LostAfter time.Time `json:"lostAfter,omitzero"`
	// Update is set for a snapshot from before an update. It must not be modified.
	Update *Update `json:"update,omitempty"`
}

// Has reports whether a volume is one of the group, or inside one.
func (g VolumeGroup) Has(volume string) bool { return Move{Volumes: g.Volumes}.Takes(volume) }

// Holder returns the entry of a machine, or nil.
func (g VolumeGroup) Holder(machine string) *Holder {
	if i := slices.IndexFunc(g.Holders, func(h Holder) bool { return h.Machine == machine }); i >= 0 {
		return &g.Holders[i]
	}
	return nil
}

// VolumeGroups are sorted by ID.
type VolumeGroups []VolumeGroup

// Of returns the group that has a volume of a machine, or the zero value.
func (all VolumeGroups) Of(volume, machine string) VolumeGroup {
	return all.find(func(g VolumeGroup) bool { return g.Machine == machine && g.Has(volume) })
}

// WithID returns a group, or the zero value.
func (all VolumeGroups) WithID(id string) VolumeGroup {
	return all.find(func(g VolumeGroup) bool { return g.ID == id })
}

func (all VolumeGroups) find(match func(VolumeGroup) bool) VolumeGroup {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return VolumeGroup{}
}

// Kept returns kept data by its name, with the ID of its group. An error is an [*InvalidError].
func (all VolumeGroups) Kept(name string) (_ KeptData, group string, _ error) {
	for _, g := range all {
		if i := slices.IndexFunc(g.Kept, func(k KeptData) bool { return k.Name == name }); i >= 0 {
			return g.Kept[i], g.ID, nil
		}
	}
	return KeptData{}, "", invalidf("no kept data has the name %s, see: fleetctl volume list", name)
}

// VolumeGroups reads the records of all groups.
func (r *Registry) VolumeGroups(ctx context.Context) (VolumeGroups, error) {
	return readPart(ctx, r, (*Cache).VolumeGroups, r.keys.key(groupsDir))
}

// VolumeGroups is like [Registry.VolumeGroups]. Their slices must not be modified.
func (c *Cache) VolumeGroups() VolumeGroups {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Values(c.records.groups.byID), func(a, b VolumeGroup) int { return cmp.Compare(a.ID, b.ID) })
}

// VolumeGroups returns the records that the layout was made with. [NewLayout] knows none.
func (l *Layout) VolumeGroups() VolumeGroups { return l.groups }

// UpdateVolumeGroup changes a record with compare-and-swap. It calls change, perhaps several times, with the
// record or with the zero value, and writes only a difference. It fails with an [*InvalidError] if the change would
// break an invariant of the record.
func (r *Registry) UpdateVolumeGroup(ctx context.Context, id string, change func(*VolumeGroup) error) error {
	if err := checkSegment("ID of a volume group", id); err != nil {
		return err
	}
	return update(ctx, r, r.keys.key(groupsDir, id), func(g *VolumeGroup) (time.Duration, error) {
		before := *g
		before.Volumes = slices.Clone(g.Volumes)
		before.Holders = slices.Clone(g.Holders)
		before.Kept = slices.Clone(g.Kept)
		if err := change(g); err != nil {
			return 0, err
		}
		ttl := g.tidy()
		if err := checkTransition(id, before, *g); err != nil {
			return 0, err
		}
		return ttl, r.handOverBackup(ctx, before, *g)
	}, "name", "machineID", "Name")
}

// ForgetKept ends the record of kept data. Its machine then deletes it. Data that a lost machine has not yet
// reported stays, and gets a new record when the machine returns.
func (r *Registry) ForgetKept(ctx context.Context, name string) error {
	all, err := r.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	_, id, err := all.Kept(name)
	if err != nil {
		return err
	}
	return r.UpdateVolumeGroup(ctx, id, func(g *VolumeGroup) error {
		g.forgetKept(name)
		return nil
	})
}

// leaveGroups takes the volumes of a move out of the groups of its source.
func (r *Registry) leaveGroups(ctx context.Context, l *Layout, m Move) (err error) {
	for _, old := range l.groups {
		err = errors.Join(err, r.UpdateVolumeGroup(ctx, old.ID, func(g *VolumeGroup) error {
			g.leave(m)
			return nil
		}))
	}
	return err
}

// update changes a key with JSON by compare-and-swap, unless its value stays the same. It keeps the fields of later
// versions, for which ids identify the elements of lists.
func update[T any](ctx context.Context, r *Registry, key string, change func(*T) (ttl time.Duration, _ error), ids ...string) error {
	for {
		var v T
		var ttl time.Duration
		ev, err := r.read(ctx, key, false)
		isNew := errors.Is(err, kv.ErrKeyNotFound)
		if err == nil {
			err = json.Unmarshal([]byte(ev.Node.Value), &v)
		}
		before := encode(v)
		if err == nil || isNew {
			ttl, err = change(&v)
		}
		switch after := encode(v); {
		case err != nil || after == before:
			return err
		case isNew:
			_, err = r.create(ctx, key, after, ttl)
		default:
			_, err = r.compareAndSwap(ctx, key, kv.KeepUnknownFields(ev.Node.Value, before, after, ids...), kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, ttl)
		}
		if !conditionFailed(err) && !errors.Is(err, kv.ErrKeyExists) {
			return err
		}
	}
}

// groupRecords has the keys of groupsDir.
type groupRecords struct {
	byID       map[string]VolumeGroup
	repository Repository
}

func (r *groupRecords) set(name string, n *kv.Node) {
	if name == repositoryKey {
		if r.repository = (Repository{}); n != nil {
			_ = json.Unmarshal([]byte(n.Value), &r.repository) // an invalid value counts as missing
		}
		return
	}
	delete(r.byID, name)
	if g := (VolumeGroup{}); n != nil && json.Unmarshal([]byte(n.Value), &g) == nil && g.ID == name {
		r.byID[name] = g
	}
}
