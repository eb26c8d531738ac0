package podman

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// This file finds the images and paths that a unit needs from its machine.

// Help tells whether a unit may get what its machine lacks before the start.
type Help int

// The kinds of help.
const (
	NoHelp      Help = iota
	OutsideHelp      // from a unit that it depends on, which may log in or be the registry; or a condition skips the start
	OwnHelp          // from its own commands and settings
)

// ImageUse is an image that a part pulls from a registry, or expects on the machine.
type ImageUse struct {
	// Image has the policy "missing", "newer", "always" or "never".
	Image
	Part Part
	// Flags are for "podman pull".
	Flags      []string
	Help       Help
	AutoUpdate bool
	// Obstacle is the key of a setting because of which only the start can tell the image, or "".
	Obstacle string
}

var (
	// registryImage matches a name in a registry, without variables. otherSource matches Podman's transports.
	registryImage = lazy.Regexp(`^\w[\w.:/@-]*$`)
	otherSource   = lazy.Regexp(`^(dir|oci|oci-archive|docker-archive|docker-daemon|containers-storage|sif):`)
	// otherImage matches the settings with which a name may mean another image than it does for root.
	otherImage = lazy.Regexp(`^(\w+\.(GlobalArgs|ContainersConfModule|AllTags|Arch|OS|Variant)=|` +
		`Service\.(ExecStart|.*User|Root.*|PAMName)=|Service\.Environment=.*CONTAINERS_|` +
		`Service\.Exec(Condition|StartPre)=.*(podman|buildah|skopeo)\s.*\b(build|bud|load|import|tag|copy)\s|` +
		`\w+\.PodmanArgs=.*--(arch|os|variant|platform|rootfs|build|context-dir|all-tags)(=|\s|$))`)
	// ownPull matches the settings with which the start may succeed where a pull has failed.
	ownPull = lazy.Regexp(`^((\w+\.StartWithPod|Service\.(Exec(Condition|StartPre)|EnvironmentFile))=|` +
		`Service\.Environment=.*(AUTH|(?i:proxy))|\w+\.PodmanArgs=.*(\$|--signature-policy))`)
	awaitsPath = lazy.Regexp(`^Unit\.Condition(Path|File|Directory)\w+=[/%]`)
	// makesPaths matches the settings that may create any path. Those that makesFolders matches do no more than that.
	makesPaths   = lazy.Regexp(`^Service\.Exec(Condition|StartPre)=`)
	makesFolders = lazy.Regexp(`^Service\.((State|Cache|Logs|Configuration)Directory=|ExecStartPre=\S*\b(mkdir|chown|chmod|sleep)\s[^;]*$)`)
)

// match returns the key of the first setting for which a callback accepts "SECTION.KEY=VALUE", or "".
func (p Part) match(accepts func(string) bool) string {
	for _, o := range slices.Concat(p.Options, p.Overrides) {
		text := o.Text()
		if o.Name == "PodmanArgs" {
			if found, rest := CutFlags(text, "--entrypoint"); found != nil {
				text = Quote(rest...) // the flags and variables of a command are not Podman's
			}
		}
		if accepts(o.Section + "." + o.Name + "=" + text) {
			return o.Name
		}
	}
	return ""
}

// Images returns the images of the unit, those of .image files first. It leaves out what the unit builds,
// or reads from an archive.
func (b Bundle) Images() (all []ImageUse) {
	help, mayPull := b.outsideHelp(), func(s string) bool { return ownPull().MatchString(s) && !makesFolders().MatchString(s) }
	if slices.ContainsFunc(b.Parts, func(p Part) bool { return p.match(mayPull) != "" }) {
		help = OwnHelp
	}
	for _, p := range b.Parts {
		for _, image := range b.imagesOf(p) {
			isMade := slices.ContainsFunc(b.Parts, func(o Part) bool { return o.makes(image.Name) })
			if p.Unit != b.Parts[0].Name || image.Name == "" || isMade || otherSource().MatchString(image.Name) || Section(image.Name) != "" {
				continue
			}
			use := ImageUse{Image: image, Part: p, Help: help, Obstacle: p.match(otherImage().MatchString)}
			if !registryImage().MatchString(image.Name) {
				use.Obstacle = "Image"
			}
			use.Policy = strings.ToLower(use.Policy)
			if !slices.Contains([]string{"newer", "always", "never"}, use.Policy) {
				use.Policy = "missing"
			}
			var isCertain bool
			if use.Flags, isCertain = p.pullFlags(); !isCertain {
				use.Help = OwnHelp
			}
			use.AutoUpdate = slices.ContainsFunc(b.Parts, func(o Part) bool { return (o.Name == p.Name || o.Get("Image") == p.Name) && o.autoUpdates() })
			if Section(p.Name) == "Image" {
				all = slices.Insert(all, 0, use)
			} else {
				all = append(all, use)
			}
		}
	}
	return all
}

func (b Bundle) imagesOf(p Part) []Image {
	switch Section(p.Name) {
	case "Container":
		policies := append([]string{""}, p.All("Pull", "--pull")...)
		return []Image{{p.ImageName(), policies[len(policies)-1]}}
	case "Image":
		return []Image{{p.ImageName(), p.Get("Policy")}}
	case "Kube":
		for name := range b.Files {
			if base := path.Base(name); base == "Containerfile" || base == "Dockerfile" { // "kube play" may build it
				return nil
			}
		}
		k, _ := b.Kube(p) // the start reports invalid YAML
		return k.Images
	}
	return nil
}

