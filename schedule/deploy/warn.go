package deploy

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file finds what would work on one host, but may not work in this cluster.

func (c cluster) warnAboutChange(u Unit, next record.Unit) (warnings []Warning) {
	old := c.units[u.Name]
	_, before := old.File.SplitFiles()
	for _, s := range u.Sources {
		owner, _, _ := strings.Cut(s.Name, ".d/")
		if _, existed := before[owner]; !existed || s.Type() != ".network" && s.Type() != ".volume" || slices.ContainsFunc(s.File.Options(), isOverlayDriver) {
			continue
		}
		if s.Type() == ".network" && next.Profile.Compose.Name != "" { // see checkChange
			continue
		}
		settings := func(f *unit.File) []unit.Option {
			return slices.DeleteFunc(f.Options(), func(o unit.Option) bool { return o.Section != unit.Name(owner).QuadletSection() || isOverlayDriver(o) })
		}
		was, _, _ := unit.Read(owner, []byte(before[s.Name]))
		isNewVolume := was.Value("Volume", "VolumeName") != s.File.Value("Volume", "VolumeName")
		if !isNewVolume && !slices.Equal(settings(was), settings(s.File)) {
			advice := "unload its units, run podman network rm on their machine, and apply again"
			if s.Type() == ".volume" {
				advice = "use a new volume, and copy the data"
			}
			warnings = append(warnings, Warning{File: s.Path, Text: "Podman does not change a " + s.Type()[1:] + " that exists; for the new settings, " + advice})
		}
	}
	if old.Profile.Scheduled && !next.Profile.Scheduled && next.DesiredState == record.Launched {
		warnings = append(warnings, u.warn("", "", "the unit loses Schedule=, so it starts now"))
	}
	for _, file := range next.Profile.Paths {
		if w := u.warn("EnvironmentFile", path.Base(file), ""); w.Line > 0 && !slices.Contains(old.Profile.Paths, file) {
			w.Text = file + " does not travel with the unit: it runs only on machines that have the file, and apply sees no edits; a relative path avoids both"
			warnings = append(warnings, w)
		}
	}
	return append(warnings, c.warnAboutLeftData(u, next.Profile)...)
}

func (c cluster) warnAboutLeftData(u Unit, next unit.Profile) (warnings []Warning) {
	for _, v := range dataOf(c.volumes, u.Name) {
		has := func(w unit.Volume) bool { return w.Overlaps(v.Name) }
		if slices.ContainsFunc(c.units[u.Name].Profile.Volumes, has) && !slices.ContainsFunc(next.Volumes, has) {
			warnings = append(warnings, u.warn("", "", fmt.Sprintf("the unit no longer mounts %s; that data stays on %s", v.Name, v.Where())))
		}
	}
	return warnings
}

// warnAboutLosses names the protections and sites that the folder no longer has, as in a checkout without its override file.
func (p *Plan) warnAboutLosses(c cluster, units []record.Unit) {
	const leavesPool = "Copies=, so its volumes leave the pool, and their units restart"
	settings := func(u record.Unit) (all []string) {
		if u.Options.Copies > 0 {
			all = append(all, leavesPool)
		}
		if u.Options.Copies > 1 {
			all = append(all, "Copies=2 or more, so no other machine keeps its volumes")
		}
		if u.Options.Failover > 0 {
			all = append(all, "Failover=, so it waits for a lost machine")
		}
		for _, r := range u.Options.Routes {
			if r.Host != "" {
				all = append(all, "Host="+r.Host+r.Path+", so it no longer serves that site")
			}
		}
		return all
	}
	var kept []string
	for _, u := range units {
		kept = append(kept, settings(u)...)
		if u.Options.AutoPool {
			kept = append(kept, leavesPool)
		}
	}
	for _, u := range units {
		for _, lost := range settings(c.units[u.Name]) {
			if !slices.Contains(kept, lost) {
				kept, p.Warnings = append(kept, lost), append(p.Warnings, p.units[u.Name].warn("", "", "the unit loses "+lost))
			}
		}
	}
}

// warnAboutPlacement names the units that may belong together, but will not be placed together.
func (p *Plan) warnAboutPlacement(units []record.Unit) {
	c := p.before
	units = layout.FewReplicas(units)
	l := layout.New(units, c.machines, nil)
	units = slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return u.DesiredState == record.Inactive })
	p.warnAboutPodman(units, c.machines)
	p.warnAboutAppArmor(units, c.machines)
	for i, u := range units {
		if u.Global() || u.Profile.Untie != nil || unit.Name(u.Name).Suffix() == ".target" {
			continue
		}
		group, isOnHost := l.Group(u.Name), layout.UsesHostNetwork(u)
		commands := strings.Join(u.File.Values("Service", "ExecStart"), " ")
		for j, other := range units {
			key, value := "", other.Profile.Service
			names := func(name string) bool { return slices.Contains(other.Profile.Names, name) }
			switch {
			case i == j || other.Global() || slices.Contains(group, other.Name):
			case slices.ContainsFunc(u.Profile.Needs, func(l unit.Link) bool { return names(l.Name) }): // the tie has a warning
			case u.Profile.Compose.Awaits(other.Name) && sharedOverlay(u, other).Overlay:
			case sharedOverlay(u, other).Overlay:
				p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warnAboutOrder(u, other)...)
			case slices.ContainsFunc(u.Profile.Wants, names):
				key = "Wants"
			case slices.ContainsFunc(u.Profile.After, names):
				key = "After"
			case slices.ContainsFunc(other.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && mentions(commands, v.Name) }):
				key, value = "ExecStart", ""
			case isOnHost && j < i && layout.UsesHostNetwork(other) && unit.Name(u.Name).Prefix() != unit.Name(other.Name).Prefix():
				key, value, isOnHost = "Network", "host", false
			}
			if key != "" {
				p.Warnings = distinct.Append(p.Warnings, p.units[u.Name].warn(key, value, fmt.Sprintf(
					"%s may run on another machine: if they need one, add MachineOf=%[1]s to [X-Fleet], and otherwise Untie=%[1]s", other.Name)))
			}
		}
	}
}

// mentions reports whether a command names a volume or path, or a part of it.
func mentions(command, volume string) bool {
	words := strings.FieldsFunc(command, func(r rune) bool { return strings.ContainsRune(" \t\"'=:;<>", r) })
	return slices.ContainsFunc(words, func(word string) bool { return within(word, volume) }) || strings.Contains(command, "/volumes/"+volume+"/")
}
