package record

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/unit"
)

// IsRecovery reports whether the move gives up the data of its source, which may be down.
func (m Move) IsRecovery() bool { return m.Cause == MoveFailover || m.Cause == MoveRestore }

// Move is planned work that stops a group of units on one machine, and starts it on another or the same
// one. The engine advances the record, so the work survives the loss of the engine and of the client:
//
//	requested ─▶ pending ─▶ preparing ─▶ stopping ─▶ starting ─▶ complete
//	    │           │           │                       │ a unit of Keeps does not work
//	    ▼           ▼           ▼                       ▼
//	     cancelled            failed ◀── restoring ◀── returning
//
// A move with Volumes is copying between stopping and starting, and goes from there to restoring if the
// copy fails. The write that enters starting decides which copy counts. Such a move never returns, because
// the units may have written to the new copy. For volumes in a pool, see GroupMove.
//
// A move with StartFirst is overlapping between preparing and stopping: the units are on trial on To as
// second runs, while From still runs them. If the trial fails, the move returns, and From has never stopped.
//
// If To is From, the second run is a stand-in under another name. The move is then complete with its trial, and the rollout
// goes on while the stand-in serves.
//
// In some phases an agent has a task. A finished move stays in the registry for a while.
type Move struct {
	// Units move together. The first one names the move. A move with Volumes may have none.
	Units []string  `json:"units"`
	Cause MoveCause `json:"cause"`
	// From and To are machine IDs. A request can leave To to the engine.
	From  string    `json:"from"`
	To    string    `json:"to,omitempty"`
	Phase MovePhase `json:"phase"`
	// Message is the reason of a failure or a cancellation.
	Message string `json:"message,omitempty"`
	// Batch is random, and equal in the moves of one request. They run in the order of their Wave, and a
	// failure ends the later waves.
	Batch string `json:"batch"`
	Wave  int    `json:"wave,omitempty"`
	// Ports are the dynamic ports on To, by unit.
	Ports map[string][]uint16 `json:"ports,omitempty"`
	// Volumes are the data that moves, too. The first one names the move, unless that is a drain.
	Volumes  []unit.Volume `json:"volumes,omitempty"`
	Progress MoveProgress  `json:"progress,omitzero"`
	// Group is set if the Volumes are in a pool.
	Group GroupMove `json:"group,omitzero"`
	// Skipped names the Volumes for which a restore reads no data. They keep their files, unless they are
	// [Move.Emptied]. The plan sets Skipped from cluster level 7 on. During the restore, the machine To adds each
	// volume that the restored data lacks.
	Skipped []string `json:"skipped,omitempty"`
	// Keeps are the units that worked before. They must work afterwards, too.
	Keeps []string `json:"keeps,omitempty"`
	// Done is set by the agent when its task has ended. A failed task also sets Message.
	Done bool `json:"done,omitempty"`
	// Tried are the machines on which the units have lately failed. Rounds counts how often no other
	// machine was left. Both pass to the next move with the same name and cause.
	Tried  []string `json:"tried,omitempty"`
	Rounds int      `json:"rounds,omitempty"`
	// StartFirst is true if the units work on To before they stop on From.
	StartFirst bool `json:"startFirst,omitempty"`
	// IsBrief is true for a restart whose units need to work only for a second, unless they set HealthGrace=.
	IsBrief bool `json:"brief,omitempty"`
	// Passed is set in a complete restart. It is the Verdict.Since of the run that has passed the trial.
	Passed time.Time `json:"passed,omitzero"`
	// Hash is the file of the unit that a heal is about, or the new file in a rollout.
	Hash string `json:"hash,omitempty"`
	// Dismissed is true if a finished move belongs to an earlier drain.
	Dismissed bool `json:"dismissed,omitempty"`
	// Risks is set only in the dry run of a Recovery, and is then not nil. It is never stored.
	Risks []Risk `json:"risks,omitzero"`

	// Changed is the time of the last write while the move stops units on purpose.
	Changed time.Time `json:"-"`

	// Stored is opaque. It is for the registry.
	Stored stored.Key `json:"-"`
}

// MoveCause is the reason for a Move.
type MoveCause string

// The causes of a move.
const (
	MoveDrain     MoveCause = "drain"
	MoveReturn    MoveCause = "return" // to a machine after its drain
	MoveRebalance MoveCause = "rebalance"
	MoveHeal      MoveCause = "heal"    // the first unit keeps failing on its machine
	MoveRestart   MoveCause = "restart" // of one unit, without its group
	MoveVolume    MoveCause = "volume move"
	MoveRollout   MoveCause = "rollout"   // the first unit has its new file on To
	MoveFailover  MoveCause = "fail-over" // see GroupMove
	MoveRestore   MoveCause = "restore"
)

// MovePhase is the progress of a Move.
type MovePhase string

