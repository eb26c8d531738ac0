package compose

import (
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
)

// The options of a tmpfs that Docker accepts, without their values.
var (
	// podmanTmpfsOptions are those that --tmpfs of Podman 4.9 accepts, too.
	podmanTmpfsOptions = strings.Fields(`rw ro exec noexec suid nosuid dev nodev size mode
		private rprivate shared rshared slave rslave unbindable runbindable`)
	// kernelTmpfsOptions need a volume, whose options Podman passes to mount(8).
	kernelTmpfsOptions = strings.Fields(`defaults uid gid nr_inodes nr_blocks mpol sync async dirsync mand nomand
		atime noatime diratime nodiratime relatime norelatime strictatime nostrictatime`)
	// ownTmpfsOptions are Podman's own. Projects of earlier releases may have them.
	ownTmpfsOptions = strings.Fields(`U tmpcopyup notmpcopyup noswap`)
)

// withoutCopyUp lets a tmpfs begin empty, as under Docker. Podman would fill it with the files of the image.
func withoutCopyUp(options []string) []string {
	if slices.Contains(options, "tmpcopyup") || slices.Contains(options, "notmpcopyup") {
		return options
	}
	return append(options, "notmpcopyup")
}

// addTmpfs adds an entry of the key tmpfs, such as /cache:uid=1000.
func (s service) addTmpfs(entry string) {
	target, list, _ := strings.Cut(entry, ":")
	options := strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
	needsVolume := false
	for _, option := range options {
		name, _, _ := strings.Cut(option, "=")
		switch {
		case slices.Contains(kernelTmpfsOptions, name):
			needsVolume = true
		case !slices.Contains(podmanTmpfsOptions, name) && !slices.Contains(ownTmpfsOptions, name):
			s.refuse("tmpfs", "%q is no option of a tmpfs", option)
		}
	}
	if !needsVolume {
		s.set("tmpfs", "Tmpfs", target+":"+strings.Join(withoutCopyUp(options), ","))
		return
	}
	// Podman mounts the volume at each start, and unmounts it at each stop. It never changes the options of a
	// volume, so they are a part of the name.
	name := fmt.Sprintf("%s_tmpfs-%.4x", composefile.VolumeName(s.project.Name, s.replicaKey(), path.Clean(target)), sha256.Sum256([]byte(list)))
	f := s.newFile(name+".volume", s.at("tmpfs")...)
	f.set("", "VolumeName", name)
	f.set("", "Device", "tmpfs")
	f.set("", "Type", "tmpfs")
	f.set("", "Options", strings.Join(options, ","))
	flags := []string{"nocopy"}
	for _, option := range options {
		if slices.Contains([]string{"ro", "exec", "noexec", "suid", "dev"}, option) { // the bind mount of the container has its own
			flags = append(flags, option)
		}
	}
	s.set("tmpfs", "Volume", f.name+":"+target+":"+strings.Join(flags, ","))
}
