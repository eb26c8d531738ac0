package layout

import (
	"cmp"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Home is the machine that a unit cannot leave.
type Home struct {
	// Machine is the ID of the machine that has the unit's own data, or "".
	Machine string
	// Reason is empty if the unit can move. It may be the data of another unit of its group.
	Reason string
	// Unrecorded is true if the unit has run on Machine before volumes had records.
	Unrecorded bool
}

// Home returns the home of a unit.
func (l *Layout) Home(name string) Home {
	switch m := l.Members[name]; {
	case m == nil:
	case m.blocked != "":
		return Home{Reason: m.blocked}
	case m.Home != "":
		return Home{m.Home, m.whyHome(), m.adopted}
	case m.Group != nil && m.Group.tied && m.Group.Homed != nil:
		return Home{Reason: "it is tied to " + m.Group.Homed.Name + ": " + m.Group.Homed.whyHome()}
	}
	return Home{}
}

// IsHomeDown reports whether the data of a unit, or of its group, is on a machine that is down. No file could run now.
func (l *Layout) IsHomeDown(name string) bool {
	m := l.Members[name]
	if m != nil && m.Home == "" && m.Group != nil && m.Group.tied {
		m = m.Group.Homed
	}
	if m == nil || m.Home == "" {
		return false
	}
	_, isUp := l.Machines[m.Home]
	return !isUp
}

// findOwnData finds the volumes that a unit has written before.
func (l *Layout) findOwnData(m *Member, isRecorded bool) {
	if m.Options.PinFirst && m.Options.LocalVolume == "" && m.Pinned != "" {
		l.setHome(m, "", record.Volume{Machine: m.Pinned})
	}
	for _, v := range m.Profile.Volumes {
		var latest, earlier []record.Volume
		isKnown := false
		for _, c := range l.VolumesByName[v.Name] {
			switch isKnown = isKnown || c.UsedBy(m.Name); {
			case c.Forgotten || !c.UsedBy(m.Name):
			case slices.ContainsFunc(c.Users, func(u record.VolumeUser) bool { return u.Unit == m.Name && !u.Left }):
				latest = append(latest, c)
			default:
				earlier = append(earlier, c)
			}
		}
		switch {
		case m.IsFree():
		case latest != nil:
			l.setHome(m, nameInReasons(v), m.choose(latest))
		case earlier != nil:
			l.setHome(m, nameInReasons(v), m.choose(earlier))
		case isKnown || v.ReadOnly:
		case m.Stored.Provenance.IsOld(v.Name) && m.Machine+m.Pinned != "", m.Pinned != "" && m.Options.LocalVolume != "" && !isRecorded:
			m.adopted = true
			l.setHome(m, nameInReasons(v), record.Volume{Machine: cmp.Or(m.Machine, m.Pinned)})
		}
	}
}

// findOthersData binds a unit to the volumes that only other units have written so far. It gets a copy
// of its own only if its rules keep it apart from a present user.
//
// A path of the host that the unit only reads may exist on many machines. It attracts the unit, but
// never stops it. If it cannot follow a present writer, their tie says so.
func (l *Layout) findOthersData(m *Member) {
	if m.IsFree() || m.adopted {
		return
	}
	for _, isWeak := range []bool{false, true} {
		for _, v := range m.Profile.Volumes {
			isOwn := slices.ContainsFunc(l.VolumesByName[v.Name], func(c record.Volume) bool { return c.UsedBy(m.Name) && !c.Forgotten })
			if isOwn || isWeak != (v.ReadOnly && !v.IsFolder()) || isWeak && (m.Home != "" || m.Stored.Provenance.IsOld(v.Name)) {
				continue
			}
			found := slices.DeleteFunc(l.overlapping(v.Name), func(c record.Volume) bool {
				return c.Forgotten || !c.UsedBy(m.Name) && (!c.Binds() || l.isKeptFrom(m, volumeLink(v), c)) || isWeak && !l.canFollow(m, c.Machine)
			})
			if len(found) > 0 {
				l.setHome(m, nameInReasons(v), m.choose(found))
			}
		}
	}
}

// overlapping returns the records of a volume, of the folders that contain it, and of its parts.
func (l *Layout) overlapping(name string) []record.Volume {
	found := slices.Clone(l.VolumesByName[name])
	for dir := range parents(name) {
		found = append(found, l.VolumesByName[dir]...)
	}
	return append(found, l.below[name]...)
}

func parents(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i := len(name) - 1; i > 0; i-- {
			if name[i] == '/' && !yield(name[:i]) {
				return
			}
		}
	}
}

func (l *Layout) isKeptFrom(m *Member, link unit.Link, c record.Volume) bool {
	return m.Unties(link) || slices.ContainsFunc(c.Users, func(u record.VolumeUser) bool {
		other := l.Members[u.Unit]
		return other != nil && other != m && other.Group != nil && (Untied(m, other, link) || l.Excludes(m, other, link) != "")
	})
}

func (l *Layout) canFollow(m *Member, machine string) bool {
	if m.Machine != "" {
		return m.Machine == machine || l.fits(m.Group, machine)
	}
	_, up := l.Machines[machine]
	return l.allowed(m)[machine] || !up && strings.HasPrefix(machine, m.Options.MachineID)
}

// choose returns the copy of a volume for which the unit does not have to move, or else the first one.
func (m *Member) choose(copies []record.Volume) record.Volume {
	return copies[max(0, slices.IndexFunc(copies, func(c record.Volume) bool { return c.Machine == cmp.Or(m.Home, m.Machine, m.Pinned) }))]
}

// nameInReasons returns a volume as the user knows it. Commands do not take the name of a .volume file, and
// a Compose project has no such file.
func nameInReasons(v unit.Volume) string {
	if !v.IsFolder() && strings.HasSuffix(v.Source, ".volume") {
		return v.Name
	}
	return v.Source
}

func (l *Layout) setHome(m *Member, data string, c record.Volume) {
	host := l.MachineName(c.Machine)
	if m.Home != "" && m.Home != c.Machine {
		m.blocked = fmt.Sprintf("%s, but the data of %s is on %s", m.whyHome(), data, host)
		return
	}
	if m.Home, m.host, m.data = c.Machine, host, cmp.Or(m.data, data); m.Group != nil {
		m.Group.Homed = m
	}
	if id := m.Options.MachineID; m.data != "" && !strings.HasPrefix(m.Home, id) {
		m.blocked = fmt.Sprintf("%s, but it has MachineID=%s", m.whyHome(), id)
	}
}

func (m *Member) whyHome() string {
	if m.data == "" {
		return "Pin=first in [X-Fleet] binds the unit to " + m.host
	}
	if m.hasCopies {
		return fmt.Sprintf("the live data of %s is on %s", m.data, m.host)
	}
	return fmt.Sprintf("the data of %s is only on %s", m.data, m.host)
}

var dockerRun = regexp.MustCompile(`\bdocker (.* )?run `)

// HasDockerVolume reports whether the name of a volume of the unit may mean other files than it does to Podman.
func HasDockerVolume(u record.Unit) bool {
	isNamed := func(v unit.Volume) bool { return !v.IsFolder() && !strings.HasPrefix(v.Name, "/") }
	runsDocker := func(o unit.Option) bool { return o.Section == "Service" && dockerRun.MatchString(o.Value) }
	return !u.Profile.Compose.IsSet() && slices.ContainsFunc(u.Profile.Volumes, isNamed) && slices.ContainsFunc(u.File.Options(), runsDocker)
}
