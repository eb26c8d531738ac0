//go:build linux

package copies

import "slices"

// evidence is all that decides what becomes of a subvolume.
type evidence struct {
	kind string // see subvolume

	isInUse       bool // a job reads it, or it is the parent of the next copy to another machine
	isNamed       bool // the record names it, and this machine is the source or a holder
	isOfThisEpoch bool
	isOnSource    bool // this machine is the source
	hasFault      bool // the source cannot use the live data

	isAwaited    bool // an unfinished move leads to its epoch
	hasBegun     bool // a move has made its epoch live
	isForgotten  bool // VolumeGroup.Covered names it
	isSuperseded bool // later data of its epoch is covered, kept or here
	hasEnded     bool // as a point from before an update, it has left the record or has expired

	isRemoved     bool // a ready record.Removal has all its volumes, and no record names it
	awaitsRemoval bool // that removal is not ready yet
}

// fate is what becomes of a subvolume. The zero value keeps it as it is.
type fate int

const (
	stays       fate = iota
	becomesLive      // this machine was lost before its first start
	becomesKept      // it may be the last data of its epoch
	getsRecord       // as kept data
	isTrimmed        // it loses the volumes that have left the group, after a snapshot
	isRetired        // it goes when its writes are covered, kept or removed

	// Each of these fates deletes the subvolume, and names the proof.
	goesAsScratch    // its job has ended
	goesWithItsMove  // the move has ended before a unit could write
	goesByCommand    // a user has given it up
	goesAsSuperseded // later data of its epoch exists
	goesAsEnded      // the time of the point is over
)

func (f fate) deletes() bool { return f >= goesAsScratch }

// fateOf deletes data only with a proof that it lives on, or that a user has given it up.
func fateOf(e evidence) fate {
	if e.isInUse || e.isNamed || e.awaitsRemoval {
		return stays
	}
	if e.isRemoved && slices.Contains([]string{"snap", "kept", "undo", "next"}, e.kind) { // live data first leaves its places
		return goesByCommand
	}
	switch e.kind {
	case "live":
		if e.isOfThisEpoch && e.isOnSource {
			return isTrimmed
		}
		return isRetired
	case "snap":
		livesOnSource := e.isOfThisEpoch && !e.hasFault
		if livesOnSource || e.isSuperseded {
			return goesAsSuperseded
		}
		return becomesKept
	case "kept":
		if e.isForgotten {
			return goesByCommand
		}
		return getsRecord
	case "undo":
		if e.hasEnded {
			return goesAsEnded
		}
	case "next":
		isNeeded := e.isOfThisEpoch || e.isAwaited
		if !isNeeded && e.hasBegun {
			return becomesLive
		}
		if !isNeeded {
			return goesWithItsMove
		}
	case "work":
		return goesAsScratch
	}
	return stays
}
