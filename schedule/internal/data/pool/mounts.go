//go:build linux

package pool

import (
	"os"
	"strings"
)

// Mount is a line of the kernel's table of mounts.
type Mount struct {
	// Source is the device. Root is the folder of its file system that appears at Point.
	Source, Root, Point string
	IsReadOnly          bool
}

var (
	escaper   = strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`)
	unescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
)

// Unescape decodes a path in that table, or in an fstab.
func Unescape(field string) string { return unescaper.Replace(field) }

// Escape is the reverse of Unescape.
func Escape(path string) string { return escaper.Replace(path) }

// Mounts returns the mounts that this process sees, oldest first.
func Mounts() (all []Mount) {
	table, _ := os.ReadFile("/proc/self/mountinfo") // without it, the change of a mount fails later
	for line := range strings.Lines(string(table)) {
		ofMount, ofSystem, _ := strings.Cut(line, " - ")
		fields := strings.Split(ofMount, " ")
		all = append(all, Mount{
			Source:     Unescape(strings.Split(ofSystem, " ")[1]),
			Root:       Unescape(fields[3]),
			Point:      Unescape(fields[4]),
			IsReadOnly: strings.HasPrefix(fields[5], "ro"),
		})
	}
	return all
}
