// Package distro tells a user how to install the programs that a machine lacks.
package distro

import (
	"cmp"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

// need is a package that a feature needs.
type need struct {
	name    string
	purpose string
	files   string // patterns, of which one matches if the machine has the package
}

var needs = []need{
	{"podman", "containers", "usr/lib/systemd/system-generators/podman-system-generator"},
	{"aardvark-dns", "names of containers", "usr/*/podman/aardvark-dns usr/local/*/podman/aardvark-dns"},
	{"catatonit", "init in containers", "usr/bin/catatonit usr/*/podman/catatonit usr/local/*/podman/catatonit"},
	{"nftables", "networks of Compose", inPath("nft")},
	{"systemd-resolved", "names of units", inPath("resolvectl")},
	{"haproxy", "HTTPS", inPath("haproxy")},
	{"btrfs-progs", "copies", inPath("mkfs.btrfs")},
	{"restic", "backups", inPath("restic")},
}

func inPath(program string) string {
	return "usr/*bin/" + program + " usr/local/*bin/" + program + " *bin/" + program
}

// system says how a distribution installs packages.
type system struct {
	command string            // "" if it is unknown
	names   map[string]string // of the packages whose names differ
	lacks   map[string]string // a note for each package that the distribution does not have
}

func systemOf(root fs.FS) system {
	vars := osRelease(root)
	is := func(ids ...string) bool {
		family := strings.Fields(vars["ID"] + " " + vars["ID_LIKE"])
		return slices.ContainsFunc(ids, func(id string) bool { return slices.Contains(family, id) })
	}
	isBefore := func(id, version string) bool {
		return vars["ID"] == id && vars["VERSION_ID"] != "" && oschannel.Compare(vars["VERSION_ID"], version) < 0
	}
	const apt = "apt update && apt install"
	switch {
	case has(root, "run/ostree-booted"):
		return system{command: "rpm-ostree install --apply-live"}
	case isBefore("debian", "13") || isBefore("ubuntu", "24.04"):
		const note = "Containers need Podman 4.9 or later, as in Debian 13 and Ubuntu 24.04. This system has an older one."
		return system{command: apt, lacks: map[string]string{"podman": note, "aardvark-dns": note, "catatonit": note}}
	case is("debian", "ubuntu"):
		return system{command: apt}
	case is("rhel", "centos"):
		return system{command: "dnf install", names: map[string]string{"catatonit": "podman"}, lacks: map[string]string{
			"btrfs-progs": "Copies need btrfs, which this distribution may not have.",
			"restic":      "Backups need restic, which is in the repository EPEL.",
		}}
	case is("fedora"):
		return system{command: "dnf install"}
	case is("suse"):
		return system{command: "zypper install", names: map[string]string{"btrfs-progs": "btrfsprogs"}}
	case is("arch"):
		return system{command: "pacman -S", names: map[string]string{"systemd-resolved": "systemd"}}
	}
	return system{}
}

// Advice returns lines that say what the machine with the given root directory lacks, and how to install it. It
// returns "" if the machine has all.
func Advice(root fs.FS) string {
	s := systemOf(root)
	var purposes, packages, notes []string
	for _, n := range needs {
		switch name, note := cmp.Or(s.names[n.name], n.name), s.lacks[n.name]; {
		case has(root, n.files):
		case note != "":
			notes = append(notes, note+"\n")
		default:
			purposes = append(purposes, n.purpose)
			packages = append(packages, name)
		}
	}
	text := strings.Join(slices.Compact(notes), "")
	if packages == nil {
		return text
	}
	text += "This machine lacks the programs for: " + strings.Join(purposes, ", ") + ". "
	slices.Sort(packages)
	list := strings.Join(slices.Compact(packages), " ")
	if s.command == "" {
		return text + "If you need them, install: " + list + "\n"
	}
	return text + "To install them, run:\n    " + s.command + " " + list + "\n"
}

func has(root fs.FS, patterns string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		found, _ := fs.Glob(root, pattern) // the patterns are valid
		return found != nil
	})
}

var assignment = regexp.MustCompile(`(?m)^(\w+)=["']?([^"'\n]*)`)

// osRelease returns the variables of os-release(5).
func osRelease(root fs.FS) map[string]string {
	text, err := fs.ReadFile(root, "etc/os-release")
	if err != nil {
		text, _ = fs.ReadFile(root, "usr/lib/os-release") // without both, the distribution is unknown
	}
	vars := map[string]string{}
	for _, m := range assignment.FindAllStringSubmatch(string(text), -1) {
		vars[m[1]] = m[2]
	}
	return vars
}
