package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// mount is a relative path that a unit mounts.
type mount struct {
	unit     *Unit
	source   string // "./data"
	path     string // in the folder
	written  bool
	standard string // name that the file gives to the data; "" for a path that the unit only reads
	name     string
}

// nameData gives the same name to the same relative path in all units, by adding Data= where the default
// differs. On one host, a path identifies the data. In a cluster it cannot: many folders have a "./data",
// and one folder has another path on each laptop. So the names come from the units:
//
//  1. A mount keeps its name from Data=, or from the last time that the unit was in the cluster.
//  2. A new mount lies relative to a named one as it does in the folder.
//  3. Otherwise it has the default, which begins with the name of its unit.
//
// The instances of a template share a path only with other units, so that they can spread.
func (c cluster) nameData(units []Unit) (warnings []Warning, err error) {
	mounts := c.mountsOf(units)
	for _, m := range mounts {
		isShared := slices.ContainsFunc(mounts, func(n *mount) bool { return n.written && m.shares(n) })
		if m.name != "" || !m.written && !isShared {
			continue
		}
		if isShared || !isInstance(m) {
			m.name = m.derive(mounts)
		}
		if m.name == "" && m.written {
			m.name = m.standard
			warnings = append(warnings, c.warnIfOrphaned(m)...)
		}
	}
	for i, m := range mounts {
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
func (c cluster) mountsOf(units []Unit) (mounts []*mount) {
	for i, u := range units {
		if len(u.Paths) == 0 {
			continue
		}
		volumes := unit.ProfileOf(u.Name, u.File).Volumes
		for source, inFolder := range u.Paths {
			m := &mount{unit: &units[i], source: source, path: inFolder}
			for _, v := range volumes {
				if v.Source == source {
					m.standard, m.written = v.Name, m.written || !v.ReadOnly
				}
			}
			isExplicit := slices.ContainsFunc(u.File.Values("X-Fleet", "Data"), func(value string) bool {
				named, _, _ := strings.Cut(unit.Name(u.Name).Expand(strings.Trim(value, `"`)), ":")
				return path.Clean(named) == path.Clean(source)
			})
			if isExplicit {
				m.name = m.standard
			} else {
				m.name = c.lastName(u.Name, source)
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
		if slices.ContainsFunc(v.Users, func(u registry.VolumeUser) bool { return u.Unit == name && u.Source == source }) && (found == "" || !v.Forgotten) {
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

// warnIfOrphaned points to the data of a unit that may have been renamed.
func (c cluster) warnIfOrphaned(m *mount) (warnings []Warning) {
	for _, v := range c.volumes {
		hasSource := slices.ContainsFunc(v.Users, func(u registry.VolumeUser) bool { return u.Source == m.source })
		if hasSource && !v.Forgotten && !isInstance(m) && v.Name != m.name && !c.isUsed(v, c.pruned) {
			warnings = append(warnings, m.unit.warn("Volume", m.source, fmt.Sprintf(
				"%s starts with only the files of the folder; to use the data that %s has left on %s, add Data=%[1]s:%[4]s to [X-Fleet]",
				m.source, v.Users[0].Unit, v.Where(), v.Name)))
		}
	}
	return warnings
}

// isUsed reports whether a unit of the cluster mounts a volume, apart from the given units.
func (c cluster) isUsed(v registry.Volume, except []string) bool {
	return slices.ContainsFunc(v.Users, func(u registry.VolumeUser) bool {
		return !slices.Contains(except, u.Unit) && slices.ContainsFunc(c.units[u.Unit].Profile.Volumes, func(w unit.Volume) bool { return w.Name == v.Name })
	})
}

// DataOf returns the records of the data that the named units have written. It stays when they are destroyed.
func DataOf(ctx context.Context, c *api.Client, names ...string) ([]registry.Volume, error) {
	volumes, err := readVolumes(ctx, c)
	return dataOf(volumes, names...), err
}

func dataOf(volumes []registry.Volume, names ...string) []registry.Volume {
	return slices.DeleteFunc(slices.Clone(volumes), func(v registry.Volume) bool { return v.Forgotten || !slices.ContainsFunc(names, v.UsedBy) })
}

func readVolumes(ctx context.Context, c *api.Client) ([]registry.Volume, error) {
	volumes, err := c.Volumes(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	return volumes, err
}
