package compose

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// tooLarge begins the advice in the error for files that do not fit into a unit.
const tooLarge = ": use a volume or an image for large files"

// takenNames returns the names of the declared volumes that begin like the made-up names of this service.
func (s service) takenNames() (names []string) {
	prefix := composefile.VolumeName(s.project.Name, s.replicaKey(), "/")
	for _, key := range s.project.VolumeNames() {
		if name := s.project.Volumes[key].Name; strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
	}
	return names
}

func (s service) addVolumes() {
	s.set("", composefile.Section+"."+composefile.TakenKey, s.takenNames()...)
	for _, entry := range s.c.Tmpfs {
		s.addTmpfs(entry)
	}
	for _, v := range s.c.Volumes {
		s.addVolume(v, from("volumes :"+v.Target))
	}
	for _, ref := range s.c.Configs {
		v := types.ServiceVolumeConfig{Type: types.VolumeTypeBind, Source: s.project.Configs[ref.Source].File, ReadOnly: true}
		if v.Target = path.Join("/", cmp.Or(ref.Target, ref.Source)); v.Source != "" { // else checkKeys has refused it
			s.addVolume(v, "configs")
		}
	}
	for _, ref := range s.c.VolumesFrom {
		other, isContainer := strings.CutPrefix(ref, types.ContainerPrefix)
		if name, _, _ := strings.Cut(ref, ":"); !isContainer {
			other = s.containerName(name) + ref[len(name):]
		}
		flag(s.file, "volumes_from", "--volumes-from", other)
	}
}

