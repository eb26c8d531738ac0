package podman

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

var (
	// unknownNetwork matches the values of Network= behind which the host's network can hide.
	unknownNetwork = lazy.Regexp(`^(container|ns):|\$`)
	kubeOnHost     = lazy.Regexp(`\bhostNetwork["']?\s*:\s*(?i:true|yes|on)\b`)
	commandOnHost  = lazy.Regexp(`\b(docker|podman|nerdctl|rkt)\s.*\s--net(work)?(=|\s+)["']?host\b`)
)

// MayUseHostNetwork reports whether a container of the unit is on the network of the host, or whether only its
// start can tell. That includes the containers that a plain service starts with a command of its file.
func (b Bundle) MayUseHostNetwork() bool {
	return slices.ContainsFunc(b.Parts, func(p Part) bool {
		if !p.HasContainers() {
			return p.match(func(line string) bool {
				return strings.HasPrefix(line, "Service.Exec") && commandOnHost().MatchString(line)
			}) != ""
		}
		for _, name := range Words(p.All("Yaml")...) {
			if text, isBundled := b.Files[path.Clean(p.Expand(name))]; !isBundled || kubeOnHost().MatchString(text) {
				return true
			}
		}
		return slices.ContainsFunc(Words(p.All("Network", "--network", "--net")...), func(value string) bool {
			return p.Expand(value) == "host" || unknownNetwork().MatchString(p.Expand(value))
		})
	})
}

// LacksCgroup reports whether a container stays in the control group of its service.
func (p Part) LacksCgroup() bool {
	return slices.Contains(Words(p.All("CgroupsMode", "--cgroups")...), "disabled")
}
