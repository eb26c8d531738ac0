// Package procedure has the kinds of a record.Move, and the phases of each kind. The engine follows the table, and
// the machines look up their tasks there. The package does no I/O.
package procedure

import "github.com/strakeproject/strake/schedule/record"

// Kind is the procedure of a move. The record does not store it.
type Kind int

// The kinds of moves.
const (
	Plain      Kind = iota // stops the units, and starts them on another machine or the same one
	StartFirst             // starts the units on the target before it stops them on the source
	StandIn                // tries the new file beside the old one, which goes on
	CopyFiles              // takes volumes along that are outside the pool
	CopyPool               // takes a volume group along
	WayBack                // is a CopyPool after a failed trial, with From and To exchanged
	Failover               // goes on with the copy of a holder
	Restore                // goes on with a backup or with kept data
	Extract                // puts a backup or kept data into a folder, and moves nothing
)

// KindOf derives the kind from the record.
func KindOf(m record.Move) Kind {
	switch {
	case m.Group.Dir != "":
		return Extract
	case m.Cause == record.MoveRestore:
		return Restore
	case m.Cause == record.MoveFailover:
		return Failover
	case m.Group.Back != "":
		return WayBack
	case m.Group.ID != "":
		return CopyPool
	case m.Volumes != nil:
		return CopyFiles
	case m.StartFirst && m.From == m.To:
		return StandIn
	case m.StartFirst:
		return StartFirst
	}
	return Plain
}

// Task is the work of the Actor. In the phase "preparing", the target also gets the images of the units.
type Task int

// The tasks. The source does StopSource, and the target all others.
const (
	None       Task = iota // only the engine works
	Prepare                // nothing but the images
	StopSource             // stop the units
	StopTarget
	CheckRoom    // for the files
	ReceiveFiles // and verify them
	CatchUp      // copy snapshots until a round is quick
	CopyRest     // copy the last snapshot, and make the next epoch from it
	ReadPoint    // make the next epoch from a backup or from kept data
	Fence        // make sure that the source cannot write
	FenceAndUse  // Fence, and make the next epoch from the own copy
)

// IsAboutData reports whether a Copier or a Pool does the task.
func (t Task) IsAboutData() bool { return t >= CheckRoom }

// Stops reports whether the task is to stop the units.
func (t Task) Stops() bool { return t == StopSource || t == StopTarget }

// Step is one phase of one kind.
type Step struct {
	Task Task
	// Next follows a success, and Failed a failure.
	Next   record.MovePhase
	Failed record.MovePhase
}

const (
	preparing   = record.MovePreparing
	overlapping = record.MoveOverlapping
	stopping    = record.MoveStopping
	copying     = record.MoveCopying
	starting    = record.MoveStarting
	returning   = record.MoveReturning
	restoring   = record.MoveRestoring
	complete    = record.MoveComplete
	failed      = record.MoveFailed
)

// steps begins after the phases "requested" and "pending", which are equal for all kinds. Until the phase "copying"
// begins, the engine may also cancel a move.
//
// A move with data never returns, because the units may have written to the new copy. A CopyPool that has failed in
// "starting" becomes a WayBack instead, if both machines are up. A WayBack always ends as a failed move.
var steps = [...]map[record.MovePhase]Step{
	Plain: {
		preparing: {Prepare, stopping, failed},
		stopping:  {StopSource, starting, failed},
		starting:  {None, complete, returning},
		returning: {StopTarget, restoring, failed},
		restoring: {None, failed, failed},
	},
	StartFirst: {
		preparing:   {Prepare, overlapping, failed},
		overlapping: {None, stopping, returning},
		stopping:    {StopSource, starting, failed},
		starting:    {None, complete, returning},
		returning:   {StopTarget, restoring, failed},
		restoring:   {None, failed, failed},
	},
	StandIn: {
		overlapping: {None, complete, failed},
	},
	CopyFiles: {
		preparing: {CheckRoom, stopping, failed},
		stopping:  {StopSource, copying, failed},
		copying:   {ReceiveFiles, starting, restoring},
		starting:  {None, complete, failed},
		restoring: {None, failed, failed},
	},
	CopyPool: {
		preparing: {CatchUp, stopping, failed},
		stopping:  {StopSource, copying, failed},
		copying:   {CopyRest, starting, restoring},
		starting:  {None, complete, failed},
		restoring: {None, failed, failed},
	},
	WayBack: {
		stopping:  {StopSource, copying, failed},
		copying:   {CopyRest, starting, restoring},
		starting:  {None, failed, failed},
		restoring: {None, failed, failed},
	},
	Failover: {
		preparing: {Prepare, stopping, failed},
		stopping:  {StopSource, copying, failed},
		copying:   {FenceAndUse, starting, restoring},
		starting:  {None, complete, failed},
		restoring: {None, failed, failed},
	},
	Restore: {
		preparing: {ReadPoint, stopping, failed},
		stopping:  {StopSource, copying, failed},
		copying:   {Fence, starting, restoring},
		starting:  {None, complete, failed},
		restoring: {None, failed, failed},
	},
	Extract: {
		preparing: {ReadPoint, complete, failed},
	},
}

// StepOf returns the present step of a move. The result is the zero value before "preparing", and after the end.
func StepOf(m record.Move) Step { return steps[KindOf(m)][m.Phase] }