func (s service) addVolume(v types.ServiceVolumeConfig, origin from) {
	var options []string
	if v.ReadOnly {
		options = append(options, "ro")
	}
	if v.Bind != nil {
		options = append(options, v.Bind.SELinux, v.Bind.Propagation)
	}
	if v.Volume != nil && v.Volume.NoCopy {
		options = append(options, "nocopy")
	}
	if v.Tmpfs != nil && v.Tmpfs.Size != 0 {
		options = append(options, fmt.Sprint("size=", int64(v.Tmpfs.Size)))
	}
	if v.Tmpfs != nil && v.Tmpfs.Mode != 0 {
		options = append(options, fmt.Sprintf("mode=%o", v.Tmpfs.Mode))
	}
	if v.Type == types.VolumeTypeTmpfs {
		options = withoutCopyUp(options)
	}
	target := strings.TrimSuffix(v.Target+":"+strings.Join(slices.DeleteFunc(options, func(o string) bool { return o == "" }), ","), ":")
	if v.Source == "" && strings.Index(v.Target, ":") == 1 {
		s.refuse(origin, "Compose takes %q for a path with a drive letter: give the volume a longer name", v.Target)
		return
	}
	if strings.ContainsAny(v.Source, ":$") || strings.Contains(v.Target, ":") || !path.IsAbs(v.Target) {
		s.refuse(origin, "Podman cannot mount %q at %q", v.Source, v.Target)
		return
	}
	switch source := path.Clean(v.Source); {
	case v.Type == types.VolumeTypeTmpfs:
		s.set(origin, "Tmpfs", target)
	case v.Type == types.VolumeTypeVolume && v.Source == "": // Compose keeps such a volume, and Quadlet would delete it
		name := composefile.AvoidTaken(composefile.VolumeName(s.project.Name, s.replicaKey(), v.Target), s.takenNames())
		f := s.newFile(name+".volume", s.at("volumes")...)
		f.set("", "VolumeName", name)
		s.set(origin, "Volume", f.name+":"+target)
	case v.Type == types.VolumeTypeVolume:
		s.set(origin, "Volume", s.volume(v.Source)+":"+target)
		if volume := s.project.Volumes[v.Source]; volume.External {
			s.set(origin, composefile.Section+".External", volume.Name)
		}
	case v.Type != types.VolumeTypeBind:
		s.refuse(origin, "the type %s has no mapping", v.Type)
	case source == "/etc/timezone": // newer distributions lack this file, and Docker would create a folder
		s.add(origin, "Timezone", "local")
	case source == "/var/run/docker.sock" || source == "/run/docker.sock":
		s.note(origin, "the service gets the socket of Podman, which is root on all machines, and shows only the containers of one")
		s.set(origin, "Volume", "/run/podman/podman.sock:"+target)
		s.add(origin, "Unit.Requires", "podman.socket")
		s.add(origin, "Unit.After", "podman.socket")
	case path.IsAbs(source):
		s.set(origin, "Volume", source+":"+target)
		if v.Bind != nil && bool(v.Bind.CreateHostPath) {
			s.set(origin, composefile.Section+".Create", source)
		}
	default:
		source, _ = s.relativePath(origin, v.Source)
		line := s.add(origin, "Volume", escapeForSystemd(source+":"+target))
		line.trouble = tooLarge
		line.advice = ": " + s.adviceOnLargeMount(v) + "; see docs/compose-reference.md"
		if s.isWritten(source) { // by default the data has the name of a unit, and a renamed service would start without it
			s.add(origin, "X-Fleet.Data", source+":"+path.Join(s.project.Name+".compose", strings.ReplaceAll(source, `\`, "_")))
		}
		if v.Bind != nil && bool(v.Bind.CreateHostPath) {
			s.add(origin, "X-Modes.Create", source)
			if _, err := fs.Lstat(s.file.dir, path.Clean(source)); err != nil && !s.isWritten(source) {
				s.note(origin, "%s does not exist, and no service writes it, so it is an empty folder", source)
			}
		}
	}
}

// adviceOnLargeMount returns the way out for a folder that does not fit into a unit.
func (s service) adviceOnLargeMount(v types.ServiceVolumeConfig) string {
	const importData = "move the files away, and bring them in with fleetctl volume import --new before you apply the folder"
	remove := "remove this mount, or write volumes: !reset [] in an override file"
	isData := func(other types.ServiceVolumeConfig) bool { return other.Target != v.Target && other.Source != "" }
	if slices.ContainsFunc(s.c.Volumes, isData) {
		remove = "remove this mount, or list the other ones after volumes: !override in an override file"
	}
	source, context := path.Clean(v.Source), ""
	if s.c.Build != nil {
		context = path.Clean(s.c.Build.Context)
	}
	isInContext := context == "." || context != "" && podman.Within(source, context)
	switch {
	case context != "" && (source == "." || source == context):
		return "the image of build usually has these files, so " + remove
	case source == "." || v.ReadOnly: // these hold a program or its files, and no data to import
		return "copy the files into the image with build, and remove this mount"
	case isInContext:
		return "if the image of build has these files, " + remove + "; if they are data, " + importData
	}
	return importData
}

// isWritten reports whether a service can write a relative path, or a part of it. A service of another profile
// counts, because "fleetctl run" can start it.
func (t *translator) isWritten(source string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.project.AllServices())), func(c types.ServiceConfig) bool {
		return slices.ContainsFunc(c.Volumes, func(v types.ServiceVolumeConfig) bool {
			other := podman.Relative(path.Clean(v.Source))
			isWriter := v.Type == types.VolumeTypeBind && !v.ReadOnly && !path.IsAbs(v.Source)
			return isWriter && (podman.Within(source, other) || podman.Within(other, source))
		})
	})
}

// relativePath returns "./data" for a path inside the folder.
func (s service) relativePath(origin from, name string) (_ string, ok bool) {
	clean := path.Clean(filepath.ToSlash(name))
	switch {
	case strings.HasPrefix(name, "~"):
		s.refuse(origin, "%s depends on the user: write the absolute path that it has on the machines", name)
	case !fs.ValidPath(clean) || strings.Contains(clean, ":"):
		s.refuse(origin, "%s is outside the folder: move it inside, or write the absolute path that it has on the machines", name)
	case strings.ContainsAny(clean, "%$"):
		s.refuse(origin, "the path %s must contain neither %% nor $", name)
	default:
		ok = true
	}
	return podman.Relative(clean), ok
}

// volume returns the file of a volume, or the name of an external one.
func (t *translator) volume(key string) string {
	v, name := t.project.Volumes[key], t.project.Name+"_"+key+".volume"
	if v.External {
		return v.Name
	}
	if f := t.files[name]; f != nil && f.origin[0] == "volumes" {
		return name
	}
	f := t.newFile(name, "volumes", key)
	f.set("name", "VolumeName", v.Name)
	f.assign("labels", "Label", v.Labels)
	if v.Driver != "local" {
		f.set("driver", "Driver", v.Driver)
	}
	for _, option := range slices.Sorted(maps.Keys(v.DriverOpts)) {
		key, value := map[string]string{"device": "Device", "type": "Type", "o": "Options"}[option], v.DriverOpts[option]
		if option == "device" && strings.Contains(v.DriverOpts["o"], "bind") && !path.IsAbs(value) {
			t.fail(f.at("driver_opts device"), "%s is not an absolute path: mount it in the service instead", value)
		}
		if key != "" && v.DriverOpts["device"] != "" {
			f.set("driver_opts", key, value)
		} else {
			flag(f, "driver_opts", "--opt", option+"="+value)
		}
	}
	return name
}
