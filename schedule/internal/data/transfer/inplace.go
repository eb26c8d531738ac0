//go:build linux

package transfer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file reads and restores the volumes outside the pool, for their backups. It needs no pool. The backups have
// the layout of a subvolume, so each can be restored into the pool or outside.

// Stamp returns a text that differs after each write to a volume, or "" if the volume has no files to save. It
// fails if the files are not the data of the recorded epoch, and perhaps with filetree.ErrChanged.
func (p Pooled) Stamp(ctx context.Context, v unit.Volume, recorded string) (string, error) {
	if err := checkName(v); err != nil {
		return "", err
	}
	var root fs.FileInfo
	path, _, err := p.Copier.inspect(ctx, v)
	if err == nil {
		root, err = os.Lstat(path)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist) && epoch.IsOpen(recorded):
		return "", nil
	case err != nil:
		return "", err
	case !root.IsDir() && !root.Mode().IsRegular(): // a socket or a device
		return "", nil
	}
	if err := p.Copier.checkEpoch(ctx, v, recorded); err != nil {
		return "", err
	}
	sum, err := filetree.ChangeTimes(ctx, path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", filetree.ErrChanged
	}
	return fmt.Sprintf("%x", sum), err
}

// Present calls save with a folder that looks like a subvolume with some volumes, if the mounts are applied. Their
// keys are relative to the folder. The same name gives the same folder.
//
// Present first flushes the volumes. A write through mmap changes a Stamp only if its page is clean.
func (p Pooled) Present(ctx context.Context, name string, volumes []unit.Volume, save func(dir string, mounts map[string]string) error) error {
	dir := filepath.Join(p.ViewDir, name)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	mounts := map[string]string{}
	for _, v := range volumes {
		path, err := p.present(ctx, filepath.Join(dir, Folder(v.Name)), v)
		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		mounts[filepath.Join(Folder(v.Name), dataName)] = path
	}
	return save(dir, mounts)
}

// present makes the manifest and the mount point of a volume, and returns the path of its files.
func (p Pooled) present(ctx context.Context, folder string, v unit.Volume) (string, error) {
	path, m, err := p.describe(ctx, v)
	if err != nil {
		return "", err
	}
	files, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer files.Close()
	root, err := files.Stat()
	if err := cmp.Or(err, os.NewSyscallError("syncfs", unix.Syncfs(int(files.Fd()))), os.MkdirAll(folder, 0o700)); err != nil {
		return "", err
	}
	text, _ := json.Marshal(m) // cannot fail
	if err := atomicfile.Write(filepath.Join(folder, manifestName), bytes.NewReader(text), atomicfile.Options{Mode: 0o600}); err != nil {
		return "", err
	}
	if root.IsDir() {
		return path, os.Mkdir(filepath.Join(folder, dataName), 0o700)
	}
	return path, os.WriteFile(filepath.Join(folder, dataName), nil, 0o600)
}

// describe returns the path and the manifest of a volume outside the pool.
func (p Pooled) describe(ctx context.Context, v unit.Volume) (string, manifest, error) {
	path, settings, err := p.Copier.inspect(ctx, v)
	m := manifest{Volume: v, Settings: settings, Parents: parentsOf(path)}
	m.Private = strings.HasPrefix(path, privateDir) && !strings.HasPrefix(v.Name, privateDir)
	return path, m, err
}

// stagings returns the folders in which a restore of a volume may wait for Install. The first one whose parent exists
// is on the disk of the volume.
func (p Pooled) stagings(ctx context.Context, v unit.Volume) (place string, all []string, _ error) {
	place, err := p.place(ctx, manifest{Volume: v})
	if err != nil {
		return "", nil, err
	}
	dir := filepath.Dir(place)
	switch {
	case isPodmans(v): // Podman creates that folder
		dir = filepath.Dir(dir)
	case p.isOwnDisk(v, place):
		dir = place
	}
	for ; ; dir = filepath.Dir(dir) {
		all = append(all, filepath.Join(dir, "."+Folder(v.Name)+stagingSuffix))
		if dir == filepath.Dir(dir) {
			return place, all, nil
		}
	}
}

const stagingSuffix = ".strake-restore"

func (p Pooled) isOwnDisk(v unit.Volume, place string) bool {
	return pool.IsMountPoint(place) && !p.isAttached(v, place)
}

