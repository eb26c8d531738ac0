package unit

import (
	"slices"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file tells which containers a plain service runs with "docker run" or "podman run".

// CommandPorts returns the ports that the commands of a plain service publish. An address from a variable that the file
// does not define counts as all addresses.
func (u Unit) CommandPorts() (all []ContainerPort) {
	for _, c := range u.runCommands() {
		for _, text := range c.Published() {
			all = append(all, parsePublished(text)...)
		}
	}
	return all
}

// RunsOnHostNetwork reports whether a command of a plain service runs an image on the network of the host.
func (u Unit) RunsOnHostNetwork(image string) bool {
	return slices.ContainsFunc(u.runCommands(), func(c podman.RunCommand) bool { return c.RunsOnHost(image) })
}

func (u Unit) runCommands() []podman.RunCommand {
	if Name(u.Name).Suffix() != ".service" {
		return nil
	}
	return bundleOf(u.Name, u.File).Parts[0].RunCommands()
}

// IsDatabase reports whether either number of the port is that of a common database, cache or queue.
func (p ContainerPort) IsDatabase() bool { return hasDatabaseNumber(p, false) }