// ImageName returns the value of Image= as Podman gets it.
func (p Part) ImageName() string { return strings.TrimPrefix(p.Expand(p.Get("Image")), "docker://") }

func (p Part) autoUpdates() bool {
	isRegistry := func(value string) bool { return path.Base(strings.Trim(value, `"`)) == "registry" }
	return slices.ContainsFunc(p.All("AutoUpdate"), isRegistry) || slices.Contains(Words(p.All("Label", "--label")...), "io.containers.autoupdate=registry")
}

// makes reports whether a .build or .image file may make an image without a registry. It compares neither
// registry nor tag.
func (p Part) makes(image string) bool {
	short := func(name string) string { name, _, _ = strings.Cut(path.Base(name), ":"); return name }
	return slices.ContainsFunc(p.All("ImageTag"), func(name string) bool { return short(p.Expand(name)) == short(image) && p.ImageName() != image })
}

func (b Bundle) outsideHelp() Help {
	if units, isConditional := b.Helpers(); units != nil || isConditional {
		return OutsideHelp
	}
	return NoHelp
}

// Helpers returns the reasons for OutsideHelp: the other units that the unit depends on, and whether a condition may skip it.
func (b Bundle) Helpers() (units []string, isConditional bool) {
	for _, p := range b.Parts {
		// A service that waits for a path is down without it. A job is only skipped.
		isJob := slices.Contains(p.Values("Service", "Type"), "oneshot")
		if p.match(func(s string) bool {
			return strings.HasPrefix(s, "Unit.Condition") && (isJob || !awaitsPath().MatchString(s))
		}) != "" {
			isConditional = true
		}
		for _, key := range []string{"After", "Wants", "Requires", "BindsTo"} {
			for _, name := range Words(p.Values("Unit", key)...) {
				isPart := slices.ContainsFunc(b.Parts, func(o Part) bool { return name == o.Name || name == o.Service() })
				if !isPart && !slices.Contains([]string{"network.target", "network-online.target", "local-fs.target"}, name) {
					units = append(units, name)
				}
			}
		}
	}
	return units, isConditional
}

// pullFlags returns the flags for "podman pull". It reports whether the start has no others.
func (p Part) pullFlags() (flags []string, isCertain bool) {
	if value := p.Get("TLSVerify"); value != "" {
		flags = append(flags, fmt.Sprint("--tls-verify=", IsTrue(value)))
	}
	for _, word := range Words(p.All("PodmanArgs")...) {
		if strings.HasPrefix(word, "--tls-verify") {
			flags = append(flags, word)
		}
	}
	isCertain = true
	for _, s := range []struct {
		key, flag string
		isFile    bool
	}{
		{"AuthFile", "--authfile", true},
		{"CertDir", "--cert-dir", true},
		{"DecryptionKey", "--decryption-key", true},
		{"Creds", "--creds", false},
		{"Retry", "--retry", false},
		{"RetryDelay", "--retry-delay", false},
	} {
		for _, value := range p.All(s.key, s.flag) {
			// Bundled files and credentials exist only when the unit is loaded.
			if value = p.Expand(value); strings.ContainsAny(value, `$%"'\`) || s.isFile && (!path.IsAbs(value) || Within(value, "/run")) {
				isCertain = false
			} else {
				flags = append(flags, s.flag+"="+value)
			}
		}
	}
	return flags, isCertain
}

// Paths returns the files and folders that must be on the disk of the machine before the start. It leaves
// out the paths that the unit's own commands may create.
func (b Bundle) Paths() (all []string, help Help) {
	hasMatch := func(accepts func(string) bool) bool {
		return slices.ContainsFunc(b.Parts, func(p Part) bool { return p.match(accepts) != "" })
	}
	if hasMatch(func(s string) bool { return makesPaths().MatchString(s) && !makesFolders().MatchString(s) }) {
		return nil, OwnHelp
	}
	mountsExist := !hasMatch(makesFolders().MatchString)
	for _, p := range b.Parts {
		if p.Unit != b.Parts[0].Name || !p.HasContainers() {
			continue
		}
		names := Words(slices.Concat(p.All("EnvironmentFile", "--env-file"), p.Values("Service", "EnvironmentFile"), p.All("Yaml"), p.All("ConfigMap"))...)
		for _, m := range b.Mounts(p) {
			if mountsExist && Section(p.Name) != "Kube" && !IsRelative(m.Source) { // Podman creates some paths of a YAML file
				names = append(names, m.Source)
			}
		}
		for _, name := range names {
			name, storage := b.Locate(cmp.Or(p.Expand(name), "/"))
			if storage == Disk && path.IsAbs(name) && !strings.ContainsAny(name, "$%*?[") && !slices.Contains(all, name) {
				all = append(all, name)
			}
		}
	}
	return all, b.outsideHelp()
}

// Without returns the options, except a key of Podman's section and its flags in PodmanArgs=.
func (p Part) Without(key string, flags ...string) (options []Option) {
	for _, o := range p.Options {
		if found, rest := CutFlags(o.Text(), flags...); o.Name == "PodmanArgs" && found != nil {
			if o.Value = Quote(rest...); rest == nil {
				continue
			}
		}
		if o.Section != Section(p.Name) || o.Name != key {
			options = append(options, o)
		}
	}
	return options
}

// With returns the options, and a further one in Podman's section.
func (p Part) With(key, value string) []Option {
	return append(slices.Clip(p.Options), Option{Section(p.Name), key, value})
}
