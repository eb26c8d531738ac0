package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/host/atomicfile"
)

type archiveFlags struct {
	Machine string `placeholder:"NAME" help:"Host name or ID, if several machines have the volume."`
	Volume  string `arg:"" help:"Name from volume list."`
}

type volumeExportCmd struct {
	archiveFlags
	File string `arg:"" default:"-" help:"File to write. It changes only after a success. Default: standard output."`
}

// Run writes a volume as a tar file.
func (c *volumeExportCmd) Run(ctx context.Context, a *app) error {
	if c.File == "-" && isTerminal(a.out) {
		return errors.New("name a file, or redirect the output")
	}
	v, err := a.findVolume(ctx, c.Volume, c.Machine, "--machine")
	if err != nil {
		return err
	}
	export := func(w io.Writer) error {
		return withoutStatus(a.api.ExportVolume(ctx, v.Name, v.Machine, io.MultiWriter(w, &meter{app: a, last: time.Now()})))
	}
	if c.File == "-" {
		return export(a.out)
	}
	if info, err := os.Stat(c.File); err == nil && !info.Mode().IsRegular() { // a rename would replace it
		return fmt.Errorf("%s is no regular file: redirect the output instead", c.File)
	}
	return atomicfile.WriteFunc(c.File, export, atomicfile.Options{Mode: 0o600, Sync: true})
}

type volumeImportCmd struct {
	archiveFlags
	File string `arg:"" default:"-" help:"Tar file, also with gzip. Default: standard input."`
	New  bool   `help:"Create the volume, before the first start of its unit."`
	Yes  bool   `short:"y" help:"Do not ask. A script needs this, and so does an archive on standard input."`
}

// Run replaces a volume by the content of a tar file.
func (c *volumeImportCmd) Run(ctx context.Context, a *app) error {
	in, err := a.openArchive(c.File)
	if err != nil {
		return err
	}
	defer in.Close()
	if c.New {
		return c.create(ctx, a, in)
	}
	v, err := a.findVolume(ctx, c.Volume, c.Machine, "--machine")
	if err != nil {
		return err
	}
	a.note("This replaces all files of volume %s on %s.", v.Name, a.where(ctx, v))
	if c.File == "-" && !c.Yes { // the input is the archive, and has no answer
		return terminal.ErrNotConfirmed
	}
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	kept, err := a.api.ImportVolume(ctx, v.Name, v.Machine, io.TeeReader(in, &meter{app: a, last: time.Now()}))
	if err != nil {
		return withoutStatus(err)
	}
	a.say("Volume %s on %s has the new files.", v.Name, a.where(ctx, v))
	if kept != "" {
		a.say("The former ones stay there, in %s", kept)
	}
	return nil
}

func (c *volumeImportCmd) create(ctx context.Context, a *app, in io.Reader) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	machine := c.Machine
	if machine == "" {
		all, err := a.api.Machines(ctx)
		if err != nil {
			return err
		}
		if len(all) != 1 {
			return errors.New("choose the machine of the new volume with --machine")
		}
		machine = all[0].ID
	}
	ids, err := findMachines(ctx, a, machine)
	if err != nil {
		return err
	}
	if err := a.api.CreateVolume(ctx, c.Volume, ids[0], io.TeeReader(in, &meter{app: a, last: time.Now()})); err != nil {
		return withoutStatus(err)
	}
	a.say("Volume %s is created. It gets its record with its first unit.", c.Volume)
	return nil
}

// openArchive opens a file, or for "-" the standard input.
func (a *app) openArchive(file string) (io.ReadCloser, error) {
	switch {
	case file != "-":
		return os.Open(file)
	case isTerminal(a.in):
		return nil, errors.New("name a file, or redirect the input")
	}
	return io.NopCloser(a.in), nil
}

// meter counts the bytes that it gets, and shows them on a terminal every few seconds.
type meter struct {
	*app
	bytes int64
	last  time.Time
}

func (m *meter) Write(p []byte) (int, error) {
	if m.bytes += int64(len(p)); time.Since(m.last) > 3*time.Second {
		m.last = time.Now()
		m.progress(fmt.Sprintf("%d MiB so far", m.bytes>>20))
	}
	return len(p), nil
}
