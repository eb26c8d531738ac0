// Package appdir reads the directory of an application as "fleetctl apply" does: unit files, a Compose file, or both.
// Give the result to [deploy.NewPlan]. A program without Compose files is smaller with [deploy.ReadDir].
package appdir

import (
	"cmp"
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit/compose"
)

// Dir is the content of a directory. The warnings of the Folder include those of the Project.
type Dir struct {
	deploy.Folder
	// Project is nil unless the Compose file is included. Its method Explain finds the source of a warning.
	Project *compose.Project
}

// Options change what Read does. The zero value is valid.
type Options struct {
	// Name is the name of the application and of the Compose project. Default: see [compose.Options].
	Name string
	// Compose says whether to include the Compose file. Default: only if the directory cannot be read without it.
	// NewPlan then refuses to skip a file that the cluster runs, see [deploy.ErrSkippedCompose].
	Compose *bool
}

// Read reads a directory. After an error, the result has the warnings and the Project as far as they are known.
func Read(ctx context.Context, dir string, o Options) (Dir, error) {
	if o.Compose != nil && *o.Compose {
		return readProject(ctx, dir, o.Name)
	}
	folder, errUnits := deploy.ReadDir(dir)
	folder.SetName(cmp.Or(o.Name, folder.Name))
	file := compose.Find(dir)
	if o.Compose != nil || file == "" {
		folder.Skipped = nil
		return Dir{Folder: folder}, errUnits
	}
	if errUnits == nil {
		folder.Skipped = &deploy.SkippedCompose{File: file}
		project, err := compose.Load(ctx, dir, compose.Options{Name: o.Name})
		if err == nil { // a skipped file may be invalid
			folder.Skipped.Has = project.Has
		}
		return Dir{Folder: folder}, nil
	}
	d, err := readProject(ctx, dir, o.Name)
	if d.Project == nil && !errors.Is(errUnits, deploy.ErrNoUnits) {
		err = errors.Join(errUnits, err)
	}
	return d, err
}

func readProject(ctx context.Context, dir, name string) (Dir, error) {
	project, err := compose.Load(ctx, dir, compose.Options{Name: name})
	if err != nil {
		return Dir{}, err
	}
	var warnings []deploy.Warning
	for _, text := range project.Warnings {
		warnings = append(warnings, deploy.Warning{Text: text})
	}
	folder, err := deploy.Read(project.FS())
	folder.SetName(project.Name)
	folder.Warnings = append(warnings, folder.Warnings...)
	return Dir{Folder: folder, Project: project}, err
}
