package record

import (
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/label"
	"github.com/strakeproject/strake/schedule/internal/wording"
	"github.com/strakeproject/strake/unit"
)

// DataFault says that the files of a volume are not the data that its record names. The zero value is no fault.
type DataFault struct {
	Volume string `json:"volume"`
	// Reason completes a sentence about the volume: "is missing", "is an old copy".
	Reason string `json:"reason"`
	// MovedTo is the name of the machine to which a move has taken the data, or "".
	MovedTo string `json:"movedTo,omitempty"`
	// Unreadable is true if the machine cannot tell what it has.
	Unreadable bool `json:"unreadable,omitempty"`
	// GivenUp is true if the files are an old copy, and a user has forgotten the newer data.
	GivenUp bool `json:"givenUp,omitempty"`
	// Code is the kind of the fault.
	Code FindingCode `json:"code,omitempty"`
}

// String returns the fault as a sentence.
func (f DataFault) String() string {
	if f.MovedTo != "" {
		return fmt.Sprintf("volume %s %s: the data has moved to %s", f.Volume, f.Reason, f.MovedTo)
	}
	return fmt.Sprintf("volume %s %s", f.Volume, f.Reason)
}

// Advice returns the next step.
func (f DataFault) Advice() string {
	accept := "fleetctl volume accept " + wording.ShellWord(f.Volume)
	if f.GivenUp {
		return "To start empty, remove that volume on the machine, or put an empty folder in its place.\n  To go on with the old copy, run: " + accept
	}
	switch f.Code {
	case code.DataUnreadable:
		return "Check the disk and Podman on that machine."
	case code.DataNotInPool:
		return "See the problem of its volume in: strake status"
	case code.DataMoved:
		return fmt.Sprintf("To use the data on %s, run: %s %s\n  Only if that is lost, go on with the old copy: %[2]s", f.MovedTo, accept, wording.ShellWord(f.MovedTo))
	case code.DataReplaced:
		return "The record names other files. Put those back, or go on with these: " + accept
	}
	return "Mount its disk, or put the data back.\n  To go on with the files that you have restored from a backup, run: " + accept
}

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
	// Forgotten is set by ForgetVolume, and for the unused copy of a move.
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
