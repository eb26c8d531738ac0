package registry

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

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

// Locks reports whether the move forbids a machine to load a unit that writes the volume.
func (m Move) Locks(volume, machine string) bool {
	return !m.Finished() && m.Phase != MoveRequested && m.Group.Dir == "" && m.Carries(volume) && (machine == m.From || machine == m.To) && machine != m.Site()
}

// RequestVolumeMove asks the engine to move a volume between two machines, see [Layout.PlanVolumeMove].
// It returns the Batch of the move, also if that is under way already, and "" if nothing is to do.
func (r *Registry) RequestVolumeMove(ctx context.Context, name, from, to string) (batch string, err error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return "", err
	}
	if !r.CanMove(c.Machines()) {
		return "", ErrNoMoves
	}
	l := c.Layout()
	for _, m := range c.Moves() {
		switch {
		case m.Finished() || !m.Carries(name):
		case m.To == to && (m.From == from || from == to):
			return m.Batch, nil
		default:
			return "", l.busyWith(m)
		}
	}
	if from == to {
		return "", nil
	}
	m, err := l.PlanVolumeMove(name, from, to)
	if err != nil {
		return "", err
	}
	m.Batch = rand.Text()
	return m.Batch, r.AddMove(ctx, m)
}

// PlanVolumeMove returns the move of a volume with all that must stay beside it: its users, their groups,
// the other volumes of those units, and so on. Unloaded and destroyed units count, because they could not
// start again with their data on two machines. An [*InvalidError] tells why the move is not possible.
func (l *Layout) PlanVolumeMove(name, from, to string) (Move, error) {
	m, err := l.gatherVolumes(name, from, to)
	if err != nil {
		return m, err
	}
	m = l.asFiles(m)
	return m, cmp.Or(l.checkUp(from), l.checkVolumeMove(m), l.checkOwnerIDs(m))
}

func (l *Layout) Volumes() (all []Volume) {
	for _, name := range slices.Sorted(maps.Keys(l.volumes)) {
		all = append(all, l.volumes[name]...)
	}
	return all
}

// gatherVolumes is PlanVolumeMove without the checks of the machines.
func (l *Layout) gatherVolumes(name, from, to string) (Move, error) {
	m, all := Move{Cause: MoveVolume, From: from, To: to}, l.Volumes()
	here := slices.DeleteFunc(slices.Clone(all), func(c Volume) bool { return c.Machine != from || !c.binds() })
	first := slices.IndexFunc(here, func(c Volume) bool { return c.Name == name })
	if first < 0 {
		return m, invalidf("%s has no volume %s that binds a unit", l.MachineName(from), name)
	}
	ifLoaded, pooled := l.withAllLoaded(), l.groups.Of(name, from)
	// A pool has the volumes of loaded units. The data and the ties of other units must not block its fail-over.
	hasAllVolumes := pooled.ID != "" && !pooled.Auto
	counts := func(name string) bool {
		return !hasAllVolumes || l.members[name] != nil && l.members[name].DesiredState != Inactive
	}
	tied := ifLoaded
	if m.Group.ID = pooled.ID; hasAllVolumes {
		tied = l
	}
	l.addVolume(&m, here[first])
	for size := 0; size < len(m.Units)+len(m.Volumes); {
		size = len(m.Units) + len(m.Volumes)
		for _, u := range ifLoaded.sorted {
			isUser := !u.isFree() && u.home == from && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return m.Carries(v.Name) })
			isHere := u.Machine == from || u.Machine == "" && (u.home == "" || u.home == from)
			if isHere && !m.has(u.Name) && (isUser || slices.ContainsFunc(append(l.Group(u.Name), tied.Group(u.Name)...), m.has)) {
				m.Units = append(m.Units, u.Name)
			}
		}
		for _, c := range here {
			if m.Carries(c.Name) || pooled.Has(c.Name) || slices.ContainsFunc(m.Units, func(name string) bool { return counts(name) && l.mounts(name, c) }) {
				l.addVolume(&m, c)
			}
		}
	}
	slices.Sort(m.Units)
	return m, nil
}

