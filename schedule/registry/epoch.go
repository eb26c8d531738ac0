package registry

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/epoch"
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
	// Code is the kind of the fault. Earlier versions do not set it.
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
	accept := "fleetctl volume accept " + shellWord(f.Volume)
	if f.GivenUp {
		return "To start empty, remove that volume on the machine, or put an empty folder in its place.\n  To go on with the old copy, run: " + accept
	}
	switch f.code() {
	case code.DataUnreadable:
		return "Check the disk and Podman on that machine."
	case code.DataNotInPool:
		return "See the problem of its volume in: strake status"
	case code.DataMoved:
		return fmt.Sprintf("To use the data on %s, run: %s %s\n  Only if that is lost, go on with the old copy: %[2]s", f.MovedTo, accept, shellWord(f.MovedTo))
	case code.DataReplaced:
		return "The record names other files. Put those back, or go on with these: " + accept
	}
	return "Mount its disk, or put the data back.\n  To go on with the files that you have restored from a backup, run: " + accept
}

func (f DataFault) code() FindingCode {
	if f.Code != "" {
		return f.Code
	}
	return FindingCode(code.OfOldDataFault(f.Reason, f.MovedTo, f.Unreadable))
}

var plainWord = regexp.MustCompile(`^[\w@+=:,./-]+$`)

func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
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
	return place, v.Forgotten && len(v.Users) > 0 || v.binds()
}

// SetEpoch records the mark that an agent has put on its files. It changes no record that has an epoch, unless
// that is forgotten. For the copy of a move, it adds a forgotten record as RecordSpareCopy does.
func (r *Registry) SetEpoch(ctx context.Context, name, machine, mark string) error {
	_, err := r.updateVolume(ctx, name, func(copies []Volume) ([]Volume, error) {
		copies, i := withSpare(copies, name, machine)
		if copies[i].Forgotten || epoch.IsOpen(copies[i].Epoch) {
			copies[i].Epoch = mark
		}
		return copies, nil
	})
	return err
}

// ReplaceEpoch is like SetEpoch, but changes any record. Call it after the files have been replaced.
func (r *Registry) ReplaceEpoch(ctx context.Context, name, machine, mark string) error {
	_, err := r.updateVolume(ctx, name, func(copies []Volume) ([]Volume, error) {
		copies, i := withSpare(copies, name, machine)
		copies[i].Epoch = mark
		return copies, nil
	})
	return err
}

// withSpare adds a forgotten record if the machine has none, and returns the index of its record.
func withSpare(copies []Volume, name, machine string) ([]Volume, int) {
	if i := slices.IndexFunc(copies, func(c Volume) bool { return c.Machine == machine }); i >= 0 {
		return copies, i
	}
	return append(copies, Volume{Name: name, Machine: machine, Users: []VolumeUser{}, Forgotten: true}), len(copies)
}

// AcceptVolume declares that the files on the machine to are the data of a volume that the machine from has by
// its record. It copies and deletes nothing. If both machines are the same, the units start on all that it has, even
// on nothing. Otherwise they go to the other machine with all volumes of [Layout.PlanVolumeMove], which must exist
// there. It fails with an [*InvalidError] if a unit still writes them. A retry is safe.
func (r *Registry) AcceptVolume(ctx context.Context, name, from, to string) error {
	c, err := r.snapshot(ctx)
	if err != nil {
		return err
	}
	l := c.Layout()
	for _, m := range c.Moves() {
		if !m.Finished() && m.Carries(name) {
			return l.busyWith(m)
		}
	}
	m, err := l.gatherVolumes(name, from, to)
	if err != nil {
		return err
	}
	g := l.groups.WithID(m.Group.ID)
	hasCopy := slices.ContainsFunc(g.Holders, func(h Holder) bool { return h.Snapshot != "" && l.checkUp(h.Machine) == nil })
	if g.ID != "" && (from == to || hasCopy || g.Fault == "" && l.checkUp(from) == nil) {
		return invalidf("volume %s is in the pool of %s. For other data, use fleetctl volume failover or restore; to start empty, forget it", name, l.MachineName(from))
	}
	if from == to {
		return r.ReplaceEpoch(ctx, name, from, epoch.Any)
	}
	for _, u := range l.sorted {
		isRunning := slices.ContainsFunc(c.States(u.Name), func(s UnitState) bool { return s.Machine == from && !s.State.IsDown() })
		if isRunning && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && m.Carries(v.Name) }) {
			return invalidf("%s writes the data on %s: stop it first, or see: fleetctl volume move --help", u.Name, l.MachineName(from))
		}
	}
	if err := l.checkVolumeMove(l.asFiles(m)); err != nil {
		return err
	}
	if err := r.leaveGroups(ctx, l, m); err != nil {
		return err
	}
	return r.switchVolumes(ctx, l, m, func(Volume) (string, error) { return epoch.Present, nil })
}