// Fetch lets a function put a backup of a volume beside its place. It first checks that Install can work. If the volume
// is new to this machine, its place must have no other data.
func (p Pooled) Fetch(ctx context.Context, v unit.Volume, isNew bool, report func(bytes int64), fill Filler) error {
	if err := p.Discard(ctx, v); err != nil {
		return err
	}
	place, stagings, err := p.stagings(ctx, v)
	if err != nil {
		return err
	}
	mounts, _ := mountsAt(place)
	if systemFolder.MatchString(place) || slices.ContainsFunc(mounts, func(point string) bool { return point != place }) {
		return fmt.Errorf("%s belongs to the system, or has a mount point inside: run fleetctl volume restore --to DIR, and copy the files", place)
	}
	entries, _ := os.ReadDir(place) // checkUnused looks closer
	isFreshDisk := len(entries) == 1 && entries[0].Name() == lostAndFound
	if isNew && !isFreshDisk && !isEmptyFile(place) && !p.isAttached(v, place) {
		if err := p.Copier.checkUnused(ctx, incoming{Volume: v, path: place}); err != nil {
			return err
		}
	}
	staging := stagings[slices.IndexFunc(stagings, func(s string) bool { return exists(filepath.Dir(s)) })]
	if err := os.Mkdir(staging, 0o700); err != nil {
		return err
	}
	return guardDisk(ctx, staging, report, fill)
}

// Discard removes the result of Fetch, if there is one.
func (p Pooled) Discard(ctx context.Context, v unit.Volume) error {
	_, stagings, err := p.stagings(ctx, v)
	for _, staging := range stagings {
		if exists(staging) {
			err = errors.Join(err, os.RemoveAll(staging))
		}
	}
	return err
}

// Install puts the result of Fetch in the place of a volume, and gives new epochs to the records on this machine. The
// former files become PATH.kept-1 and so on, or PATH/.kept-1 if the place is a mount point. No unit may use the volume.
// Without a result of Fetch, Install changes nothing and fails with fs.ErrNotExist.
func (p Pooled) Install(ctx context.Context, v unit.Volume, records []record.Volume) error {
	_, stagings, err := p.stagings(ctx, v)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(stagings, func(s string) bool { return exists(filepath.Join(s, Folder(v.Name), dataName)) })
	if i < 0 {
		return fmt.Errorf("the downloaded files: %w", fs.ErrNotExist)
	}
	folder := filepath.Join(stagings[i], Folder(v.Name))
	m := manifest{Volume: v}
	if text, err := os.ReadFile(filepath.Join(folder, manifestName)); err == nil { // a damaged backup may lack it
		if err := json.Unmarshal(text, &m); err != nil {
			return fmt.Errorf("%s: %w", manifestName, err)
		}
		m.Volume = v
	}
	place, err := p.makePlace(ctx, m)
	if err != nil {
		return err
	}
	if tree := filepath.Join(folder, dataName); p.isOwnDisk(v, place) {
		err = installInside(tree, place)
	} else {
		_, err = install(tree, place)
	}
	if err != nil {
		return err
	}
	return errors.Join(p.Copier.renewEpochs(ctx, records), os.RemoveAll(stagings[i]))
}

// makePlace defines a volume, and creates the folders above its place.
func (p Pooled) makePlace(ctx context.Context, m manifest) (string, error) {
	place, err := p.place(ctx, m)
	if err != nil {
		return "", err
	}
	if err := p.detach(m.Volume, place); err != nil {
		return "", err
	}
	if err := p.Copier.define(ctx, incoming{Volume: m.Volume, summary: summary{Settings: m.Settings}}); err != nil {
		return "", err
	}
	if m.Private {
		if err := makeWayForPrivate(m.Volume); err != nil {
			return "", err
		}
	}
	return place, makeParents(filepath.Dir(place), m.Parents)
}

// Unpack is like Extract, for a backup that a function downloads.
func (Pooled) Unpack(ctx context.Context, dir string, report func(bytes int64), fill Filler) error {
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		return fmt.Errorf("%s is not empty", dir)
	}
	staging := filepath.Join(dir, stagingSuffix)
	if err := os.MkdirAll(staging, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(staging)
	if err := guardDisk(ctx, staging, report, fill); err != nil {
		return err
	}
	folders, err := os.ReadDir(staging)
	for _, folder := range folders {
		if data := filepath.Join(staging, folder.Name(), dataName); exists(data) {
			err = errors.Join(err, os.Rename(data, filepath.Join(dir, folder.Name())))
		}
	}
	return errors.Join(err, atomicfile.SyncDir(dir))
}
