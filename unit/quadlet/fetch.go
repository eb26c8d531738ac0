package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

var _ unit.Fetcher = (*Runner)(nil)

// pullTimeout limits the download of one image.
const pullTimeout = time.Hour

var (
	// registryImage matches a name in a registry, without variables. otherSource matches Podman's transports.
	registryImage = regexp.MustCompile(`^\w[\w.:/@-]*$`)
	otherSource   = regexp.MustCompile(`^(dir|oci|oci-archive|docker-archive|docker-daemon|containers-storage|sif):`)
	remoteImage   = regexp.MustCompile(`^[\w-]+\.[\w.:-]+/`)
	// unclearSetting matches the settings with which the service may pull in another way than this process.
	unclearSetting = regexp.MustCompile(`^(Unit\.Condition.*|\w+\.(GlobalArgs|ContainersConfModule|StartWithPod|AllTags)|` +
		`Service\.(Exec(Condition|StartPre|Start)|.*Environment.*|.*User|.*Paths?|Root.*|WorkingDirectory|PAMName))$`)
	unclearFlag = regexp.MustCompile(`[$%]|^--(arch|os|variant|platform|rootfs|build|context-dir|signature-policy|policy|all-tags)(=|$)`)
)

// Fetch implements [unit.Fetcher]. It pulls the images of containers, pods, .image and .kube files, and
// builds none. It skips an image unless the files tell exactly how the start would pull it.
func (r *Runner) Fetch(ctx context.Context, u unit.Unit) error {
	if !unit.Name(u.Name).IsQuadlet() {
		return nil
	}
	b := unpack(u).Bundle
	mayGetHelp := slices.ContainsFunc(b.Parts, func(p podman.Part) bool { return isUnclear(p) || hasOutsideDependency(b, p) })
	for _, p := range b.Parts {
		flags, ok := pullFlags(p)
		if !ok || isUnclear(p) || p.Unit != u.Name {
			continue
		}
		for _, image := range imagesOf(b, p) {
			isProvided := slices.ContainsFunc(b.Parts, func(o podman.Part) bool { return o.Name != p.Name && provides(o, image.Name) })
			if isProvided || !registryImage.MatchString(image.Name) || otherSource.MatchString(image.Name) ||
				podman.Section(image.Name) != "" || mayGetHelp && !remoteImage.MatchString(image.Name) {
				continue
			}
			// Another service may log in, load the image or be the registry. A failure then proves nothing.
			if err := pull(ctx, image, flags); err != nil && !mayGetHelp {
				return &unit.RunError{Op: "fetch", Unit: u.Name, Err: err}
			}
		}
	}
	return nil
}

func isUnclear(p podman.Part) bool {
	return slices.ContainsFunc(slices.Concat(p.Options, p.Overrides), func(o podman.Option) bool { return unclearSetting.MatchString(o.Section + "." + o.Name) })
}

func hasOutsideDependency(b podman.Bundle, p podman.Part) bool {
	for _, key := range []string{"After", "Wants", "Requires", "BindsTo"} {
		for _, name := range podman.Words(p.Values("Unit", key)...) {
			isPart := slices.ContainsFunc(b.Parts, func(o podman.Part) bool { return !o.HasContainers() && (name == o.Name || name == o.Service()) })
			if !isPart && !slices.Contains([]string{"network.target", "network-online.target", "local-fs.target"}, name) {
				return true
			}
		}
	}
	return false
}

// provides reports whether a .build or .image file may make an image. It compares neither registry nor tag.
func provides(p podman.Part, image string) bool {
	short := func(name string) string { name, _, _ = strings.Cut(path.Base(name), ":"); return name }
	return slices.ContainsFunc(append(p.All("ImageTag"), p.Values("Image", "Image")...), func(name string) bool { return short(p.Expand(name)) == short(image) })
}

func imagesOf(b podman.Bundle, p podman.Part) []podman.Image {
	switch name := strings.TrimPrefix(p.Expand(p.Get("Image")), "docker://"); podman.Section(p.Name) {
	case "Container":
		policies := append([]string{""}, p.All("Pull", "--pull")...)
		return []podman.Image{{Name: name, Policy: policies[len(policies)-1]}}
	case "Image":
		return []podman.Image{{Name: name, Policy: cmp.Or(p.Get("Policy"), "always")}}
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

// pullFlags returns the flags for "podman pull", or false if they are not certain.
func pullFlags(p podman.Part) (flags []string, ok bool) {
	if value := p.Get("TLSVerify"); value != "" {
		flags = append(flags, fmt.Sprint("--tls-verify=", podman.IsTrue(value)))
	}
	for _, word := range podman.Words(p.All("PodmanArgs")...) {
		if unclearFlag.MatchString(p.Expand(word)) {
			return nil, false
		}
		if strings.HasPrefix(word, "--tls-verify") {
			flags = append(flags, word)
		}
	}
	for _, s := range []struct {
		key, flag string
		isFile    bool
	}{
		{"AuthFile", "--authfile", true},
		{"CertDir", "--cert-dir", true},
		{"DecryptionKey", "--decryption-key", true},
		{"Creds", "--creds", false},
		{"Arch", "--arch", false},
		{"OS", "--os", false},
		{"Variant", "--variant", false},
		{"Retry", "--retry", false},
		{"RetryDelay", "--retry-delay", false},
	} {
		for _, value := range p.All(s.key, s.flag) {
			// Bundled files and credentials exist only when the unit is loaded.
			if value = p.Expand(value); strings.ContainsAny(value, `$%"'\`) || s.isFile && (!path.IsAbs(value) || podman.Within(value, "/run")) {
				return nil, false
			}
			flags = append(flags, s.flag+"="+value)
		}
	}
	return flags, true
}

// pull returns an error only if Podman has refused an image that the start cannot do without.
func pull(ctx context.Context, image podman.Image, flags []string) error {
	policy := cmp.Or(strings.ToLower(image.Policy), "missing")
	if !slices.Contains([]string{"missing", "ifnotpresent", "newer", "always"}, policy) {
		return nil
	}
	_, err := command.Output(ctx, podmanTimeout, "podman", "image", "exists", image.Name)
	exit, ok := errors.AsType[*exec.ExitError](err)
	isNeeded := ok && exit.ExitCode() == 1 || policy == "always"
	if !isNeeded && policy != "newer" {
		return nil
	}
	_, err = command.Output(ctx, pullTimeout, slices.Concat([]string{"podman", "pull", "--quiet"}, flags, []string{image.Name})...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() && isNeeded {
		text := err.Error() // earlier lines are about retries
		return fmt.Errorf("pull %s: %s", image.Name, text[strings.LastIndex(text, "\nError: ")+1:])
	}
	return nil
}
