//go:build linux

package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file exports and imports the volumes of this machine as tar files.

var errBusy = errors.New("its machine is receiving another volume; try again later")

// recorded is a volume of this machine at one moment.
type recorded struct {
	unit.Volume
	epoch   string
	records []record.Volume // of the volume, and of its parts
	// Writers are running. Users are running or about to, and include the readers.
	writers, users []string
	isRunning      bool // true if one of the users is
}

// find reads the record of a volume. It fails while the volume has a move.
func (c *Copier) find(ctx context.Context, name string) (v recorded, _ error) {
	all, err := c.reg.Volumes(ctx)
	if err != nil {
		return v, err
	}
	o, err := c.reg.Overview(ctx)
	if err != nil {
		return v, err
	}
	states, err := c.runner.States(ctx)
	if err != nil {
		return v, err
	}
	for _, r := range all {
		if r.Machine != c.machine || r.Forgotten || len(r.Users) == 0 || r.Name != name && !strings.HasPrefix(r.Name, name+"/") {
			continue
		}
		if v.records = append(v.records, r); r.Name == name {
			v.Volume = unit.Volume{Name: name, Source: r.Users[len(r.Users)-1].Source}
			if _, hasEpoch := r.Place(); hasEpoch {
				v.epoch = r.Epoch
			}
		}
	}
	if v.Name == "" {
		return v, errors.New("this machine has no record of it, see: fleetctl volume list")
	}
	if i := slices.IndexFunc(o.Moves, func(m record.Move) bool { return !m.Finished() && m.Carries(name) }); i >= 0 {
		return v, errors.New("wait for the " + o.Moves[i].Describe(o.MachineName))
	}
	for _, u := range o.Units {
		mounts := slices.DeleteFunc(slices.Clone(u.Profile.Volumes), func(m unit.Volume) bool { return !m.Overlaps(name) })
		isRunning := slices.ContainsFunc(states, func(s unit.State) bool { return s.Name == u.Name && !s.IsDown() })
		mayStart := u.DesiredState == record.Launched && slices.ContainsFunc(u.Verdicts, func(v record.Verdict) bool {
			return v.Machine == c.machine && v.Cause != record.CauseLoad && v.Kind != record.Finished
		})
		if isRunning && slices.ContainsFunc(mounts, func(m unit.Volume) bool { return !m.ReadOnly }) {
			v.writers = append(v.writers, u.Name)
		}
		if (isRunning || mayStart) && len(mounts) > 0 {
			v.users, v.isRunning = append(v.users, u.Name), v.isRunning || isRunning
		}
	}
	return v, nil
}

// Export writes a volume as it was at one moment. It stops no unit, and fails if one changes the files meanwhile.
func (c *Copier) Export(ctx context.Context, name string, w io.Writer) error {
	v, err := c.find(ctx, name)
	if err != nil {
		return err
	}
	path, _, err := c.inspect(ctx, v.Volume)
	if err == nil {
		_, err = os.Lstat(path)
	}
	if err != nil {
		return err
	}
	if err := c.checkEpoch(ctx, v.Volume, v.epoch); err != nil {
		return err
	}
	err = filetree.WriteTar(ctx, w, path, v.writers != nil)
	switch {
	case errors.Is(err, filetree.ErrChanged) && v.writers != nil:
		return fmt.Errorf("%w, so the export would not be consistent. First run: fleetctl stop %s", err, strings.Join(v.writers, " "))
	case errors.Is(err, filetree.ErrChanged):
		return fmt.Errorf("%w, by a job or a program outside of the cluster", err)
	}
	return err
}

// checkEpoch fails unless the files of a volume are the data that its record names. The files must exist.
func (c *Copier) checkEpoch(ctx context.Context, v unit.Volume, recorded string) error {
	takesAnyFiles := epoch.IsOpen(recorded) && !epoch.IsExcept(recorded)
	if c.containers == nil || takesAnyFiles {
		return nil
	}
	mark, err := c.containers.VolumeMark(ctx, v)
	if errors.Is(err, errors.ErrUnsupported) {
		mark = epoch.Unmarked
	} else if err != nil {
		return err
	}
	if difference := epoch.Compare(recorded, mark, true).Reason; difference != "" {
		return errors.New("it " + difference + "; see: strake status")
	}
	return nil
}

