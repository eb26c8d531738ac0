package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// mount is a relative path that a unit mounts.
type mount struct {
	unit     *Unit
	source   string // "./data"
	path     string // in the folder
	written  bool
	standard string // name that the file gives to the data; "" for a path that the unit only reads
	name     string
	settled  bool // the name is from Data=, or the unit has this mount in the cluster
}

// nameData gives the same name to the same relative path in all units, by adding Data= where the default
// differs. On one host, a path identifies the data. In a cluster it cannot: many folders have a "./data",
// and one folder has another path on each laptop. So the names come from the units:
//
//  1. A mount keeps its name from Data=, or from the last time that the unit was in the cluster,
//     or from a pruned unit with the same file.
//  2. A new mount lies relative to a named one as it does in the folder.
//  3. Otherwise it has the default, which begins with the name of its unit.
//
// The instances of a template share a path only with other units, so that they can spread. The other
// units are in the folder, but are not deployed.
func (c cluster) nameData(units []Unit, others ...Unit) (warnings []Warning, err error) {
	mounts := c.mountsOf(units, others)
	for _, m := range mounts {
		isShared := slices.ContainsFunc(mounts, func(n *mount) bool { return n.written && m.shares(n) })
		// A reader that has run beside its writers with a copy of its own keeps it.
		keepsCopy := m.settled && !slices.ContainsFunc(mounts, func(n *mount) bool { return n.written && m.shares(n) && !n.settled })
		if m.name != "" || !m.written && (!isShared || keepsCopy) {
			continue
		}
		if isShared || !isInstance(m) {
			m.name = m.derive(mounts)
		}
		if m.name == "" && m.written {
			m.name = m.standard
		}
	}
	for i, m := range mounts {
		if slices.ContainsFunc(others, func(u Unit) bool { return u.Name == m.unit.Name }) {
			continue
		}
		if err := c.checkStrangers(m, mounts); err != nil {
			return nil, err
		}
		warnings = append(warnings, c.warnIfOrphaned(m)...)
		for _, n := range mounts[:i] {
			if n.written && m.shares(n) && m.name != m.derive([]*mount{n}) {
				warnings = append(warnings, m.unit.warn("Volume", m.source, fmt.Sprintf(
					"%s is not the same data as %s of %s, which is named %s: see Data= and fleetctl volume list", m.source, n.source, n.unit.Name, n.name)))
			}
		}
		if m.name != m.standard && m.name != "" {
			main, files := m.unit.File.SplitFiles()
			if main, err = unit.NewFile(append(main.Options(), unit.Option{Section: "X-Fleet", Name: "Data", Value: m.source + ":" + m.name})); err != nil {
				return nil, err
			}
			if m.unit.File, err = main.WithFiles(files); err != nil {
				return nil, err
			}
		}
	}
	return warnings, nil
}

// mountsOf does step 1. It returns the written mounts first.
func (c cluster) mountsOf(lists ...[]Unit) (mounts []*mount) {
	var all []*Unit
	for _, list := range lists {
		for i := range list {
			all = append(all, &list[i])
		}
	}
	for _, u := range all {
		if len(u.Paths) == 0 {
			continue
		}
		volumes := unit.ProfileOf(u.Name, u.File).Volumes
		stored, _ := bundle.ReadEntry(fstest.MapFS{u.Name: {Data: []byte(c.units[u.Name].File.String())}}, u.Name) // empty after an error
		for source, inFolder := range u.Paths {
			m := &mount{unit: u, source: source, path: inFolder}
			for _, v := range volumes {
				if v.Source == source {
					m.standard, m.written = v.Name, m.written || !v.ReadOnly
				}
			}
			isExplicit := slices.ContainsFunc(u.File.Values("X-Fleet", "Data"), func(value string) bool {
				named, _, _ := strings.Cut(unit.Name(u.Name).Expand(strings.Trim(value, `"`)), ":")
				return path.Clean(named) == path.Clean(source)
			})
			if m.settled = isExplicit || stored.Paths[source] != ""; isExplicit {
				m.name = m.standard
			} else {
				m.name = cmp.Or(c.lastName(u.Name, source), c.lastName(c.twin(*u, c.pruned), source))
			}
			mounts = append(mounts, m)
		}
	}
	rank := func(m *mount) string { return fmt.Sprint(!m.written, isInstance(m), m.path, " ", m.unit.Name) }
	slices.SortFunc(mounts, func(a, b *mount) int { return cmp.Compare(rank(a), rank(b)) })
	return mounts
}

