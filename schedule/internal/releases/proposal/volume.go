package proposal

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file gives each written volume one application. Another one may write it only if its file says so: see
// layout.DeclaresSharing.

// writer is a unit that writes a volume.
type writer struct {
	record.Unit
	volume unit.Volume
}

// checkVolumes refuses a new writer of the data of another application.
func checkVolumes(o *outcome) {
	written := o.writtenBefore()
	foreign := map[record.ApplicationName]foreignData{}
	for _, u := range o.changed {
		for _, v := range layout.DataWrittenBy(u) {
			if written[writing{u.Application, v.Name}] {
				continue
			}
			if _, isKnown := foreign[u.Application]; !isKnown {
				foreign[u.Application] = o.foreignTo(u)
			}
			o.claimVolume(writer{u, v}, foreign[u.Application])
		}
	}
}

// foreignData is the data of other applications.
type foreignData struct {
	owners  []writer // those that declare no sharing
	records []record.Volume
}

func (o *outcome) foreignTo(u record.Unit) (d foreignData) {
	for _, other := range o.after {
		if !o.isForeign(u, other.Application) {
			continue
		}
		for _, v := range layout.DataWrittenBy(other) {
			if !layout.DeclaresSharing(other, v) {
				d.owners = append(d.owners, writer{other, v})
			}
		}
	}
	for _, v := range o.Volumes {
		if !v.Forgotten && o.isForeign(u, v.Application) {
			d.records = append(d.records, v)
		}
	}
	return d
}

// writing says that an application writes a volume.
type writing struct {
	application record.ApplicationName
	volume      string
}

// writtenBefore returns what the applications write already. A unit that changes its application brings its data along.
func (o *outcome) writtenBefore() map[writing]bool {
	next := map[string]record.ApplicationName{}
	for _, u := range o.Put {
		next[u.Name] = u.Application
	}
	written := map[writing]bool{}
	for name, versions := range o.before {
		for _, u := range versions {
			for _, v := range layout.DataWrittenBy(u) {
				written[writing{u.Application, v.Name}] = true
				if application, isPut := next[name]; isPut {
					written[writing{application, v.Name}] = true
				}
			}
		}
	}
	return written
}

// claimVolume judges a writer whose application has not written the volume so far.
func (o *outcome) claimVolume(w writer, foreign foreignData) {
	at := Place{Unit: w.Name, Keys: []string{"Volume", "Mount", "ExecStart"}, Value: w.volume.Source}
	if slices.Contains(w.Profile.StateDirectories, w.volume.Name) {
		at = lineOf(w.Unit, "StateDirectory", "")
	}
	name := w.volume.Name
	if w.volume.IsFolder() {
		name = w.volume.Source
	}
	rival := slices.IndexFunc(foreign.owners, func(other writer) bool { return w.volume.Overlaps(other.volume.Name) })
	left := slices.IndexFunc(foreign.records, func(v record.Volume) bool {
		return v.Name == w.volume.Name || strings.HasPrefix(v.Name, w.volume.Name+"/")
	})
	var reason string
	switch {
	case left >= 0:
		v := foreign.records[left]
		reason = fmt.Sprintf("%s has the data that the application %s has written on %s", name, v.Application, v.Where())
	case rival >= 0:
		reason = fmt.Sprintf("%s has the data of the application %s", name, foreign.owners[rival].Application)
	default:
		return
	}
	switch {
	case w.Application == "", layout.DeclaresSharing(w.Unit, w.volume), rival < 0 && o.TakeOver:
		o.note(at, "%s", reason)
	case rival >= 0:
		reason = fmt.Sprintf("%s, and %s still writes it", reason, foreign.owners[rival].Name)
		o.refuseClaim(at, foreign.owners[rival].Name, reason, "%s; if both applications may write it, %s", adviseOwnVolume(w), adviseSharing(w))
	default:
		reason = fmt.Sprintf("%s, and this is the application %s", reason, w.Application)
		const advice = "%s; to continue with that data, " + setName + " %s, or " + setTakeOver
		o.refuseClaim(at, "", reason, advice, adviseOwnVolume(w), foreign.records[left].Application)
	}
}

func adviseOwnVolume(w writer) string {
	switch {
	case w.volume.IsFolder():
		return fmt.Sprintf("rename the file, or add Data=%s:NAME to [X-Fleet]", w.volume.Source)
	case strings.HasPrefix(w.volume.Name, "/"):
		return "use another path"
	}
	return "give the volume another name"
}

func adviseSharing(w writer) string {
	switch isNamed := !strings.Contains(w.volume.Name, "/"); {
	case w.Profile.Compose.IsSet() && isNamed:
		return "mark it as external"
	case w.Profile.Compose.IsSet():
		return fmt.Sprintf("add External: %s to x-fleet", w.volume.Name)
	}
	return fmt.Sprintf("add External=%s to [X-Fleet]", w.volume.Name)
}