// Import replaces the files of a volume, and returns the path of the former ones, or "" if there were none:
//
//  1. Unpack the file beside the volume.
//  2. Check again that no unit uses the volume, and exchange the two.
//  3. Give the volume a new epoch. Until then its units wait, as for missing data.
func (c *Copier) Import(ctx context.Context, name string, r io.Reader) (kept string, err error) {
	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	default:
		return "", errBusy
	}
	v, err := c.findUnused(ctx, name)
	if err != nil {
		return "", err
	}
	in := incoming{Volume: v.Volume}
	if err := c.awaitFiles(ctx, v); err != nil {
		return "", err
	}
	if err := c.locate(ctx, &in); err != nil {
		return "", err
	}
	if err := cmp.Or(makeParents(filepath.Dir(in.path), nil), os.RemoveAll(in.staging()), in.checkDisk(map[uint64]demand{})); err != nil {
		return "", err
	}
	defer os.RemoveAll(in.staging())
	tree, err := in.unpack(ctx, r)
	if err == nil {
		v, err = c.findUnused(ctx, name)
	}
	if err != nil {
		return "", err
	}
	if kept, err = install(tree, in.path); err == nil {
		renewing, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		err = c.renewEpochs(renewing, v.records)
	}
	if err != nil {
		return kept, fmt.Errorf("it may have the new files already; the former ones are in %s: %w", cmp.Or(kept, "their place"), err)
	}
	return kept, nil
}

// awaitFiles gives an accepted volume that Podman lacks an epoch that no files have. Otherwise its units would
// start on the empty volume that locate defines.
func (c *Copier) awaitFiles(ctx context.Context, v recorded) error {
	if _, _, err := c.inspect(ctx, v.Volume); v.epoch != epoch.Present || !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return c.reg.ReplaceEpoch(ctx, v.Name, c.machine, epoch.New(time.Now()))
}

// findUnused is find for a volume that no unit uses. A unit that has just come to this machine gets a few seconds
// to notice that it lacks its data.
func (c *Copier) findUnused(ctx context.Context, name string) (recorded, error) {
	for tries := 10; ; tries-- {
		v, err := c.find(ctx, name)
		if err != nil || v.users == nil {
			return v, err
		}
		if v.isRunning || tries == 0 || wait.Sleep(ctx, time.Second/2) != nil {
			return v, errors.New("it is in use. First run: fleetctl stop " + strings.Join(v.users, " "))
		}
	}
}

// unpack returns the path of the new folder, or of the new file for a volume that is one.
func (v incoming) unpack(ctx context.Context, r io.Reader) (string, error) {
	var hasRoot bool
	tree, err := v.fetch(r, func(r io.Reader, tree string) (err error) {
		hasRoot, err = filetree.ReadTar(ctx, r, tree, v.path)
		return err
	})
	if err != nil {
		return "", err
	}
	entries, err := os.ReadDir(tree)
	if err != nil {
		return "", err
	}
	isSingle := len(entries) == 1 && entries[0].Type().IsRegular()
	switch old, err := os.Stat(v.path); {
	case err == nil && !old.IsDir() && !isSingle:
		return "", errors.New("it is one file, so the tar file must have exactly one")
	case err == nil && !old.IsDir(), err != nil && isSingle && !hasRoot && entries[0].Name() == filepath.Base(v.path):
		return filepath.Join(tree, entries[0].Name()), nil
	}
	return tree, nil
}

func (c *Copier) renewEpochs(ctx context.Context, records []record.Volume) error {
	if c.containers == nil {
		return nil
	}
	for _, r := range records {
		place, hasEpoch := r.Place()
		if !hasEpoch {
			continue
		}
		mark := epoch.New(time.Now())
		switch err := c.containers.MarkVolume(ctx, place, mark); {
		case errors.Is(err, errors.ErrUnsupported):
			mark = epoch.Unmarked
		case errors.Is(err, fs.ErrNotExist): // a part that the tar file lacks
			mark = ""
		case err != nil:
			return err
		}
		if err := c.reg.ReplaceEpoch(ctx, r.Name, c.machine, mark); err != nil {
			return err
		}
	}
	return nil
}
