//go:build linux

package pool

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// IsDeleted reports whether the image is mounted, but has no name any more. The next boot then ends its data.
func (p *Pool) IsDeleted() bool {
	if exists(p.image()) || !IsMountPoint(p.Dir) {
		return false
	}
	loops, _ := filepath.Glob("/sys/block/loop*/loop/backing_file") // the pattern is valid
	return slices.ContainsFunc(loops, func(loop string) bool {
		name, _ := os.ReadFile(loop) // the device may be gone
		return strings.HasSuffix(string(name), p.image()+" (deleted)\n")
	})
}