// The phases of a move.
const (
	MoveRequested MovePhase = "requested" // the engine has not yet found the group and its machine
	MovePending   MovePhase = "pending"   // waits for other moves and rollouts
	MovePreparing MovePhase = "preparing" // To checks secrets and pulls images
	MoveStopping  MovePhase = "stopping"  // From stops the units
	MoveCopying   MovePhase = "copying"   // To gets the Volumes from From
	MoveStarting  MovePhase = "starting"  // the units are on trial on To
	MoveReturning MovePhase = "returning" // To stops the units
	MoveRestoring MovePhase = "restoring" // the units start on From again
	MoveComplete  MovePhase = "complete"
	MoveFailed    MovePhase = "failed"
	MoveCancelled MovePhase = "cancelled" // the move is not possible, or no longer needed

	MoveOverlapping MovePhase = "overlapping" // the units are on trial on To, and still run on From
)

// Finished reports whether the move has ended.
func (m Move) Finished() bool {
	return m.Phase == MoveComplete || m.Phase == MoveFailed || m.Phase == MoveCancelled
}

// Site returns the ID of the machine that has the units in this phase, or "" if they are stopped.
func (m Move) Site() string {
	switch m.Phase {
	case MoveStopping, MoveCopying, MoveReturning:
		return ""
	case MoveStarting, MoveComplete:
		return m.To
	}
	return m.From
}

// Allows reports whether a machine may have the units in this phase. With StartFirst, that can be
// another one than the Site.
func (m Move) Allows(machine string) bool {
	switch {
	case m.StartFirst && (m.Phase == MoveOverlapping || m.Phase == MoveStopping) && machine == m.To:
		return true
	case m.StartFirst && m.Phase == MoveReturning:
		return machine == m.From
	}
	return m.Site() == machine
}

// PausedOn reports whether a move keeps the unit off a machine.
func (u Unit) PausedOn(machine string) bool {
	return u.Move != nil && !u.Move.Allows(machine) && (!u.Global() || u.Move.From == machine)
}

// LastMove returns the last finished move with a cause, or the zero Move.
func (u Unit) LastMove(cause MoveCause) Move {
	if i := slices.IndexFunc(u.Moved, func(m Move) bool { return m.Cause == cause }); i >= 0 {
		return u.Moved[i]
	}
	return Move{}
}

// IsSentBack reports whether the present drain of the unit's machine has failed on the unit.
func (u Unit) IsSentBack() bool {
	m := u.LastMove(MoveDrain)
	return m.HoldsBack() && m.From == u.Machine
}

// HoldsBack reports whether the move has failed in the present drain, so that its units stay on their machine.
func (m Move) HoldsBack() bool { return m.Cause == MoveDrain && m.Phase == MoveFailed && !m.Dismissed }

// shownNames is the number of volumes and units that the description of a large move names.
const shownNames = 3

// Describe returns a sentence such as "drain of web.service from m1 to m2: starting". The function
// returns the name of a machine.
func (m Move) Describe(name func(id string) string) string {
	where := "on " + name(m.From)
	if m.To != m.From && m.To != "" {
		where = "from " + name(m.From) + " to " + name(m.To)
	}
	var what []string
	for _, v := range m.Volumes {
		what = append(what, v.Name)
	}
	what = append(what, m.Units...)
	if len(what) > 2*shownNames {
		what = append(what[:shownNames], fmt.Sprintf("and %d more", len(what)-shownNames))
	}
	if m.Message == "" {
		m.Message = m.Progress.describe(m.Phase)
	}
	return strings.TrimSuffix(fmt.Sprintf("%s of %s %s: %s: %s", m.Cause, strings.Join(what, ", "), where, m.Phase, m.Message), ": ")
}

// MoveProgress tells how much of the data of a move is copied and verified. Both are estimates, in bytes.
type MoveProgress struct {
	Size int64 `json:"size"`
	Done int64 `json:"done"`
	// Step tells people what the target does or waits for, such as "downloading". It may be empty.
	Step string `json:"step,omitempty"`
}

// describe returns "" if there is nothing to tell in a phase.
func (p MoveProgress) describe(phase MovePhase) string {
	var amount string
	switch isKnown := phase == MoveCopying || p.Step != ""; {
	case phase == MoveRequested, phase == MovePending:
	case phase != MovePreparing && phase != MoveCopying:
		return ""
	case isKnown && p.Size > 0:
		amount = fmt.Sprintf("%d%% of %.1f MiB", min(100*p.Done/p.Size, 100), float64(p.Size)/(1<<20))
	case phase == MovePreparing && p.Done > 0:
		amount = fmt.Sprintf("%.1f MiB", float64(p.Done)/(1<<20))
	}
	return strings.Trim(p.Step+", "+amount, ", ")
}

// Carries reports whether the move copies a volume, a part of it, or a folder that contains it.
func (m Move) Carries(volume string) bool {
	return slices.ContainsFunc(m.Volumes, func(v unit.Volume) bool { return v.Overlaps(volume) })
}

// Takes reports whether the move gives a volume to its target: it copies the volume, or a folder that contains it.
func (m Move) Takes(volume string) bool {
	return slices.ContainsFunc(m.Volumes, func(v unit.Volume) bool { return v.Overlaps(volume) && len(v.Name) <= len(volume) })
}

// Emptied returns the Skipped volumes if they begin empty: outside a pool, their files do not follow to another machine.
func (m Move) Emptied() []string {
	if m.Group.ID != "" || m.From == m.To {
		return nil
	}
	return m.Skipped
}

// HasUnit reports whether a unit is one of Units.
func (m Move) HasUnit(unit string) bool { return slices.Contains(m.Units, unit) }
