package quadlet

import (
	"context"
	_ "embed"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file keeps the owner and the mode of an empty volume of a Compose service. Together, they are its access.
//
// Docker gives an empty volume the access of the image's folder when it creates a container, and Compose creates all
// containers before it starts one. Podman acts at each start until the volume has files: it gives the volume to the
// container's user, and then the access of the mount point, if that exists. So a reader would take the volume from
// its writer. The first of these that exists decides instead:
//
//  1. An access that a program has chosen, such as a job with chown. It is any access that givenDir does not have.
//  2. The access of the folder in the image of a new container.
//  3. The present access.
//  4. Podman's choice. So a user other than root can write a new volume.
//
// Root with the mode 755 counts as no access. The script runs "podman init", which makes Podman's change without
// starting the program, and then corrects the volume. It locks the volume meanwhile, or the start of another
// container would take Podman's change for the present access.
//
// A volume with the option uid= would be safe from Podman, but an existing volume cannot get that option.

//go:embed emptyvolume.sh
var emptyVolumeScript []byte

// givenDir is in Config.DataDir. It has a file for each empty volume, with the access that a start has given to it.
const givenDir = ".given"

// emptyVolumeArguments returns the arguments SCRIPT VOLUMES MOUNTED GIVEN of startScript.
func (r *Runner) emptyVolumeArguments(ctx context.Context, b podman.Bundle) ([]string, error) {
	script := filepath.Join(r.cfg.Dir, ".emptyvolume.sh")
	if err := writeRuntimeFile(script, emptyVolumeScript); err != nil {
		return nil, err
	}
	mounted := mountedVolumes(b)
	if len(mounted) == 0 {
		return []string{script, noFile, noFile, noFile}, nil
	}
	volumes, err := r.findVolumesDir(ctx)
	if err != nil {
		return nil, err
	}
	return []string{script, volumes, strings.Join(mounted, " "), filepath.Join(r.cfg.DataDir, givenDir)}, nil
}

// mountedVolumes returns shell patterns for the volumes of Podman that the main container may have.
func mountedVolumes(b podman.Bundle) (patterns []string) {
	p := b.Parts[0]
	if len(p.VolumeSources()) > 0 { // only Podman knows the volumes of another container
		return []string{"*"}
	}
	for _, m := range b.Mounts(p) {
		name, storage := b.Locate(p.Expand(m.Source))
		isFolder := path.IsAbs(name) || podman.IsRelative(name)
		if storage == podman.Disk && !isFolder {
			patterns = append(patterns, name)
		}
	}
	return patterns
}

// forgetGivenAccess removes the files of givenDir whose volumes are gone or have files.
func (r *Runner) forgetGivenAccess(ctx context.Context) error {
	given := filepath.Join(r.cfg.DataDir, givenDir)
	notes, _ := os.ReadDir(given) // most machines have none
	if len(notes) == 0 {
		return nil
	}
	volumes, err := r.findVolumesDir(ctx)
	if err != nil {
		return err
	}
	for _, note := range notes {
		if isFilledOrGone(filepath.Join(volumes, note.Name(), "_data")) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(given, note.Name())))
		}
	}
	return err
}

func isFilledOrGone(name string) bool {
	dir, err := os.Open(name)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer dir.Close()
	_, err = dir.Readdirnames(1)
	return err == nil
}
