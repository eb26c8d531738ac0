package deploy

import (
	"github.com/strakeproject/strake/schedule/internal/solewriter"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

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
	volume := solewriter.Volume(next, replicas)
	if volume == "" {
		return safeDefault{}
	}
	d := safeDefault{value: "yes", cause: "Volume", needsGuard: true}
	d.unless = func(folder []Unit) bool {
		return solewriter.Volume(next, append(parseUnits(folder), replicas...)) == ""
	}
	if stored.File != nil {
		d.note = "it writes the network volume " + volume + ", so it gets AtMostOnce=yes, and stops without a quorum; if two runs may write at once, set AtMostOnce=no"
	}
	return d
}

func parseUnits(units []Unit) (all []record.Unit) {
	for _, u := range units {
		parsed, _ := record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File) // Read has checked it
		all = append(all, parsed)
	}
	return all
}
