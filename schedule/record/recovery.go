package record

import "time"

// GroupMove is the part of a Move that is about a VolumeGroup. The target makes the next epoch from a snapshot:
//
//	            preparing                 stopping                copying
//	planned     copy until it is quick    yes                     copy the last snapshot
//	fail-over   nothing                   if the source is up     take the leases of the units
//	restore     read the data             if the source is up     likewise
//
// If the trial of a planned move fails, it goes from starting to stopping again, with From and To exchanged.
type GroupMove struct {
	ID string `json:"id"`
	// Epoch is the next one. The engine sets it.
	Epoch string `json:"epoch,omitempty"`
	// Snapshot and Time describe the data that the target has chosen.
	Snapshot string    `json:"snapshot,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	// Marks has the mark of that data by the name of a volume, for a fail-over or a restore. It must not be modified.
	Marks map[string]Mark `json:"marks,omitempty"`
	// Automatic is true for a fail-over that no user has asked for.
	Automatic bool `json:"automatic,omitempty"`
	// Unsteady is true if the source keeps getting lost. Its return then does not cancel the fail-over.
	Unsteady bool `json:"unsteady,omitempty"`
	// Back is the failure of the trial, on the way back.
	Back string `json:"back,omitempty"`
	// Of is the ID of the machine whose volume a restore puts into a folder, if that volume is outside the pool.
	Of string `json:"of,omitempty"`
	// Lost names the files that a restore could not read.
	Lost string `json:"lost,omitempty"`
	// Volume is the volume that the request for a restore has named. The data must have it.
	Volume string `json:"volume,omitempty"`
	// Undo is set if a restore also brings back the units. It must not be modified.
	Undo *Undo `json:"undo,omitempty"`
	RestoreOptions
}

// RestoreOptions select the data of a restore. The zero value is the latest backup.
type RestoreOptions struct {
	// At selects the last backup up to a time, and Kept the name of a KeptData.
	At   time.Time `json:"at,omitzero"`
	Kept string    `json:"kept,omitempty"`
	// Dir gets the files on the target, and no volume changes. It must be missing or empty.
	Dir string `json:"dir,omitempty"`
	// Partial accepts a backup of which some files are missing or damaged, see GroupMove.Lost. Without it such a restore
	// fails, and changes no volume. Dir gets the other files all the same.
	Partial bool `json:"partial,omitempty"`
	// Source takes the data of another application. Without At and Kept, that is its present data. It needs cluster
	// level 7, and must not be modified.
	Source *RestoreSource `json:"source,omitempty"`
}

// RestoreSource is the application whose data a restore reads. None of its units stops, and none of its records changes.
type RestoreSource struct {
	Application ApplicationName `json:"application"`
	// Pairs has the replaced volumes. They are of one group, or all outside the pool of one machine. The other volumes
	// of the group keep their files.
	Pairs []VolumePair `json:"pairs"`
}

// VolumePair gives a volume the files of the volume From, whose record is on Machine.
type VolumePair struct {
	Volume  string `json:"volume"`
	From    string `json:"from"`
	Machine string `json:"machineID"`
}

// Recovery asks for a fail-over or a restore of the group of a volume.
type Recovery struct {
	Cause MoveCause `json:"cause"` // MoveFailover or MoveRestore
	// From is the ID of the machine that has the volume by its record. Default of To: the best machine.
	Volume string `json:"volume"`
	From   string `json:"from"`
	To     string `json:"to,omitempty"`
	// DryRun only plans the move, and sets Move.Risks.
	DryRun bool `json:"dryRun,omitempty"`
	// Undo lets the restore of a point from before an update bring back the units, too. Kept names the point.
	Undo bool `json:"undo,omitempty"`
	RestoreOptions
}
