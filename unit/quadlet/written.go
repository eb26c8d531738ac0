package quadlet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file keeps a shipped file from replacing one that a container has made or changed. Such a pair is a conflict:
//
//	the Load is for              result
//	a deploy                     the Load fails, and changes no file
//	a deploy with an overwrite   the container's file moves to keptDir
//	anything else                the container's file stays, and the unit runs
//
// Supply and a plan look for conflicts ahead, so that the old version need not stop.

// arrival tells why a unit is loaded.
type arrival struct {
	isDeploy   func() bool // it may ask the store, so call it only if the answer matters
	overwrites bool        // see unit.File.Overwrites
}

func (a arrival) mayOverwrite() bool { return a.overwrites && a.isDeploy() }

func (r *Runner) arrivalOf(ctx context.Context, u unit.Unit) arrival {
	isDeploy := func() bool {
		if r.cfg.Deploys == nil {
			return true
		}
		f := r.cfg.Deploys.Deployed(ctx, u.Name)
		return f != nil && maps.Equal(shippedVersions(u), shippedVersions(unit.Unit{Name: u.Name, File: f}))
	}
	return arrival{isDeploy: sync.OnceValue(isDeploy), overwrites: u.File.Overwrites()}
}

// shippedVersions returns version.Hash for each file that a unit ships into a volume, by its relative path.
func shippedVersions(u unit.Unit) map[string]string {
	b := unpack(u)
	all := map[string]string{}
	for source := range b.folders {
		content, _ := b.content(source, source) // an invalid bundle has none
		for name, s := range content {
			all[name] = s.version().Hash
		}
	}
	return all
}

// checkConflicts returns the error of a deploy that would replace files of a container.
func (r *Runner) checkConflicts(b unpacked, a arrival) error {
	if a.overwrites {
		return nil
	}
	var names []string
	err := r.changeData(b, func(d dataDir, folder string, content map[string]shipped) error {
		names = append(names, d.conflicts(folder, content)...)
		return nil
	})
	if err != nil || names == nil || !a.isDeploy() {
		return err
	}
	const most = 5
	if len(names) > most {
		names = append(names[:most], fmt.Sprint("and ", len(names)-most, " more"))
	}
	const format = "the new version would replace what a container has written in %s: %s; leave these files out, or replace them with fleetctl apply --overwrite"
	return fmt.Errorf(format, r.cfg.DataDir, strings.Join(names, ", "))
}

// checkConflictsAhead is checkConflicts for the next version of a loaded unit. Without one, the machine may have only
// an old copy of the data.
func (r *Runner) checkConflictsAhead(ctx context.Context, next unit.Unit) error {
	if r.quadlet(next.Name) == nil {
		return nil
	}
	b := unpack(next)
	if len(b.folders) == 0 {
		return nil
	}
	r.files.Lock()
	defer r.files.Unlock()
	return r.checkConflicts(b, r.arrivalOf(ctx, next))
}

// conflicts returns the sorted names of the shipped files that have one.
func (d dataDir) conflicts(folder string, content map[string]shipped) (names []string) {
	if isLeftOut(folder, content) {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(content)) {
		if d.hasConflict(folder, name, content[name].version()) {
			names = append(names, name)
		}
	}
	return names
}

func (d dataDir) hasConflict(folder, name string, next version) bool {
	old := d.versions[name]
	if old.hasContentOf(next) {
		return false
	}
	for dir := path.Dir(name); podman.Within(dir, folder); dir = path.Dir(dir) {
		if info, err := d.Lstat(dir); err == nil && !info.IsDir() {
			return !d.isAsShipped(dir)
		}
	}
	info, err := d.Lstat(name)
	switch {
	case err != nil:
		return false
	case old == version{} && d.isCopied(folder):
		return false
	case next.isDir():
		return !info.IsDir() && !d.isAsShipped(name)
	}
	return d.hash(name) != next.Hash && !d.isAsShipped(name)
}

// isCopied reports whether the files of a folder are from another machine or from a backup, without their versions.
func (d dataDir) isCopied(folder string) bool { return d.versions[folder] == version{} }

// isAsShipped reports whether no container has written a file, or anything in a directory.
func (d dataDir) isAsShipped(name string) bool {
	v := d.versions[name]
	info, err := d.Lstat(name)
	switch {
	case err != nil, v == version{}, v.IsWritten, info.IsDir() != v.isDir():
		return false
	case !info.IsDir():
		return d.hash(name) == v.Hash
	}
	entries, err := fs.ReadDir(d.FS(), name)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !d.isAsShipped(path.Join(name, e.Name())) })
}

// ShippedFiles returns the files that a unit ships into a volume, by their paths in it. A single file has the path ".".
// Each value is a name for which a machine answers with [unit.VolumePresence.HasConflict]. It changes with the content.
func ShippedFiles(u unit.Unit, v unit.Volume) map[string]string {
	if !v.IsFolder() {
		return nil
	}
	content, _ := unpack(u).content(v.Source, ".") // an invalid bundle has none
	all := map[string]string{}
	for name, s := range content {
		if !s.Bits.IsDir() {
			all[name] = strings.Join([]string{s.version().Hash, v.Name, name}, ":")
		}
	}
	return all
}

// findConflicts answers for the names that are from ShippedFiles. No volume of Podman has a colon in its name.
func (r *Runner) findConflicts(names []string) (map[string]unit.VolumePresence, error) {
	found := map[string]unit.VolumePresence{}
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return path.IsAbs(name) || strings.Count(name, ":") < 2 })
	if len(names) == 0 {
		return found, nil
	}
	r.files.Lock()
	defer r.files.Unlock()
	err := r.openData(func(d dataDir) error {
		for _, name := range names {
			parts := strings.SplitN(name, ":", 3)
			hash, folder, file := parts[0], parts[1], parts[2]
			if !fs.ValidPath(folder) || !fs.ValidPath(file) {
				return errors.New(name + " is no shipped file")
			}
			found[name] = unit.VolumePresence{HasConflict: d.hasConflict(folder, path.Join(folder, file), version{Hash: hash})}
		}
		return nil
	})
	return found, err
}
