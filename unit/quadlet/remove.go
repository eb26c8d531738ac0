package quadlet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file removes what a deleted application has left on the machine. A missing thing is no error.

// volumeRemovalLimit is the time in which Podman must delete all files of a volume.
const volumeRemovalLimit = time.Hour

// RemoveVolume deletes a volume of Podman, and fails while a container has it. Of a folder beside a file, it deletes only
// what the Runner keeps about it.
func (r plumbing) RemoveVolume(ctx context.Context, v unit.Volume) error {
	switch {
	case filepath.IsAbs(v.Name):
		return nil
	case v.IsFolder():
		return r.forgetFolder(v)
	}
	_, err := readPodmanVolume(ctx, v.Name) // "rm" also accepts a prefix
	if err == nil {
		_, err = command.Output(ctx, volumeRemovalLimit, "podman", "volume", "rm", "--", v.Name)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(r.cfg.DataDir, givenDir, v.Name))
}

func (r *Runner) forgetFolder(v unit.Volume) error {
	r.files.Lock()
	defer r.files.Unlock()
	return r.openData(func(d dataDir) error {
		maps.DeleteFunc(d.versions, func(name string, _ version) bool { return podman.Within(name, v.Name) })
		return errors.Join(d.RemoveAll(path.Join(keptDir, v.Name)), d.RemoveAll(v.Name+replacedSuffix))
	})
}

// RemoveNetwork deletes a network of Podman, unless a container has it.
func (plumbing) RemoveNetwork(ctx context.Context, name string) error {
	names, err := command.Output(ctx, podmanhost.Timeout, "podman", "network", "ls", "--format={{.Name}}")
	if err != nil || !slices.Contains(strings.Fields(string(names)), name) {
		return err
	}
	members, err := command.Output(ctx, podmanhost.Timeout, "podman", "ps", "--all", "--quiet", "--filter=network="+name)
	if err == nil && strings.TrimSpace(string(members)) == "" {
		_, err = command.Output(ctx, podmanhost.Timeout, "podman", "network", "rm", "--", name)
	}
	if err != nil {
		return fmt.Errorf("remove the network %s: %w", name, err)
	}
	return nil
}

// RemoveImages takes the names of the cluster from the images with some IDs, unless a container has them.
func (r plumbing) RemoveImages(ctx context.Context, ids []string) error {
	return r.store.Remove(ctx, ids)
}
