package record

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/unit"
)

// Place returns the files that carry the epoch of the record. It reports false if the record has none: it binds no
// unit, or its name stands for both a folder and a volume of Podman.
func (v Volume) Place() (place unit.Volume, ok bool) {
	for i, u := range v.Users {
		next := unit.Volume{Name: v.Name, Source: u.Source}
		if i > 0 && next.IsFolder() != place.IsFolder() {
			return place, false
		}
		place = next
	}
	return place, v.Forgotten && len(v.Users) > 0 || v.Binds()
}

// Volume records that a machine has the data of a [unit.Volume]. The record outlives the units and the
// machine. If several machines have data under one name, each has a Volume of its own.
type Volume struct {
	Name    string `json:"name"`
	Machine string `json:"machineID"`
	// Host is the name that the machine had. It is empty if the machine had none.
	Host string `json:"host,omitempty"`
	// Users are all units that have ever been placed there to write the volume. The unit of a
	// "fleetctl run" goes when it is destroyed. If it was the only user, its service takes its place.
	Users []VolumeUser `json:"users"`
	// Forgotten is set by "fleetctl volume forget", and for the unused copy of a move.
	// The record remains so that an older pin cannot bring it back.
	Forgotten bool `json:"forgotten,omitempty"`
	// Application is that of its users. It stays when they are destroyed.
	Application ApplicationName `json:"application,omitempty"`
	// Epoch identifies the data, see [unit.Containers]. Each move gives it a new one.
	Epoch string `json:"epoch,omitempty"`
	// OwnerIDs has the numeric IDs of each Owner= of its users, by name. It is set from cluster level 7 on.
	OwnerIDs map[string]string `json:"ownerIDs,omitempty"`
	// Backup counts only while the volume is outside the pool. See [VolumeGroups.For].
	Backup InPlaceBackup `json:"backup,omitzero"`
}

// VolumeUser is a unit that writes a Volume.
type VolumeUser struct {
	Unit   string `json:"unit"`
	Source string `json:"source"` // see unit.Volume
	// Free is true if the data does not bind the unit: it is global, or has Pin=no.
	Free bool `json:"free,omitempty"`
	// Left is true if the unit has since written the volume on another machine.
	Left bool `json:"left,omitempty"`
	// NoBackup is true if the unit keeps the volume out of the backups. That choice outlasts the unit.
	NoBackup bool `json:"noBackup,omitempty"`
}

// UsedBy reports whether a unit is one of the users.
func (v Volume) UsedBy(name string) bool {
	return slices.ContainsFunc(v.Users, func(u VolumeUser) bool { return u.Unit == name })
}

// Where returns the name of the machine, or else its abbreviated ID.
func (v Volume) Where() string { return label.MachineName(v.Host, v.Machine) }

// Binds reports whether new users must come to this machine.
func (v Volume) Binds() bool {
	return slices.ContainsFunc(v.Users, func(u VolumeUser) bool { return !u.Free })
}

// FindVolume returns the record of a volume on a machine, also a forgotten one.
func FindVolume(all []Volume, name, machine string) (Volume, bool) {
	if i := slices.IndexFunc(all, func(v Volume) bool { return v.Name == name && v.Machine == machine }); i >= 0 {
		return all[i], true
	}
	return Volume{}, false
}