// lastName returns the name that a mount has or had in the cluster, or "".
func (c cluster) lastName(name, source string) string {
	for _, v := range c.units[name].Profile.Volumes {
		if v.Source == source {
			return v.Name
		}
	}
	found := ""
	for _, v := range c.volumes {
		if slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return u.Unit == name && u.Source == source }) && (found == "" || !v.Forgotten) {
			found = v.Name
		}
	}
	return found
}

func isInstance(m *mount) bool { return strings.Contains(m.unit.Name, "@") }

func within(name, dir string) bool {
	return dir == "." || name == dir || strings.HasPrefix(name, dir+"/")
}

func (m *mount) shares(n *mount) bool {
	areSiblings := m.unit != n.unit && isInstance(m) && isInstance(n)
	return m != n && !areSiblings && !unit.Name(n.unit.Name).IsTemplate() && (within(m.path, n.path) || within(n.path, m.path))
}

// derive does step 2 with the nearest named mount. It returns "" if there is none.
func (m *mount) derive(mounts []*mount) (name string) {
	nearest := -1
	for _, n := range mounts {
		if n.name == "" || isInstance(n) && !m.shares(n) {
			continue
		}
		dir, prefix := n.path, n.name
		for !within(m.path, dir) && path.Base(dir) == path.Base(prefix) && strings.Contains(prefix, "/") {
			dir, prefix = path.Dir(dir), path.Dir(prefix)
		}
		if common := strings.TrimSuffix(path.Join("/", dir), "/"); within(m.path, dir) && len(common) > nearest {
			nearest, name = len(common), path.Join(prefix, strings.TrimPrefix("/"+m.path, common))
		}
	}
	return name
}

// checkRenames refuses a new unit that would write the data of a running one with the same image, which the folder no
// longer has. Two database servers on one folder lose rows, and between containers their lock file does not stop them.
func (p *Plan) checkRenames(changed []record.Unit, left []string, remedy string) (err error) {
	written := func(u record.Unit) (pairs []string) { // "IMAGE VOLUME"
		for _, volume := range release.WrittenData(u) {
			for _, image := range imageNames(u) {
				pairs = append(pairs, image+" "+volume)
			}
		}
		return pairs
	}
	for _, u := range changed {
		for _, name := range left {
			old := p.before.units[name]
			_, volume, isShared := strings.Cut(firstCommon(written(u), written(old)), " ")
			if isShared && !p.before.has(u.Name) && old.DesiredState == record.Launched && u.DesiredState == record.Launched && !strings.Contains(name, "@") {
				err = errors.Join(err, p.units[u.Name].warn("Image", "", "").errorf(
					"%s and %s, which the folder no longer has, would both write %s: "+remedy+" %[2]s first, or apply both in one folder",
					u.Name, name, volume))
			}
		}
	}
	return err
}

// imageNames returns the images of a unit without registry and tag.
func imageNames(u record.Unit) (names []string) {
	for _, image := range u.Profile.Images {
		name, _, _ := strings.Cut(path.Base(image.Name), ":")
		names = append(names, strings.TrimSuffix(name, "@sha256"))
	}
	return names
}

