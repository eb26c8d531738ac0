package podman

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
)

// Mount is a volume or a path that a container mounts.
type Mount struct {
	Source   string // as in the file
	ReadOnly bool
}

// KeepsVolumesLabel marks a container whose author expects the volumes of its image to last, as they do with
// Compose. Quadlet deletes them at each stop.
const KeepsVolumesLabel = composefile.ServiceLabel

// IsRelative reports whether a source is a path beside the Quadlet file.
func IsRelative(source string) bool { return strings.HasPrefix(source, ".") }

// Relative returns the normal form of a relative path: "." or "./data".
func Relative(source string) string {
	if source = path.Clean(source); source == "." {
		return source
	}
	return "./" + source
}

// Within reports whether a clean path is dir, or lies below it.
func Within(name, dir string) bool { return name == dir || strings.HasPrefix(name, dir+"/") }

// MapMounts returns an option in which the callback has replaced the source of each mount.
func MapMounts(o Option, replace func(Mount) string) Option {
	return MapAndLabelMounts(o, func(m Mount) (string, bool) { return replace(m), false })
}

// MapAndLabelMounts is like MapMounts. If the callback returns true, the mount also gets the SELinux label
// that all containers share. A label of the user stays, and Podman allows none for an overlay.
func MapAndLabelMounts(o Option, replace func(Mount) (source string, label bool)) Option {
	refusesLabel := func(flag string) bool {
		return flag == "z" || flag == "Z" || flag == "O" || strings.HasPrefix(flag, "relabel=")
	}
	if o.Section != "Container" && o.Section != "Pod" && o.Section != "Build" {
		return o
	}
	switch o.Name {
	case "Volume":
		if source, rest, ok := strings.Cut(o.Text(), ":"); ok { // else the volume ends with its container
			target, list, _ := strings.Cut(rest, ":")
			flags := strings.Split(list, ",")
			next, label := replace(Mount{source, slices.Contains(flags, "ro") || slices.Contains(flags, "O")})
			if label && !slices.ContainsFunc(flags, refusesLabel) {
				o.Value = next + ":" + target + ":" + strings.TrimPrefix(list+",z", ",")
			} else if next != source {
				o.Value = next + ":" + rest
			}
		}
	case "Mount":
		return MapWords(o, func(word string) string {
			fields, at, m := strings.Split(word, ","), -1, Mount{}
			for i, field := range fields {
				switch key, value, _ := strings.Cut(field, "="); key {
				case "source", "src":
					at, m.Source = i, value
				case "ro", "readonly":
					m.ReadOnly = value != "false"
				}
			}
			isImage := slices.Contains(fields, "type=image") || slices.Contains(fields, "type=artifact")
			if m.Source != "" && (!isImage || Section(m.Source) != "") {
				next, label := replace(m)
				fields[at] = strings.TrimSuffix(fields[at], m.Source) + next
				isBind := slices.Contains(fields, "type=bind") || slices.Contains(fields, "type=glob")
				if label && isBind && !slices.ContainsFunc(fields, refusesLabel) {
					fields = append(fields, "relabel=shared")
				}
			}
			return strings.Join(fields, ",")
		})
	}
	return o
}

// MapWords returns an option in which the callback has replaced each word.
func MapWords(o Option, replace func(string) string) Option {
	words := Words(o.Text())
	for i, w := range words {
		if words[i] = replace(w); words[i] != w {
			o.Value = Quote(words...)
		}
	}
	return o
}

// Mounts returns the mounts of a part, or those in the commands of a service. Their specifiers are not expanded.
func (b Bundle) Mounts(p Part) (all []Mount) {
	if Section(p.Name) == "Kube" {
		k, _ := b.Kube(p) // Podman refuses invalid YAML, so it has no data
		return k.Mounts
	}
	add := func(key string, values []string) {
		for _, v := range values {
			MapMounts(Option{"Container", key, v}, func(m Mount) string { all = append(all, m); return m.Source })
		}
	}
	if !p.HasContainers() {
		for _, arguments := range slices.Concat(p.containerCommands("ExecStartPre", "create"), p.containerCommands("ExecStart", "run")) {
			volumes, _ := CutFlags(arguments, "-v", "--volume")
			mounts, _ := CutFlags(arguments, "--mount")
			add("Volume", volumes)
			add("Mount", mounts)
		}
		return slices.DeleteFunc(all, func(m Mount) bool { return IsRelative(m.Source) })
	}
	add("Volume", p.All("Volume", "-v", "--volume"))
	add("Mount", p.All("Mount", "--mount"))
	if root, flags, _ := strings.Cut(p.Get("Rootfs"), ":"); root != "" {
		all = append(all, Mount{root, flags == "O" || IsTrue(p.Get("ReadOnly"))})
	}
	return all
}

