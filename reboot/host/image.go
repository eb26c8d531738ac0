//go:build linux

package host

import (
	"github.com/strakeproject/strake/reboot/internal/sysupdate"
	"github.com/strakeproject/strake/reboot/rollout"
)

// Image returns the operating system of this machine, for [rollout.Config]. It reports false unless the machine has
// booted Strake's image from a disk. systemd-sysupdate installs each version, which needs root.
func Image() (rollout.Image, bool) {
	image := sysupdate.Image{}
	if !image.IsInstalled() {
		return nil, false
	}
	return image, true
}
