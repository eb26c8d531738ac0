package deploy

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// This file is about the files that a folder ships into a volume. The machine of the volume refuses to replace a file
// that a container has written. A plan asks it first, so that no unit restarts in vain.

// checkShippedFiles looks at the files that the changed units ship into their volumes.
func (p *Plan) checkShippedFiles(ctx context.Context, client *api.Client, changed []record.Unit, o PlanOptions) error {
	var conflicts []Warning
	survey := conflictSurvey{client: client, silent: map[string]bool{}}
	for _, next := range changed {
		u := p.units[next.Name]
		shipsNews := false
		for _, v := range next.Profile.Volumes {
			if !v.IsFolder() {
				continue
			}
			before := quadlet.ShippedFiles(unit.Unit{Name: u.Name, File: p.before.units[u.Name].File}, v)
			after := quadlet.ShippedFiles(u.Unit, v)
			p.Warnings = distinct.Append(p.Warnings, u.warnAboutDeletions(v, before, after)...)
			written, machine := survey.ask(ctx, p.before.volumes, v, after)
			for _, name := range written {
				conflicts = distinct.Append(conflicts, Warning{File: u.shippedPath(v, name), Text: "a container has made or changed this file on " + machine})
			}
			shipsNews = shipsNews || written != nil || !maps.Equal(before, after)
		}
		if shipsNews && !unit.Name(u.Name).IsTemplate() { // else the permission of an earlier plan has no effect
			u.File = u.File.WithOverwrite(o.Overwrite)
			p.units[u.Name] = u
		}
	}
	var refusals []error
	for _, w := range conflicts {
		if o.Overwrite {
			w.Text += "; that version moves to " + quadlet.DefaultDataDir + "/.kept"
			p.Warnings = append(p.Warnings, w)
			continue
		}
		refusals = append(refusals, w.errorf("%s: take your file out of the folder, or undo your change; to replace the data, {set PlanOptions.Overwrite|add --overwrite}", w.Text))
	}
	return errors.Join(append(refusals, ctx.Err())...)
}

// conflictSurvey asks the machines about shipped files.
type conflictSurvey struct {
	client *api.Client
	silent map[string]bool // by machine ID; such a machine is not asked again
}

// ask returns the shipped files that would replace those of a container, and the name of the machine. Without an
// answer it returns none, and the machine decides during the release.
func (s conflictSurvey) ask(ctx context.Context, records []record.Volume, v unit.Volume, files map[string]string) (written []string, machine string) {
	i := slices.IndexFunc(records, func(r record.Volume) bool { return !r.Forgotten && v.Overlaps(r.Name) })
	if i < 0 || len(files) == 0 || s.silent[records[i].Machine] {
		return nil, ""
	}
	answers := map[string]unit.VolumePresence{}
	err := askMachine(ctx, s.client, records[i].Machine, slices.Sorted(maps.Values(files)), answers)
	s.silent[records[i].Machine] = err != nil
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if answers[files[name]].HasConflict {
			written = append(written, name)
		}
	}
	return written, records[i].Where()
}

func (u Unit) warnAboutDeletions(v unit.Volume, before, after map[string]string) (warnings []Warning) {
	keepsFiles := sync.OnceValue(func() bool { return quadlet.KeepsFiles(u.Unit, v.Source) })
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if !v.ReadOnly && after[name] == "" && !keepsFiles() {
			const text = "the file is deleted from the volume, too, unless a container has changed it; a rollback brings it back"
			warnings = append(warnings, Warning{File: u.shippedPath(v, name), Text: text})
		}
	}
	return warnings
}

// shippedPath returns the path that a file of a volume has in the user's folder.
func (u Unit) shippedPath(v unit.Volume, name string) string {
	return path.Join(u.Paths[v.Source], name)
}