// containerCommands returns the arguments of each command of Podman or Docker with a verb such as "run".
func (p Part) containerCommands(key, verb string) (all []string) {
	for _, line := range p.Values("Service", key) {
		_, arguments, hasVerb := strings.Cut(line, " "+verb+" ")
		if hasVerb && (strings.Contains(line, "podman") || strings.Contains(line, "docker")) {
			all = append(all, arguments)
		}
	}
	return all
}

// Storage tells where the content of a mount is.
type Storage int

// The kinds of storage.
const (
	Everywhere Storage = iota // in an image, or a part of each machine's system
	Memory                    // on one machine, until it reboots
	Disk                      // on one machine
	Remote                    // on the network, so that several machines can write it at once
)

// Locate returns the name of a volume in Podman or an absolute path, and its storage. The source
// must be expanded, and not relative.
func (b Bundle) Locate(source string) (string, Storage) {
	if path.IsAbs(source) {
		return locatePath(path.Clean(source))
	}
	if section := Section(source); section == "Image" || section == "Artifact" {
		return source, Everywhere
	}
	p, name := b.find(source, ".volume")
	if device := p.Expand(p.Get("Device")); path.IsAbs(device) && strings.Contains(p.Get("Type")+p.Get("Options"), "bind") {
		return locatePath(path.Clean(device))
	}
	return name, StorageOf(p.Get("Driver"), p.Get("Type"))
}

// StorageOf returns the storage of a volume of Podman.
func StorageOf(driver, filesystem string) Storage {
	shared := []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "9p", "virtiofs"}
	switch {
	case driver == "image":
		return Everywhere
	case driver != "" && driver != "local", slices.Contains(shared, filesystem):
		return Remote
	case filesystem == "tmpfs":
		return Memory
	}
	return Disk
}

func locatePath(name string) (string, Storage) {
	if Within(name, "/var/run") {
		name = strings.TrimPrefix(name, "/var")
	}
	within := func(dirs ...string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return Within(name, dir) })
	}
	switch {
	case slices.Contains([]string{"/", "/run", "/tmp"}, name),
		within("/dev", "/proc", "/sys", "/lib/modules", "/usr/lib/modules", "/usr/share/zoneinfo", "/etc/ssl/certs"),
		within("/etc/localtime", "/etc/timezone", "/etc/machine-id", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"),
		within("/etc/os-release", "/etc/passwd", "/etc/group"),
		within("/run/credentials", "/run/dbus", "/run/systemd", "/run/udev", "/run/log", "/run/flannel"),
		within("/run/podman", "/run/docker.sock", "/run/fleet.sock"):
		return name, Everywhere
	case within("/run", "/tmp") && !within("/run/media", "/run/mount"):
		return name, Memory
	}
	return name, Disk
}

// Network returns the name of a network in Podman. It reports whether containers find each other on
// this network only if they are on one machine.
func (b Bundle) Network(ref string) (name string, isLocal bool) {
	p, name := b.find(ref, ".network")
	isMode := slices.Contains([]string{"host", "none", "default", "bridge", "podman", "private", "slirp4netns", "pasta", "ns"}, name)
	return name, !isMode && reach(p, name) == Local && p.Get("Driver") != "macvlan" && p.Get("Driver") != "ipvlan"
}

// Secret returns the settings in a value of Secret=, such as "pw,type=env". The name has the key "source".
func Secret(value string) map[string]string {
	settings := map[string]string{}
	for field := range strings.SplitSeq(value, ",") {
		if key, v, ok := strings.Cut(field, "="); ok {
			settings[key] = v
		} else {
			settings["source"] = field
		}
	}
	return settings
}

// IsPinned reports whether the file has Pin=first.
func (p Part) IsPinned() bool { return p.Value("X-Fleet", "Pin") == "first" }
