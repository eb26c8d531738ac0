//go:build linux

package transfer

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var podmanVolume = regexp.MustCompile(`^[a-zA-Z0-9][\w.-]*$`)

const maxVolumeName = 200

// newVolume returns the volume that a name means. A name with a slash, such as "shop.compose/data", is a folder
// beside a unit's file.
func newVolume(name string) (unit.Volume, error) {
	first, _, isFolder := strings.Cut(name, "/")
	switch {
	case len(name) > maxVolumeName:
	case !isFolder && podmanVolume.MatchString(name):
		return unit.Volume{Name: name, Source: name}, nil
	case isFolder && fs.ValidPath(name) && first[0] != '.' && !strings.ContainsAny(name, `:\`):
		return unit.Volume{Name: name, Source: "./" + filepath.Base(name)}, nil
	}
	return unit.Volume{}, errors.New("this is no name for a volume of Podman, nor for a folder such as shop.compose/data")
}

// Create makes a volume from a tar file. The volume appears only after the whole file has arrived, and
// gets its record with its first unit.
func (c *Copier) Create(ctx context.Context, name string, r io.Reader) error {
	if c.containers == nil {
		return errors.New("this machine has no Podman")
	}
	volume, err := newVolume(name)
	if err != nil {
		return err
	}
	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	default:
		return errBusy
	}
	v := incoming{Volume: volume}
	if err := c.checkNew(ctx, v.Volume); err != nil {
		return err
	}
	files, err := c.containers.VolumePath(ctx, v.Volume)
	if err != nil {
		return err
	}
	beside := incoming{path: files}
	if isPodmans(volume) {
		beside.path = filepath.Dir(files) // Podman creates that folder
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(beside.path), 0o700), os.RemoveAll(beside.staging())); err != nil {
		return err
	}
	defer os.RemoveAll(beside.staging())
	tree, err := beside.unpack(ctx, r)
	if err != nil {
		return err
	}
	if info, err := os.Lstat(tree); err == nil && !info.IsDir() { // its only file has the name of the volume
		tree = filepath.Dir(tree)
	}
	if err := c.checkNew(ctx, v.Volume); err != nil {
		return err
	}
	if err := c.locate(ctx, &v); err != nil {
		return err
	}
	_, err = install(tree, v.path)
	return err
}

func (c *Copier) checkNew(ctx context.Context, v unit.Volume) error {
	records, err := c.reg.Volumes(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(records, func(r record.Volume) bool { return v.Overlaps(r.Name) && !r.Forgotten }); i >= 0 {
		return errors.New("it exists already, on " + records[i].Where())
	}
	path, _, err := c.inspect(ctx, v)
	if err == nil && v.IsFolder() {
		_, err = os.Lstat(path)
	}
	switch {
	case err == nil && v.IsFolder():
		return errors.New("it exists already, in " + path + " on that machine")
	case err == nil:
		return errors.New("it exists already, in Podman on that machine")
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return nil
}
