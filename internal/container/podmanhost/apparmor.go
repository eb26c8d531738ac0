package podmanhost

import (
	"io/fs"
	"regexp"
	"slices"
)

// This file finds a fault of Podman under AppArmor 4.
//
// AppArmor 4 has a profile for crun. If a container has no-new-privileges, crun stacks the container's profile on its
// own. Podman's profile allows no signals to that stack. So a process in the container cannot signal its children or
// itself, and an init process cannot pass SIGTERM on.

// A machine with the fault has the fact "apparmor=blocks-signals".
const (
	AppArmorFact   = "apparmor"
	AppArmorBlocks = "blocks-signals"
)

var (
	// runtimeProfile matches the profiles that crun can have. It inherits Podman's.
	runtimeProfile = regexp.MustCompile(`(?m)^(crun|podman) \(`)
	// allowsStack matches the rule from the manual.
	allowsStack = regexp.MustCompile(`(?m)^\s*signal\b.*//&`)
)

// AppArmorBlocksSignals reports whether the machine with the given root directory has the fault.
func AppArmorBlocksSignals(root fs.FS) bool {
	if _, err := fs.Stat(root, "usr/bin/crun"); err != nil {
		return false
	}
	loaded, _ := fs.ReadFile(root, "sys/kernel/security/apparmor/profiles") // missing without AppArmor
	if !runtimeProfile.Match(loaded) {
		return false
	}
	additions, _ := fs.Glob(root, "etc/apparmor.d/abstractions/base.d/*") // the pattern is valid
	return !slices.ContainsFunc(additions, func(name string) bool {
		text, _ := fs.ReadFile(root, name) // an unreadable file has no rule
		return allowsStack.Match(text)
	})
}
