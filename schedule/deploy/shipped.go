package deploy

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

// This file is about the files that a folder ships into a volume.

// checkShippedFiles looks at the files that the changed units ship into their volumes.
func (p *Plan) checkShippedFiles(_ context.Context, _ *api.Client, changed []record.Unit, _ PlanOptions) error {
	for _, next := range changed {
		p.Warnings = distinct.Append(p.Warnings, warnAboutShippedFiles(p.units[next.Name], p.before.units[next.Name], next)...)
	}
	return nil
}

func warnAboutShippedFiles(u Unit, old, next record.Unit) (warnings []Warning) {
	_, before := old.File.SplitFiles()
	_, after := next.File.SplitFiles()
	for _, v := range next.Profile.Volumes {
		isInside := func(name string) bool { return v.IsFolder() && !v.ReadOnly && within(name, path.Clean(v.Source)) }
		keepsFiles := sync.OnceValue(func() bool { return quadlet.KeepsFiles(unit.Unit{Name: u.Name, File: next.File}, v.Source) })
		for _, name := range slices.Sorted(maps.Keys(before)) {
			file := path.Join(u.Paths[v.Source], strings.TrimPrefix("./"+name, v.Source))
			switch text, stays := after[name]; {
			case !isInside(name) || stays && text == before[name]:
			case stays:
				warnings = append(warnings, Warning{File: file, Text: "the file is replaced; if a container has changed it, that version moves to " + quadlet.DefaultDataDir + "/.kept"})
			case !keepsFiles():
				warnings = append(warnings, Warning{File: file, Text: "the file is deleted from the volume, too, unless a container has changed it; a rollback brings it back"})
			}
		}
	}
	return warnings
}