func (l *Layout) withAllLoaded() *Layout {
	if l.ifLoaded == nil {
		var units []Unit
		for _, u := range l.sorted {
			if loaded := u.Unit; !unit.Name(u.Name).IsTemplate() {
				loaded.DesiredState = Launched
				units = append(units, loaded)
			}
		}
		l.ifLoaded = NewLayout(units, slices.Collect(maps.Values(l.machines)), l.Volumes())
	}
	return l.ifLoaded
}

func (m Move) has(unit string) bool { return slices.Contains(m.Units, unit) }

// mounts reports whether a unit has the volume in its file, or had it until it was destroyed.
func (l *Layout) mounts(name string, c Volume) bool {
	if u := l.members[name]; u != nil {
		return !u.isFree() && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return v.Overlaps(c.Name) })
	}
	return slices.ContainsFunc(c.Users, func(u VolumeUser) bool { return u.Unit == name && !u.Left && !u.Free })
}

// addVolume adds a volume and its destroyed users. A folder and a volume of Podman can have one name.
func (l *Layout) addVolume(m *Move, c Volume) {
	for _, u := range c.Users {
		v := unit.Volume{Name: c.Name, Source: u.Source}
		if !slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return o.Name == v.Name && o.IsFolder() == v.IsFolder() }) {
			m.Volumes = append(m.Volumes, v)
		}
		if l.members[u.Unit] == nil && l.mounts(u.Unit, c) && !m.has(u.Unit) {
			m.Units = append(m.Units, u.Unit)
		}
	}
}

func (l *Layout) checkUp(machine string) error {
	if _, up := l.machines[machine]; !up {
		return invalidf("machine %s is out of reach", l.MachineName(machine))
	}
	return nil
}

func (l *Layout) checkVolumeMove(m Move) error {
	isEnd := func(id string) bool { return id == m.From || id == m.To }
	if err := cmp.Or(l.checkUp(m.To), l.checkPool(m)); err != nil {
		return err
	}
	target := l.MachineName(m.To)
	if l.machines[m.To].State != schedule.Open && m.To != m.From {
		return invalidf("%s takes no units, see: fleetctl uncordon %[1]s", target)
	}
	for _, c := range l.Volumes() {
		if c.Machine == m.To && m.To != m.From && !c.Forgotten && m.Carries(c.Name) {
			return invalidf("%s has its own data in %s, see: fleetctl volume forget --help", target, c.Name)
		}
	}
	for _, u := range l.sorted {
		writes := slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && m.Carries(v.Name) })
		switch {
		case !m.has(u.Name) && writes && slices.ContainsFunc(l.machinesOf(u), isEnd):
			return invalidf("%s writes the data and does not move with it: unload it first", u.Name)
		case !m.has(u.Name) || m.To == m.From:
		case !l.allowed(u)[m.To]:
			return invalidf("the rules of %s exclude %s, see: fleetctl cat %[1]s", u.Name, target)
		case u.HasDockerVolume():
			return invalidf("%s has a volume of Docker, which must be copied by hand", u.Name)
		case u.home != "" && u.data == "":
			return invalidf("%s would have to move, too, but %s", u.Name, u.whyHome())
		case u.home == "" && u.Machine != "" && !u.isFree() && len(unit.PossibleData(u.Name, u.File)) > 0:
			return invalidf("%s would move without its data: add Pin=first to its [X-Fleet] to copy that, too, or Pin=no", u.Name)
		}
	}
	return nil
}

var dockerRun = regexp.MustCompile(`\bdocker (.* )?run `)

// HasDockerVolume reports whether the name of a volume of the unit may mean other files than it does to Podman.
func (u Unit) HasDockerVolume() bool {
	isNamed := func(v unit.Volume) bool { return !v.IsFolder() && !strings.HasPrefix(v.Name, "/") }
	runsDocker := func(o unit.Option) bool { return o.Section == "Service" && dockerRun.MatchString(o.Value) }
	return slices.ContainsFunc(u.Profile.Volumes, isNamed) && slices.ContainsFunc(u.File.Options(), runsDocker)
}

