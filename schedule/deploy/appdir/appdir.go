package appdir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/internal/gitcommit"
	"github.com/strakeproject/strake/unit"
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
	// Invocation adds the shell and the flags of a command line, and may be nil. With Files, the directory may be "",
	// and its unit files count only if Compose is true.
	Invocation *compose.Invocation
}

func (o Options) forCompose() compose.Options {
	return compose.Options{Name: o.Name, Invocation: o.Invocation}
}

// Read reads a directory, or a Compose file as if Invocation.Files named it. After an error, the result has the
// warnings and the Project as far as they are known. Read returns when ctx ends.
func Read(ctx context.Context, dir string, o Options) (Dir, error) {
	var d Dir
	done := make(chan error, 1)
	go func() { // deploy.Read takes no context; it only reads, and ends by itself
		var err error
		d, err = read(ctx, dir, o)
		done <- err
	}()
	select {
	case err := <-done:
		return d, err
	case <-ctx.Done():
		return Dir{}, context.Cause(ctx)
	}
}

func read(ctx context.Context, dir string, o Options) (Dir, error) {
	invocation := *cmp.Or(o.Invocation, &compose.Invocation{})
	if info, err := os.Stat(dir); err == nil && !info.IsDir() {
		if unit.Mangle(info.Name()) == info.Name() || filepath.Ext(dir) == ".quadlets" {
			return Dir{}, fmt.Errorf("%s is no Compose file: name its directory", dir)
		}
		invocation.Files = slices.Concat([]string{dir}, invocation.Files)
		dir = ""
	}
	o.Invocation = &invocation
	switch hasFiles := len(invocation.Files) > 0; {
	case o.Compose != nil && *o.Compose:
		return readProject(ctx, dir, o)
	case hasFiles && o.Compose != nil:
		return Dir{}, flagtext.Errorf("{Options.Compose is false, but a Compose file is named|--no-compose contradicts the Compose file on the command line}")
	case hasFiles:
		d, err := readProject(ctx, dir, o)
		d.skipUnitFiles()
		return d, err
	}
	folder, errUnits := deploy.ReadDir(dir)
	folder.SetName(cmp.Or(o.Name, folder.Name))
	file := compose.Find(dir)
	if errors.Is(errUnits, deploy.ErrNoUnits) && o.Compose == nil && file == "" { // a variable may name the file
		if d, err := readProject(ctx, dir, o); !errors.Is(err, compose.ErrNoFile) {
			return d, err
		}
	}
	if o.Compose != nil || file == "" {
		folder.Skipped = nil
		return Dir{Folder: folder}, errUnits
	}
	if errUnits == nil {
		folder.Skipped = &deploy.SkippedCompose{File: file}
		project, err := compose.Load(ctx, dir, o.forCompose())
		if err == nil { // a skipped file may be invalid
			folder.Skipped.Has = project.Has
		}
		return Dir{Folder: folder}, nil
	}
	d, err := readProject(ctx, dir, o)
	if d.Project == nil && !errors.Is(errUnits, deploy.ErrNoUnits) {
		err = errors.Join(errUnits, err)
	}
	return d, err
}

// skipUnitFiles keeps only the services of the project.
func (d *Dir) skipUnitFiles() {
	var services []deploy.Unit
	for _, u := range d.Units {
		if d.Project.Has(u.Name) {
			services = append(services, u)
		} else {
			d.Warnings = append(d.Warnings, deploy.Warning{File: u.Sources[0].Path, Text: "skipped, because a Compose file is named: add --compose to run both"})
		}
	}
	d.Units = services
}

func readProject(ctx context.Context, dir string, o Options) (Dir, error) {
	project, err := compose.Load(ctx, dir, o.forCompose())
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
	if files := o.Invocation.Files; dir == "" && len(files) > 0 {
		dir = filepath.Dir(files[0])
	}
	folder.Commit = gitcommit.Of(ctx, dir)
	return Dir{Folder: folder, Project: project}, err
}
