// Package localclient finds out who is at the other end of a TCP connection within one machine. A loopback address
// does not tell that: a container on the network of the host has it, too.
package localclient

import (
	"errors"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Place is what the path of a control group says about its processes.
type Place struct {
	// Service is the service of the machine's systemd that contains the group, or "".
	Service string
	// InContainer is true in a container, in a step of a build, and in a virtual machine.
	InContainer bool
	// PodmanID is the ID of a container of Podman, or "".
	PodmanID string
}

var (
	// containerGroup matches the groups that Podman, Buildah, Docker, containerd, CRI-O, LXC and nspawn make.
	containerGroup = lazy.Regexp(`[0-9a-f]{64}|:docker:|^(libpod[-_]|buildah-|crun-|runc-|kubepods|lxc[.-])|^(docker|lxc|payload|machine\.slice)$`)
	podmanGroup    = lazy.Regexp(`^libpod-(?:payload-)?([0-9a-f]{64})(?:\.scope)?$`)
)

// Locate reads a path such as /system.slice/web.service/libpod-payload-ID. It ignores all below the group of a
// container, because the container can choose those names.
func Locate(cgroup string) (p Place) {
	for name := range strings.SplitSeq(cgroup, "/") {
		if strings.HasSuffix(name, ".service") {
			if p.Service == "" {
				p.Service = strings.TrimPrefix(name, "_") // systemd escapes a name such as cpu.service
			}
			continue
		}
		if !containerGroup().MatchString(name) {
			continue
		}
		p.InContainer = true
		if m := podmanGroup().FindStringSubmatch(name); m != nil {
			p.PodmanID = m[1]
		}
		isParent := strings.HasSuffix(name, ".slice") || name == "libpod_parent"
		if !isParent {
			break
		}
	}
	return p
}

// RefuseContainer returns an error for the control group of a container.
func RefuseContainer(cgroup string) error {
	if Locate(cgroup).InContainer {
		return errors.New("a container may not use the store")
	}
	return nil
}
