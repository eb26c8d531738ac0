package record

import (
	"cmp"
	"fmt"
	"slices"
	"time"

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
	// Outage is roughly the time for which the source has lately been lost or had a Fault. It grows up to Failover.
	Outage time.Duration `json:"outage,omitempty"`
	// Latest is the newest snapshot on the source. Stuck is the reason why it gets no newer one, or "".
	Latest string `json:"latest,omitempty"`
	Stuck  string `json:"stuck,omitempty"`

	Holders []Holder   `json:"holders,omitempty"`
	Kept    []KeptData `json:"kept,omitempty"`
	// Ended has the End or the ReplacedBy of the data that the last restore has replaced, until its Machine reports that
	// as kept data. Its Name is the epoch.
	Ended *KeptData `json:"ended,omitempty"`
	// Covered has the last snapshots that the live data continues, or that a user has given up. The machines delete
	// the data of a past epoch only up to such a snapshot. It also names the live data of each epoch that a move has begun,
	// or that a restore has ended.
	Covered []string `json:"covered,omitempty"`
	Backup  Backup   `json:"backup,omitzero"`

	// Version has the files with which the units run on the data. LastUpdate is the time of the last snapshot from
	// before a change of them. See Update.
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
	// It is set from cluster level 7 on. From level 8 on, such a group has one holder all the same. That default copy
	// delays no drain and no reboot, and its lack is no problem.
	Auto bool `json:"auto,omitempty"`
}

// Holder is a machine that copies the snapshots of a VolumeGroup.
type Holder struct {
	Machine string `json:"machineID"`
	// Snapshot is whole and on its disk. Time is when the source has taken it.
	Snapshot string    `json:"snapshot,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	// Releases is from the [Mark] of the snapshot. It must not be modified.
	Releases map[ApplicationName]int `json:"releases,omitempty"`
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
	// Releases is from the [Mark] of the snapshot. It must not be modified.
	Releases map[ApplicationName]int `json:"releases,omitempty"`
	// LostAfter is set by a fail-over: the units went on with the copy from this time.
	LostAfter time.Time `json:"lostAfter,omitzero"`
	// Update is set for a snapshot from before an update. It must not be modified.
	Update *Update `json:"update,omitempty"`
	// End is set for the data that a rollback has replaced, so that a further rollback can bring it back. It must not be
	// modified.
	End *Update `json:"end,omitempty"`
	// ReplacedBy is the application whose data has taken its place, see RestoreSource. The status does not report such data.
	ReplacedBy ApplicationName `json:"replacedBy,omitempty"`
	// IsCopy is true for the last copy of data whose original was out of reach. It may lack the last writes.
	IsCopy bool `json:"copy,omitempty"`
	// IsMissing is true while the pool of its machine lacks the snapshot, as after the loss of a disk.
	IsMissing bool `json:"missing,omitempty"`
}

// AsUpdate returns the release and the units that go with the data, or nil.
func (k KeptData) AsUpdate() *Update { return cmp.Or(k.Update, k.End) }

// Has reports whether a volume is one of the group, or inside one.
func (g VolumeGroup) Has(volume string) bool { return Move{Volumes: g.Volumes}.Takes(volume) }

// TakesSnapshots reports whether the source has reported no obstacle to a new snapshot.
func (g VolumeGroup) TakesSnapshots() bool { return g.WhyNoSnapshot("", true) == "" }

// WhyNoSnapshot returns why the machine with the data can take no snapshot now, or "". A copy, a backup and a
// point from before an update all need one.
func (g VolumeGroup) WhyNoSnapshot(machineName string, isMachineUp bool) string {
	if !isMachineUp {
		return machineName + " is down"
	}
	return cmp.Or(g.Fault, g.Stuck)
}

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

// Subject names a group by its first volume.
func (g VolumeGroup) Subject() string { return "volume " + g.Volumes[0].Name }

// Describe returns the state of a copy in a few words, such as "current, 12s old".
func (h Holder) Describe(now time.Time) string {
	age := max(now.Sub(h.Time), 0).Round(time.Second)
	switch {
	case h.Filling:
		return "filling"
	case h.Behind:
		return fmt.Sprintf("behind, %v old", age)
	}
	return fmt.Sprintf("current, %v old", age)
}
