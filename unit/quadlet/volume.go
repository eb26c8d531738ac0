package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// volumeSettings is what a machine knows about a volume apart from its files.
type volumeSettings struct {
	Labels  map[string]string  `json:",omitempty"` // of a volume of Podman
	Options string             `json:",omitempty"` // its option "o"
	Shipped map[string]version `json:",omitempty"` // of a folder, see shippedFile
}

// InspectVolume implements [unit.Containers].
func (r *Runner) InspectVolume(ctx context.Context, v unit.Volume) (path string, settings []byte, err error) {
	var s volumeSettings
	switch {
	case v.IsFolder():
		path = filepath.Join(r.cfg.DataDir, v.Name)
		err = r.withVersions(v, func(all map[string]version) { s.Shipped = maps.Clone(all) })
		maps.DeleteFunc(s.Shipped, func(name string, _ version) bool { return !podman.Within(name, v.Name) })
	case filepath.IsAbs(v.Name):
		path = v.Name
	default:
		path, s, err = inspectPodmanVolume(ctx, v.Name)
	}
	settings, _ = json.Marshal(s) // cannot fail
	return path, settings, err
}

// DefineVolume implements [unit.Containers].
func (r *Runner) DefineVolume(ctx context.Context, v unit.Volume, settings []byte) error {
	if filepath.IsAbs(v.Name) {
		return nil
	}
	var s volumeSettings
	if err := json.Unmarshal(settings, &s); err != nil && settings != nil {
		return fmt.Errorf("settings of volume %s: %w", v.Name, err)
	}
	if v.IsFolder() {
		return r.withVersions(v, func(all map[string]version) {
			maps.DeleteFunc(all, func(name string, _ version) bool { return podman.Within(name, v.Name) })
			depth := strings.Count(v.Name, "/") + 1
			for name, shipped := range s.Shipped { // they may be from the folder of another application
				parts := strings.Split(name, "/")
				all[strings.Join(append([]string{v.Name}, parts[min(depth, len(parts)):]...), "/")] = shipped
			}
		})
	}
	argv := []string{"podman", "volume", "create", "--ignore"}
	if s.Options != "" {
		argv = append(argv, "--opt=o="+s.Options)
	}
	for name, value := range s.Labels {
		argv = append(argv, "--label="+name+"="+value)
	}
	_, err := command.Output(ctx, podmanhost.Timeout, append(argv, "--", v.Name)...)
	return err
}

// VolumePath is like InspectVolume, but also tells where Podman would create a volume. It asks Podman only once.
func (r *Runner) VolumePath(ctx context.Context, v unit.Volume) (string, error) {
	switch {
	case v.IsFolder():
		return filepath.Join(r.cfg.DataDir, v.Name), nil
	case filepath.IsAbs(v.Name):
		return v.Name, nil
	}
	dir, err := r.findVolumesDir(ctx)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, v.Name, "_data"), nil
}

func (r *Runner) findVolumesDir(ctx context.Context) (string, error) {
	if r.volumesDir.Load() == nil {
		out, err := command.Output(ctx, podmanhost.Timeout, "podman", "info", "--format={{.Store.VolumePath}}")
		if err != nil {
			return "", fmt.Errorf("find podman's volumes: %w", err)
		}
		r.volumesDir.Store(new(strings.TrimSpace(string(out))))
	}
	return *r.volumesDir.Load(), nil
}

// ShipFolder creates a folder beside the file of a unit, as Load would.
func (r plumbing) ShipFolder(u unit.Unit, v unit.Volume) (err error) {
	r.files.Lock()
	defer r.files.Unlock()
	b := unpack(u)
	if b.account, err = accountOf(b.Bundle); err != nil {
		return err
	}
	b.folders = map[string]string{v.Source: v.Name}
	return r.ship(b, arrival{isDeploy: func() bool { return false }})
}

// withVersions lets a function read or change the content of shippedFile.
func (r *Runner) withVersions(v unit.Volume, use func(map[string]version)) error {
	if !fs.ValidPath(v.Name) {
		return fmt.Errorf("folder %q leaves %s", v.Name, r.cfg.DataDir)
	}
	r.files.Lock()
	defer r.files.Unlock()
	return r.openData(func(d dataDir) error { use(d.versions); return nil })
}

var errMountedByPodman = errors.New("podman mounts it from a device or a driver, so it cannot be copied")

// podmanVolume is an entry of "podman volume ls".
type podmanVolume struct {
	Name, Driver, Mountpoint string
	Labels, Options          map[string]string
}

func (v podmanVolume) isMountedByPodman() bool {
	return v.Driver != "local" || v.Options["device"]+v.Options["type"] != ""
}

// listPodmanVolumes returns the volumes of Podman by name.
func listPodmanVolumes(ctx context.Context) (map[string]podmanVolume, error) {
	var all []podmanVolume
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "volume", "ls", "--format=json") // "inspect" also accepts a prefix
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("list podman's volumes: %w", err)
	}
	byName := map[string]podmanVolume{}
	for _, v := range all {
		byName[v.Name] = v
	}
	return byName, nil
}

func readPodmanVolume(ctx context.Context, name string) (podmanVolume, error) {
	all, err := listPodmanVolumes(ctx)
	v, exists := all[name]
	if err == nil && !exists {
		err = fmt.Errorf("podman volume %s: %w", name, fs.ErrNotExist)
	}
	return v, err
}

func inspectPodmanVolume(ctx context.Context, name string) (path string, s volumeSettings, err error) {
	v, err := readPodmanVolume(ctx, name)
	if err != nil {
		return "", s, err
	}
	if v.isMountedByPodman() {
		return "", s, errMountedByPodman
	}
	s = volumeSettings{Labels: v.Labels, Options: v.Options["o"]}
	// Podman may give a new volume without an owner to the user of its first container.
	if s.Options == "" {
		var o bundlefile.Owner
		if info, err := os.Stat(v.Mountpoint); err == nil { // else reading the files fails
			o = bundlefile.OwnerOf(info)
		}
		s.Options = fmt.Sprintf("uid=%d,gid=%d", o.UID, o.GID)
	}
	return v.Mountpoint, s, nil
}
