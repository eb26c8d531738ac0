package proposal

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has one rule for each safe default.

// keepPortsPrivate closes the ports of databases and sites at public addresses. It does not ask whether the cluster has
// such an address: the unit may later move to a new machine.
func keepPortsPrivate(next, _ record.Unit) safeDefault {
	f, err := withOption(next.File, "PrivatePorts", "yes")
	if err != nil {
		return safeDefault{}
	}
	name := next.Name
	if unit.Name(name).IsTemplate() { // its ports may depend on the instance
		name = unit.Name(name).Prefix() + "@1" + unit.Name(name).Suffix()
	}
	o, _, _ := unit.ParseOptions(name, f) // an invalid instance has no ports
	if !keepsPorts(o) {
		return safeDefault{}
	}
	return safeDefault{value: "yes"}
}

func keepsPorts(o unit.Options) bool {
	return o.PrivatePorts != nil || slices.ContainsFunc(o.Routes, func(r unit.Route) bool { return r.Inner })
}

// admitOwn closes the private ports of a container to the containers of other applications.
func admitOwn(next, stored record.Unit) safeDefault {
	if !hasPrivatePorts(next) {
		return safeDefault{}
	}
	d := safeDefault{value: unit.AdmitOwn}
	if stored.Name != "" {
		d.note = "its private ports now admit only the machines, and the containers of its application and its networks: " +
			"for other applications, list their names in the option Admit, or set it to all"
	}
	return d
}

// hasPrivatePorts reports whether containers on other networks or machines reach ports that a unit does not publish.
func hasPrivatePorts(u record.Unit) bool {
	suffix := unit.Name(u.Name).Suffix()
	isRoutePrivate := func(r unit.Route) bool { return r.Private }
	switch {
	case suffix != ".container" && suffix != ".pod", layout.UsesHostNetwork(u):
		return false
	case slices.ContainsFunc(u.Profile.Ports, unit.ContainerPort.IsPrivate), slices.ContainsFunc(u.Options.Routes, isRoutePrivate):
		return true
	case u.Options.PrivatePorts != nil:
		return true
	case u.Profile.Job: // it serves no port, and a new line would run it again
		return false
	case u.Profile.Compose.IsSet():
		return slices.ContainsFunc(u.Profile.Networks, func(n unit.Network) bool { return n.Overlay })
	}
	return true // each port on which it listens
}

// leaseSoleWriter is the default of AtMostOnce=. Without the lease, a machine that is cut off would go on writing a
// network volume while the unit starts elsewhere. The instances of a template are replicas, unless each has its own volume.
func leaseSoleWriter(next, stored record.Unit) safeDefault {
	name := unit.Name(next.Name)
	if next.Profile.NetworkVolumes == nil || !name.RunsProcesses() {
		return safeDefault{}
	}
	var replicas []record.Unit
	if name.IsTemplate() || name.Instance() != "" {
		for _, instance := range []string{"1", "2"} {
			u, _ := record.Unit{Name: name.Prefix() + "@" + instance + name.Suffix()}.WithFile(next.File) // only its profile counts
			replicas = append(replicas, u)
		}
		next = replicas[0]
	}
	volume := planned.NetworkVolumeOf(next, replicas)
	if volume == "" {
		return safeDefault{}
	}
	d := safeDefault{value: "yes", cause: "Volume", needsGuard: true}
	d.unless = func(beside []record.Unit) bool {
		return planned.NetworkVolumeOf(next, slices.Concat(beside, replicas)) == ""
	}
	if stored.File != nil {
		d.note = "it writes the network volume " + volume + ", so it gets AtMostOnce=yes, and stops without a quorum; if two runs may write at once, set AtMostOnce=no"
	}
	return d
}

// closeStore is the default of Store=.
func closeStore(next, stored record.Unit) safeDefault {
	if next.Options.Store != unit.StoreUnstated {
		return safeDefault{}
	}
	d := safeDefault{value: "no", cause: "Network"}
	if stored.Options.Store != unit.StoreClosed {
		d.note = "its containers can no longer use the store at 127.0.0.1: if they need it, add Store=yes to [X-Fleet]"
	}
	return d
}

// useImageCheck is the default of ImageCheck=. A Compose service needs none, because a plan looks at its image.
// Neither does an image of the machines, whose format the user has chosen.
func useImageCheck(next, _ record.Unit) safeDefault {
	suffix := unit.Name(next.Name).Suffix()
	isPulled := func(use unit.ImageUse) bool { return !strings.HasPrefix(use.Name, "localhost/") }
	switch {
	case suffix != ".container" && suffix != ".pod", next.Profile.Compose.IsSet(), next.Profile.Job:
		return safeDefault{}
	case next.File.Value("Container", "HealthCmd") != "", !slices.ContainsFunc(next.Profile.Images, isPulled):
		return safeDefault{}
	}
	return safeDefault{value: "yes"}
}

// poolOwnData lets the own volumes of a unit enter the pool. It does not wait for backups to be on: by then a
// database is running, and could enter only with a stop.
func poolOwnData(next, stored record.Unit) safeDefault {
	o := next.Options
	isOwn := func(v unit.Volume) bool { return !next.Profile.IsOutside(v.Name) && !o.LeavesOut(v.Name) }
	hasData := slices.ContainsFunc(writtenVolumes(next), isOwn)
	if next.Profile.Compose.IsSet() && !next.Profile.Job { // only a later step of the plan finds the volumes of its image
		wasCompleted := stored.Profile.Compose.IsSet() // false for a new service, and for one of version 0.3.0
		hadData := stored.Options.AutoPool || slices.ContainsFunc(writtenVolumes(stored), isOwn)
		hasData = hasData || hadData || !wasCompleted
	}
	switch {
	case o.Global, next.Profile.Unpinned, o.Copies > 0, o.NoCopies, !hasData:
		return safeDefault{}
	case next.Profile.Job && stored.Name != "" && !stored.Options.AutoPool: // a new line would run it again
		return safeDefault{}
	}
	d := safeDefault{value: unit.PoolAuto, needsGuard: true}
	if stored.Name != "" && stored.Options.Copies == 0 && writtenVolumes(stored) != nil {
		d.note = "its volumes now enter the pool, for backups of one moment and a recovery point before each update: " +
			"their units stop for one local copy; to avoid that, set the option Pool to no"
	}
	return d
}

func writtenVolumes(u record.Unit) (all []unit.Volume) {
	for _, v := range u.Profile.WithState().Volumes {
		if !v.ReadOnly {
			all = append(all, v)
		}
	}
	return all
}

// saveNewFolders includes the outside folders of a unit in the backups. It leaves the choice to the user if the
// stored unit has such a folder without backups, so that no upgrade uploads it.
func saveNewFolders(next, former record.Unit) safeDefault {
	hasFolder := func(u record.Unit) bool {
		return slices.ContainsFunc(writtenVolumes(u), func(v unit.Volume) bool {
			return u.Profile.IsOutside(v.Name) && !stored.IsSystemFolder(v.Name) && !u.Options.LeavesOut(v.Name)
		})
	}
	wasSaved := former.Options.Copies > 0 || slices.Contains(former.Options.Backup, unit.BackupAll)
	switch {
	case next.Options.Copies > 0, next.Profile.Unpinned, !hasFolder(next):
		return safeDefault{}
	case hasFolder(former) && !wasSaved:
		return safeDefault{}
	}
	return safeDefault{value: unit.BackupAll, needsGuard: true}
}