// CurrentMove reads a move again. It fails with ErrMoveChanged if the move has left its phase.
func (r *Registry) CurrentMove(ctx context.Context, m Move) (Move, error) {
	all, err := r.Moves(ctx)
	if err != nil {
		return m, err
	}
	if i := slices.IndexFunc(all, func(o Move) bool {
		return o.Key() == m.Key() && o.Batch == m.Batch && o.Phase == m.Phase && o.To == m.To
	}); i >= 0 {
		return all[i], nil
	}
	return m, fmt.Errorf("%s: %w", m.subject(), ErrMoveChanged)
}

// RecordSpareCopy adds a forgotten record, before a move puts its copy in place. If the move then fails,
// the next one knows that no unit uses these files. It fails if the machine has data under this name.
func (r *Registry) RecordSpareCopy(ctx context.Context, name, machine string) error {
	_, err := r.updateVolume(ctx, name, func(copies []Volume) ([]Volume, error) {
		copies, i := withSpare(copies, name, machine)
		if !copies[i].Forgotten {
			return nil, invalidf("the target has its own data")
		}
		return copies, nil
	})
	return err
}

// SwitchVolumes gives the records and the pins of a starting move to its target, and forgets the copies
// on its source. Repeat it after an error.
func (r *Registry) SwitchVolumes(ctx context.Context, m Move) error {
	if m.Phase != MoveStarting {
		return invalidf("the move is %s", m.Phase)
	}
	l, err := r.Layout(ctx)
	switch {
	case err != nil:
	case m.Group.Undo != nil:
		err = r.switchWithUnits(ctx, l, m)
	case m.Group.ID != "":
		err = r.switchGroup(ctx, l, m)
	case m.From != m.To: // see asFiles
		if _, err = r.CurrentMove(ctx, m); err == nil {
			err = r.leaveGroups(ctx, l, m)
		}
	}
	if err != nil || m.From == m.To {
		return err
	}
	return r.switchVolumes(ctx, l, m, func(spare Volume) (string, error) {
		_, err := r.CurrentMove(ctx, m) // a frozen engine must not undo a later move
		return cmp.Or(m.Group.Epoch, spare.Epoch), err
	})
}

// switchVolumes asks a callback for the epoch of each new record. It passes the forgotten record of the target, if any.
func (r *Registry) switchVolumes(ctx context.Context, l *Layout, m Move, epochOf func(spare Volume) (string, error)) (err error) {
	for _, name := range slices.Sorted(maps.Keys(l.volumes)) {
		if !m.Takes(name) {
			continue
		}
		_, err := r.updateVolume(ctx, name, func(copies []Volume) ([]Volume, error) {
			var spare Volume
			if i := slices.IndexFunc(copies, func(c Volume) bool { return c.Machine == m.To }); i >= 0 {
				spare = copies[i]
			}
			next, err := epochOf(spare)
			i := slices.IndexFunc(copies, func(c Volume) bool { return c.Machine == m.From && !c.Forgotten })
			if err != nil || i < 0 {
				return copies, err
			}
			moved := copies[i]
			moved.Machine, moved.Host, moved.Users, moved.Epoch = m.To, l.names[m.To].Name, slices.Clone(moved.Users), next
			copies[i].forget()
			return append(slices.DeleteFunc(copies, func(c Volume) bool { return c.Machine == m.To }), moved), nil
		})
		if err != nil {
			return err
		}
	}
	for _, u := range l.sorted {
		if err == nil && u.Pinned == m.From && m.has(u.Name) {
			err = r.Repin(ctx, u.Name, m.To)
		}
	}
	return err
}

// busyWith refuses a request about data that an unfinished move changes.
func (l *Layout) busyWith(m Move) error {
	return invalidf("nothing has changed: first wait for the %s", m.Describe(l.MachineName))
}
