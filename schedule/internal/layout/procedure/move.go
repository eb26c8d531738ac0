package procedure

import (
	"crypto/sha256"
	"fmt"

	"github.com/strakeproject/strake/schedule/record"
)

// Actor returns the ID of the machine whose agent has a task in this phase, or "".
func Actor(m record.Move) string {
	switch m.Phase {
	case record.MoveStopping:
		return m.From
	case record.MovePreparing, record.MoveCopying, record.MoveReturning:
		return m.To
	}
	return ""
}

// IsTrial reports whether the units are new on a machine, and must prove that they work there. A unit whose
// stand-in is on trial is not new.
func IsTrial(m record.Move, machine string) bool {
	return machine == m.To && KindOf(m) != StandIn && (m.Phase == record.MoveOverlapping || m.Phase == record.MoveStarting)
}

// MoveKey identifies the move among the present ones.
func MoveKey(m record.Move) string {
	if m.Cause == record.MoveVolume {
		return fmt.Sprintf("%.16x,volume", sha256.Sum256([]byte(m.Volumes[0].Name)))
	}
	if m.IsRecovery() && m.Group.ID == "" {
		return fmt.Sprintf("%.16x,%s", sha256.Sum256([]byte(m.Volumes[0].Name)), m.Cause)
	}
	if m.IsRecovery() {
		return fmt.Sprint(m.Group.ID, ",", m.Cause)
	}
	if m.Cause == record.MoveRestart { // a global unit has one for each machine
		return fmt.Sprint(m.Units[0], ",", m.Cause, ",", m.Wave)
	}
	return fmt.Sprint(m.Units[0], ",", m.Cause)
}

// Destination returns the machine on which the scheduler counts a unit: the end of its move, or Machine.
func Destination(u record.Unit) string {
	switch m := u.Move; {
	case m == nil || u.Machine == "" || u.DesiredState == record.Inactive:
		return u.Machine
	case m.Phase == record.MoveReturning || m.Phase == record.MoveRestoring:
		return m.From
	}
	return u.Move.To
}

// Maintains reports whether the move is part of the last drain of a machine, or of the return after it.
func Maintains(m record.Move, machine string) bool {
	if m.Group.Back != "" {
		m.From = m.To
	}
	return !m.Dismissed && (m.Cause == record.MoveDrain && m.From == machine || m.Cause == record.MoveReturn && m.To == machine)
}

// Locks reports whether the move forbids a machine to load a unit that writes the volume.
func Locks(m record.Move, volume, machine string) bool {
	return !m.Finished() && m.Phase != record.MoveRequested && m.Group.Dir == "" && m.Carries(volume) && (machine == m.From || machine == m.To) && machine != m.Site()
}

// DataStays begins the end of the message of a failed move whose data is still on its target.
const DataStays = "; the data stays there, because it may have changed."