// twin returns one of the named units that has the same file as a new unit, apart from [X-Fleet], or "".
func (c cluster) twin(u Unit, names []string) string {
	settings := func(f *unit.File) []string {
		var lines []string
		for _, o := range f.Options() {
			if o.Section != "X-Fleet" {
				lines = append(lines, fmt.Sprint(o))
			}
		}
		return slices.Sorted(slices.Values(lines))
	}
	for _, name := range names {
		if c.units[u.Name].File == nil && !strings.Contains(name, "@") && slices.Equal(settings(c.units[name].File), settings(u.File)) {
			return name
		}
	}
	return ""
}

// checkStrangers refuses a new mount of data that a unit outside the folder writes. The unit may be a
// part of that application, or only have the name of one of its former units.
func (c cluster) checkStrangers(m *mount, mounts []*mount) error {
	if m.settled || !m.written || slices.ContainsFunc(mounts, func(n *mount) bool { return n.settled && m.shares(n) }) {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		writes := slices.ContainsFunc(c.units[name].Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && v.Overlaps(m.name) })
		if writes && !slices.Contains(c.pruned, name) && !slices.ContainsFunc(mounts, func(n *mount) bool { return n.unit.Name == name }) {
			return m.unit.warn("Volume", m.source, fmt.Sprintf(
				"%s would be the data of %s, which is not in the folder: destroy that unit, or add Data=%[1]s:%[3]s to [X-Fleet] to share the data, or another name to keep it apart",
				m.source, name, m.name)).asError()
		}
	}
	return nil
}

// warnIfOrphaned points to data that a new folder may be meant to continue. The best guess wins: a
// name that Data= misspells, an equal or former unit, and then the data of a doubtful unit or of none.
func (c cluster) warnIfOrphaned(m *mount) []Warning {
	if !m.written || isInstance(m) || slices.ContainsFunc(c.volumes, func(v record.Volume) bool { return unit.Volume{Name: m.name}.Overlaps(v.Name) }) {
		return nil
	}
	var guesses [2][]Warning
	for _, v := range c.volumes {
		var found [2][]Warning // of several users, one is enough
		for _, u := range v.Users {
			isMisspelt := m.settled && usertext.Suggest(m.name, []string{v.Name}) != "" && (u.Unit == m.unit.Name || !c.isUsed(v))
			isRenamed := !m.settled && slices.Contains(c.former, u.Unit)
			isLikely := isRenamed || c.twin(*m.unit, []string{u.Unit}) != "" || isMisspelt
			mayBeLeft := slices.Contains(c.doubtful, u.Unit) || !c.isUsed(v)
			w := m.unit.warn("Volume", m.source, fmt.Sprintf(
				"%s starts with only the files of the folder; to use the data that %s has left on %s, add Data=%[1]s:%[4]s to [X-Fleet]", m.source, u.Unit, v.Where(), v.Name))
			switch {
			case u.Source != m.source || v.Forgotten:
			case isLikely:
				found[0] = []Warning{w}
			case !m.settled && mayBeLeft:
				found[1] = []Warning{w}
			}
		}
		guesses[0], guesses[1] = append(guesses[0], found[0]...), append(guesses[1], found[1]...)
	}
	if guesses[0] != nil {
		return guesses[0]
	}
	return guesses[1]
}

// isUsed reports whether a unit of the cluster mounts a volume.
func (c cluster) isUsed(v record.Volume) bool {
	return slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool {
		return slices.ContainsFunc(c.units[u.Unit].Profile.Volumes, func(w unit.Volume) bool { return w.Name == v.Name })
	})
}

// DataOf returns the records of the data that the named units have written. It stays when they are destroyed.
func DataOf(ctx context.Context, c *api.Client, names ...string) ([]record.Volume, error) {
	volumes, err := readVolumes(ctx, c)
	return dataOf(volumes, names...), err
}

func dataOf(volumes []record.Volume, names ...string) []record.Volume {
	return slices.DeleteFunc(slices.Clone(volumes), func(v record.Volume) bool { return v.Forgotten || !slices.ContainsFunc(names, v.UsedBy) })
}

func readVolumes(ctx context.Context, c *api.Client) ([]record.Volume, error) {
	volumes, err := c.Volumes(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	return volumes, err
}
