package remains

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Cluster is all that decides what a removal deletes.
type Cluster struct {
	// Own is of the application. Others has each further application, and each unit without one.
	Own    Traces
	Others []Traces

	Volumes []record.Volume
	Groups  record.VolumeGroups
	// Secrets omits those of the cluster itself. Certificates has the host names by the name of the secret.
	Secrets      []string
	Certificates map[string][]string
	// LoadedImages has the IDs that have a name of their own.
	LoadedImages []string
}

// Items returns what the application has made or used, the data first.
func (c Cluster) Items() []record.Remnant {
	fates := c.fatesOfVolumes()
	return slices.Concat(c.volumes(fates), c.snapshots(fates), c.secrets(), c.certificates(), c.networks(), c.images())
}

// inUse returns a Remnant that stays if another application or unit names it, and otherwise the zero value.
func (c Cluster) inUse(names func(Traces) bool) record.Remnant {
	if i := slices.IndexFunc(c.Others, names); i >= 0 {
		return record.Remnant{Stays: record.StaysInUse, User: c.Others[i].user()}
	}
	return record.Remnant{}
}

func named(r record.Remnant, kind record.RemnantKind, name string) record.Remnant {
	r.Kind = kind
	r.Name = name
	return r
}

// fatesOfVolumes has Stays and User for each volume that the application has written. One fate holds for all machines,
// because a snapshot knows only the name.
func (c Cluster) fatesOfVolumes() map[string]record.Remnant {
	fates := map[string]record.Remnant{}
	for _, v := range c.Volumes {
		hasWritten := !v.Forgotten && slices.ContainsFunc(c.Own.Units, v.UsedBy) && slices.Contains(c.Own.Volumes, v.Name)
		if v.Application == c.Own.Application || hasWritten {
			fates[v.Name] = cmp.Or(fates[v.Name], c.fateOf(v))
		}
	}
	for range fates { // a folder and its parts stay together
		for _, name := range slices.Sorted(maps.Keys(fates)) {
			for _, other := range slices.Sorted(maps.Keys(fates)) {
				if (unit.Volume{Name: name}).Overlaps(other) {
					fates[name] = cmp.Or(fates[name], fates[other])
				}
			}
		}
	}
	return fates
}

func (c Cluster) fateOf(v record.Volume) record.Remnant {
	overlaps := unit.Volume{Name: v.Name}.Overlaps
	if used := c.inUse(func(t Traces) bool { return slices.ContainsFunc(t.Volumes, overlaps) }); used.Stays != "" {
		return used
	}
	for _, o := range c.Volumes {
		if overlaps(o.Name) && !o.Forgotten && o.Application != c.Own.Application && len(o.Users) > 0 {
			return record.Remnant{Stays: record.StaysInUse, User: cmp.Or(string(o.Application), o.Users[0].Unit)}
		}
	}
	isState := slices.ContainsFunc(c.Own.States, func(dir string) bool { return strings.HasPrefix(v.Name+"/", dir+"/") })
	switch {
	case strings.HasPrefix(v.Name, "/") && !isState:
		return record.Remnant{Stays: record.StaysHostPath}
	case slices.Contains(c.Own.External, v.Name), c.mayBeExternal(v):
		return record.Remnant{Stays: record.StaysExternal}
	case slices.Contains(c.Own.Foreign, v.Name), strings.Contains(v.Name, "$"):
		return record.Remnant{Stays: record.StaysForeign}
	}
	return record.Remnant{}
}

// mayBeExternal is for a volume whose unit files are gone. A Compose service mounts an external volume by its plain name,
// and the others by a .volume file or under the name of the project.
func (c Cluster) mayBeExternal(v record.Volume) bool {
	project := string(c.Own.Application)
	if slices.Contains(c.Own.Volumes, v.Name) || strings.HasPrefix(v.Name, project+"_") {
		return false
	}
	return slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return u.Source == v.Name && strings.HasPrefix(u.Unit, project+"-") })
}

func goes(fates map[string]record.Remnant, volume string) bool {
	fate, isKnown := fates[volume]
	return isKnown && fate.Stays == ""
}

func (c Cluster) volumes(fates map[string]record.Remnant) (all []record.Remnant) {
	for _, v := range c.Volumes {
		fate, isKnown := fates[v.Name]
		isOfAnother := v.Forgotten && v.Application != "" && v.Application != c.Own.Application
		isOldAndStays := v.Forgotten && fate.Stays != ""
		if !isKnown || isOfAnother || isOldAndStays {
			continue
		}
		item := named(fate, record.RemnantOldCopy, v.Name)
		item.Place = v.Files()
		if !v.Forgotten {
			item.Kind = record.RemnantVolume
			item.Backup = c.Groups.LastBackup(v).Time
		}
		all = append(all, item)
		if fate.Stays == "" {
			item.Place.IsFormer = true
			all = append(all, record.Remnant{Kind: record.RemnantFormer, Name: v.Name, Place: item.Place})
		}
	}
	for _, name := range c.Own.Foreign {
		if _, isListed := fates[name]; !isListed {
			all = append(all, record.Remnant{Kind: record.RemnantVolume, Name: name, Stays: record.StaysForeign})
		}
	}
	return all
}

