package podman

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
)

// ComposeSection is for package unit, which imports no package with I/O.
const ComposeSection = composefile.Section

// IsComposeService reports whether the part is a container that must behave as on Docker.
func (p Part) IsComposeService() bool {
	return Section(p.Name) == "Container" && composefile.HasService(p)
}

// IsOneOff reports whether a Compose service is the temporary copy that runs one command.
func (p Part) IsOneOff() bool { return IsTrue(p.Value(composefile.Section, "OneOff")) }

// isImpliedAlias reports whether a name is tasks.SERVICE, tasks.STACK_SERVICE or SERVICE.NETWORK of a Compose service.
func (b Bundle) isImpliedAlias(p Part, name string) bool {
	project, service := p.Value(composefile.Section, "Project"), p.Value(composefile.Section, "Service")
	isOnNetwork := slices.ContainsFunc(b.Attachments(p), func(a Attachment) bool { return name == service+"."+a.Name })
	return service != "" && (name == "tasks."+service || name == "tasks."+project+"_"+service || isOnNetwork)
}

// Completion returns what a plan has added to a Compose service.
func (p Part) Completion() composefile.Completion { return composefile.ReadCompletion(p.Values) }

// VolumeNameFor returns the name for the volume that the image of a Compose service has at a path.
func (p Part) VolumeNameFor(target string) string {
	key := p.Value(composefile.Section, "Service")
	if replica := p.Value(composefile.Section, "Replica"); replica != "" {
		key += "." + replica
	}
	name := composefile.VolumeName(p.Value(composefile.Section, "Project"), key, target)
	return composefile.AvoidTaken(name, p.Values(composefile.Section, composefile.TakenKey))
}

// addImageVolumes mounts the volumes of the Completion. As on Docker, a one-off container does not share them.
func (p *Part) addImageVolumes() {
	if !p.IsComposeService() || p.IsOneOff() {
		return
	}
	for _, target := range p.Completion().Volumes {
		p.AddVolume(p.VolumeNameFor(target), target)
	}
}

// addImageCheck applies the health check of the Completion. A one-off container has none.
func (p *Part) addImageCheck() {
	if !p.IsComposeService() || p.IsOneOff() {
		return
	}
	settings := p.Completion().Check
	// An upload keeps the completion of the last file, which may have lacked a command.
	isOutdated := len(settings) > 0 && strings.HasPrefix(settings[0], "HealthCmd=") && p.Get("HealthCmd") != ""
	if !isOutdated {
		p.AddSettings(settings)
	}
}

// AddSettings adds lines such as "HealthRetries=5" to Podman's section.
func (p *Part) AddSettings(settings []string) {
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		p.Options = p.With(key, value)
	}
}

// AddVolume mounts a volume of Podman, unless the container has another mount at that path.
func (p *Part) AddVolume(name, target string) {
	if !slices.Contains(p.MountTargets(), target) {
		p.Options = p.With("Volume", name+":"+strings.NewReplacer("%", "%%", "$", "$$").Replace(target))
	}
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
