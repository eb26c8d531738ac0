package podman

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// RunCommand has the expanded arguments of a "podman run" or "docker run" in a plain service.
type RunCommand string

// RunCommands returns the commands with which a plain service creates its containers.
func (p Part) RunCommands() (all []RunCommand) {
	for _, arguments := range slices.Concat(p.containerCommands("ExecStartPre", "create"), p.containerCommands("ExecStart", "run")) {
		all = append(all, RunCommand(p.Expand(arguments)))
	}
	return all
}

// publishFlag needs a colon in the value, because the program in the container may have a flag -p, too.
var publishFlag = lazy.Regexp(`(?:^|\s)(?:-[dit]*p|--publish)[=\s]*["']?([^\s"']*:[^\s"']+)`)

// Published returns the published ports in the syntax of PublishPort=.
func (c RunCommand) Published() (all []string) {
	for _, m := range publishFlag().FindAllStringSubmatch(string(c), -1) {
		all = append(all, m[1])
	}
	return all
}

// RunsOnHost reports whether the command runs an image on the network of the host.
func (c RunCommand) RunsOnHost(image string) bool {
	words := strings.Fields(strings.NewReplacer(`"`, " ", "'", " ").Replace(string(c))) // a shell may run the command
	return slices.Contains(words, image) && commandOnHost().MatchString("docker run "+string(c))
}
