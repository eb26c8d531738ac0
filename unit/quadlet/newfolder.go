package quadlet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file is about the absolute paths and external volumes of a Compose service. A plan asks each machine for
// those without a record, and notes its result in the unit, see composefile.Completion.

// FindVolumes tells which absolute paths and volumes of Podman this machine has. It asks Podman at most once.
// It also takes the names from ShippedFiles.
func (r plumbing) FindVolumes(ctx context.Context, names []string) (map[string]unit.VolumePresence, error) {
	list := sync.OnceValues(func() (map[string]podmanVolume, error) { return r.listAndNotePlaces(ctx) })
	found, err := r.findConflicts(names)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if _, isShipped := found[name]; isShipped {
			continue
		}
		if path.IsAbs(name) {
			found[name], err = findPath(name)
		} else {
			found[name], err = findPodmanVolume(list, name)
		}
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

func findPath(name string) (found unit.VolumePresence, err error) {
	name = path.Clean(name)
	_, err = os.Lstat(name) // a broken link may lead to a missing disk
	if errors.Is(err, fs.ErrNotExist) {
		return unit.VolumePresence{IsUnmounted: awaitsMount(name) || isBelowBrokenLink(name), Disk: mountPointOf(name)}, nil
	}
	if err != nil {
		return found, err
	}
	found.Exists = true
	found.IsEmpty = isEmptyFolder(name)
	found.IsShared = isOnNetwork(name)
	found.IsUnmounted = found.IsEmpty && awaitsMount(name)
	return found, nil
}

// listAndNotePlaces replaces the known places of volumes, so the look at their marks needs no Podman.
func (r *Runner) listAndNotePlaces(ctx context.Context) (map[string]podmanVolume, error) {
	all, err := listPodmanVolumes(ctx)
	if err != nil {
		return nil, err
	}
	r.places.Clear()
	for name, v := range all {
		if !v.isMountedByPodman() {
			r.places.Store(name, v.Mountpoint)
		}
	}
	return all, nil
}

func findPodmanVolume(list func() (map[string]podmanVolume, error), name string) (unit.VolumePresence, error) {
	all, err := list()
	v, exists := all[name]
	if !exists {
		return unit.VolumePresence{}, err
	}
	return unit.VolumePresence{
		Exists:   true,
		IsEmpty:  !v.isMountedByPodman() && isEmptyFolder(v.Mountpoint),
		IsShared: podman.StorageOf(v.Driver, v.Options["type"]) == podman.Remote,
	}, nil
}

// isEmptyFolder ignores the folder that each new file system has. A folder that cannot be read may have files.
func isEmptyFolder(name string) bool {
	dir, err := os.Open(name + "/.") // the open of a pipe would wait
	if err != nil {
		return false
	}
	defer dir.Close()
	names, err := dir.Readdirnames(2)
	return errors.Is(err, io.EOF) || slices.Equal(names, []string{"lost+found"})
}

// isOnNetwork reports whether a path that exists is on NFS or the like.
func isOnNetwork(name string) (isRemote bool) {
	if real, err := filepath.EvalSymlinks(name); err == nil {
		name = real
	}
	point := strings.ReplaceAll(mountPointOf(name), " ", `\040`)
	mounts, _ := os.ReadFile("/proc/self/mounts") // without the file, all is local
	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 2 && fields[1] == point { // the last one hides the others
			isRemote = podman.StorageOf("", fields[2]) == podman.Remote
		}
	}
	return isRemote
}

func isBelowBrokenLink(name string) bool {
	for ; name != "/"; name = path.Dir(name) {
		if _, err := os.Lstat(name); err == nil {
			_, err = os.Stat(name)
			return err != nil
		}
	}
	return false
}

// mountPointOf returns the innermost mount point above a path.
func mountPointOf(name string) string {
	mounts, _ := os.ReadFile("/proc/self/mounts") // without the file, all is on the root
	for name != "/" && !strings.Contains(string(mounts), " "+strings.ReplaceAll(name, " ", `\040`)+" ") {
		name = path.Dir(name)
	}
	return name
}

// CreateFolders implements [unit.Containers]. As with Docker, they have the mode 755, and belong to root or to the
// user of Owner=.
func (r *Runner) CreateFolders(u unit.Unit, isNew func(path string) (bool, error)) error {
	for _, f := range composefile.ReadCompletion(u.File.Values).Folders {
		if _, err := os.Stat(f.Path); !errors.Is(err, fs.ErrNotExist) || awaitsMount(f.Path) || !hasDisk(f) {
			continue
		}
		mayCreate, err := isNew(f.Path)
		if err != nil {
			return err
		}
		if !mayCreate {
			continue
		}
		if err := createFolderFor(unpack(u).Bundle, f.Path); err != nil {
			return &unit.RunError{Op: "load", Unit: u.Name, Err: fmt.Errorf("create %s: %w", f.Path, err)}
		}
	}
	return nil
}

func createFolderFor(b podman.Bundle, name string) error {
	a, err := accountOf(b)
	if err != nil {
		return err
	}
	if err := createFolder(name); err != nil || a.Name == "" {
		return err
	}
	return os.Lchown(name, a.UIDs[0].First, a.GIDs[0].First)
}

// createFolder ignores the umask, and returns when the folder is on the disk.
func createFolder(name string) error {
	if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := createFolder(path.Dir(name)); err != nil {
		return err
	}
	if err := os.Mkdir(name, 0o755); err != nil {
		return err
	}
	parent, err := os.OpenRoot(path.Dir(name)) // a user may have replaced the new folder by a link
	if err != nil {
		return err
	}
	defer parent.Close()
	return errors.Join(parent.Chmod(path.Base(name), 0o755), atomicfile.SyncDir(path.Dir(name)))
}

func hasDisk(f composefile.NewFolder) bool {
	_, err := os.Stat(f.Disk)
	return err == nil
}

// isCreated reports whether this machine can create a path of a unit.
func isCreated(b podman.Bundle, name string) bool {
	return slices.ContainsFunc(b.Parts[0].Completion().Folders, func(f composefile.NewFolder) bool { return f.Path == name && hasDisk(f) })
}

// checkExternalVolumes keeps Podman from creating an empty volume in place of one that another machine has.
func checkExternalVolumes(ctx context.Context, b podman.Bundle, coming []string) error {
	list := sync.OnceValues(func() (map[string]podmanVolume, error) { return listPodmanVolumes(ctx) })
	for _, name := range b.Parts[0].Completion().Existing {
		if slices.Contains(coming, name) {
			continue
		}
		all, err := list()
		if err != nil {
			return err
		}
		if _, exists := all[name]; !exists {
			return &unit.LackError{Reason: "the external volume " + name + " does not exist", Path: true}
		}
	}
	return nil
}

// addMemoryFolders lets a Compose service create its paths in /run and /tmp at each start. A reboot deletes them,
// and they have no record.
func addMemoryFolders(b podman.Bundle, main *unit.Unit) error {
	var commands []string
	for _, value := range b.Parts[0].Values(composefile.Section, "Create") {
		if name, storage := b.Locate(b.Parts[0].Expand(value)); storage == podman.Memory {
			commands = append(commands, shellCommand(`test -e "$$0" || mkdir -p "$$0"`, name))
		}
	}
	return prepend(main, "ExecStartPre", commands)
}
