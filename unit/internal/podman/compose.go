package podman

import (
	"path"
	"strings"

	"github.com/strakeproject/strake/internal/composefile"
)

// IsComposeService reports whether the part is a container that must behave as on Docker.
func (p Part) IsComposeService() bool {
	return Section(p.Name) == "Container" && p.Value(composefile.Section, "Service") != ""
}

// VolumeSources returns the names of the containers in --volumes-from.
func (p Part) VolumeSources() (names []string) {
	for _, value := range p.All("", "--volumes-from") {
		name, _, _ := strings.Cut(p.Expand(value), ":")
		names = append(names, name)
	}
	return names
}

// MountTargets returns the paths in the container at which a part mounts something.
func (p Part) MountTargets() (targets []string) {
	add := func(target string) {
		targets = append(targets, path.Join("/", strings.ReplaceAll(p.Expand(target), "$$", "$")))
	}
	for _, value := range p.All("Volume", "-v", "--volume") {
		fields := strings.Split(value, ":")
		add(fields[min(1, len(fields)-1)])
	}
	for _, value := range p.All("Tmpfs", "--tmpfs") {
		target, _, _ := strings.Cut(strings.Trim(value, `"`), ":")
		add(target)
	}
	for _, value := range p.All("Mount", "--mount") {
		for field := range strings.SplitSeq(strings.Trim(value, `"`), ",") {
			if key, target, _ := strings.Cut(field, "="); key == "target" || key == "dst" || key == "destination" {
				add(target)
			}
		}
	}
	return targets
}