// snapshots returns the copies, the kept data and the points. The copy of a group that goes on follows its source.
func (c Cluster) snapshots(fates map[string]record.Remnant) (all []record.Remnant) {
	stays := func(volume string) bool { return !goes(fates, volume) }
	isOfOthers := func(volume string) bool {
		fate, isKnown := fates[volume]
		return !isKnown || fate.Stays == record.StaysInUse
	}
	for _, g := range c.Groups {
		if !slices.ContainsFunc(g.Volumes, func(v unit.Volume) bool { return stays(v.Name) }) {
			for _, h := range g.Holders {
				place := record.DataPlace{Machine: h.Machine, Snapshot: h.Snapshot}
				all = append(all, record.Remnant{Kind: record.RemnantCopy, Name: g.Volumes[0].Name, Place: place})
			}
		}
		for _, k := range g.Kept {
			item := record.Remnant{Kind: record.RemnantKept, Name: k.Name, Place: k.Files()}
			if k.Update != nil {
				item.Kind = record.RemnantPoint
			}
			isOwnPoint := k.Update != nil && k.Update.Application == c.Own.Application && !slices.ContainsFunc(k.Volumes, isOfOthers)
			switch {
			case isOwnPoint:
			case !slices.ContainsFunc(k.Volumes, func(volume string) bool { return goes(fates, volume) }):
				continue
			case slices.ContainsFunc(k.Volumes, stays):
				item.Stays = record.StaysMixed
			}
			all = append(all, item)
		}
	}
	return all
}

// isUntraced is true for an application that version 0.4.0 has destroyed. Only the names of Compose lead to its things.
func (c Cluster) isUntraced() bool {
	return c.Own.Units == nil && slices.ContainsFunc(c.Volumes, func(v record.Volume) bool { return v.Application == c.Own.Application })
}

// hasProjectName reports whether a name begins with that of the application, and with that of no other one.
func (c Cluster) hasProjectName(name string) bool {
	begins := func(a record.ApplicationName) bool { return strings.HasPrefix(name, string(a)+"_") }
	isOther := func(v record.Volume) bool { return v.Application != c.Own.Application && begins(v.Application) }
	return begins(c.Own.Application) && !slices.ContainsFunc(c.Volumes, isOther)
}

func (c Cluster) secrets() (all []record.Remnant) {
	for _, name := range c.Secrets {
		isOwnByName := c.isUntraced() && c.hasProjectName(name)
		if slices.Contains(c.Own.Secrets, name) || isOwnByName {
			all = append(all, named(c.inUse(func(t Traces) bool { return slices.Contains(t.Secrets, name) }), record.RemnantSecret, name))
		}
	}
	return all
}

// certificates omits each one that also has a wildcard, or a name of no site of the application.
func (c Cluster) certificates() (all []record.Remnant) {
	isForeign := func(host string) bool { return strings.HasPrefix(host, "*") || !slices.Contains(c.Own.Hosts, host) }
	for _, name := range slices.Sorted(maps.Keys(c.Certificates)) {
		hosts := c.Certificates[name]
		isUser := func(t Traces) bool {
			return slices.Contains(t.Secrets, name) || slices.ContainsFunc(hosts, func(host string) bool { return slices.Contains(t.Hosts, host) })
		}
		if len(hosts) > 0 && !slices.ContainsFunc(hosts, isForeign) {
			all = append(all, named(c.inUse(isUser), record.RemnantCertificate, name))
		}
	}
	return all
}

func (c Cluster) networks() (all []record.Remnant) {
	names := c.Own.MadeNetworks
	if c.isUntraced() && slices.ContainsFunc(c.Volumes, func(v record.Volume) bool { return c.hasProjectName(v.Name) }) {
		names = []string{string(c.Own.Application) + "_default"}
	}
	for _, name := range names {
		all = append(all, named(c.inUse(func(t Traces) bool { return slices.Contains(t.Networks, name) }), record.RemnantNetwork, name))
	}
	return all
}

// imageIDs returns the IDs of the images that only the application has.
func (c Cluster) imageIDs() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.Own.Images)), func(id string) bool {
		return slices.Contains(c.LoadedImages, id) || slices.ContainsFunc(c.Others, func(t Traces) bool { return t.Images[id] != "" })
	})
}

func (c Cluster) images() (all []record.Remnant) {
	for _, id := range c.imageIDs() {
		all = distinct.Append(all, record.Remnant{Kind: record.RemnantImage, Name: c.Own.Images[id]})
	}
	return all
}

// Removal returns the work of some machines, and of those with data. It has no ID yet.
func (c Cluster) Removal(machines []string) record.Removal {
	r := record.Removal{Application: c.Own.Application, Images: c.imageIDs(), Pending: map[string]record.RemovalPart{}}
	for _, id := range machines {
		r.Pending[id] = record.RemovalPart{}
	}
	for _, item := range c.Items() {
		machine := item.Place.Machine
		part := r.Pending[machine]
		switch {
		case item.Stays != "":
			continue
		case item.Kind == record.RemnantNetwork:
			r.Networks = append(r.Networks, item.Name)
		case item.Kind == record.RemnantVolume, item.Kind == record.RemnantOldCopy:
			r.Volumes = distinct.Append(r.Volumes, item.Name)
			part.Volumes = append(part.Volumes, c.placesOf(item.Name)...)
		}
		if machine != "" {
			r.Pending[machine] = part
		}
	}
	return r
}

// placesOf returns a volume, or two if a folder and a volume of Podman have its name. The spare record of a move has
// no user, so all records count.
func (c Cluster) placesOf(name string) (places []unit.Volume) {
	for _, v := range c.Volumes {
		for _, user := range v.Users {
			next := unit.Volume{Name: name, Source: user.Source}
			isKnown := slices.ContainsFunc(places, func(o unit.Volume) bool { return o.IsFolder() == next.IsFolder() })
			if v.Name == name && v.Application == c.Own.Application && !isKnown {
				places = append(places, next)
			}
		}
	}
	return places
}
