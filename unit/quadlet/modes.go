package quadlet

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// A bundle lists the mounted files that differ from the defaults, and its empty directories:
//
//	[X-Modes]
//	File="start.sh" 755 0:0
//	Directory="data" 700 999:999
//
// The defaults are 644 and 755. The owner 0:0 means the User= of the container. In a file of the folder,
// Create=./data in this section makes a missing ./data an empty directory. Such a file can also bring the text of a
// file that it mounts:
//
//	Inline="app.conf" 444 0:0
//	Line="app.conf" "the first line\n"
const (
	modesSection = "X-Modes"
	modeFormat   = "%q %o %d:%d"
)

// modes has the entries of modesSection by name.
type modes map[string]mode

type mode struct {
	bits fs.FileMode // permissions and fs.ModeDir
	owner
}

type owner struct{ uid, gid int }

func defaultMode(isDir bool) mode {
	if isDir {
		return mode{bits: fs.ModeDir | 0o755}
	}
	return mode{bits: 0o644}
}

// add lists a file. Two checkouts of a folder must give the same unit, so add ignores what depends on
// the user who made them: the author as the owner, and write permissions from the umask.
func (m modes) add(name string, info fs.FileInfo, author owner, isEmptyDir bool) {
	next := defaultMode(info.IsDir())
	if o := ownerOf(info); o != author {
		next.owner = o
	}
	if bits := info.Mode().Perm() | 0o200; bits != 0o200 && runtime.GOOS != "windows" {
		if (bits == 0o664 || bits == 0o775) && next.owner == (owner{}) {
			bits &^= 0o020
		}
		next.bits = next.bits.Type() | bits
	}
	if isEmptyDir || next != defaultMode(info.IsDir()) {
		m[name] = next
	}
}

func (m modes) options() (options []podman.Option) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		key, v := "File", m[name]
		if v.bits.IsDir() {
			key = "Directory"
		}
		options = append(options, podman.Option{Section: modesSection, Name: key, Value: fmt.Sprintf(modeFormat, name, v.bits.Perm(), v.uid, v.gid)})
	}
	return options
}

func readModes(f *unit.File) modes {
	m := modes{}
	for key, kind := range map[string]fs.FileMode{"File": 0, "Directory": fs.ModeDir} {
		for _, line := range f.Values(modesSection, key) {
			name, v := "", mode{}
			if _, err := fmt.Sscanf(line, modeFormat, &name, &v.bits, &v.uid, &v.gid); err == nil {
				m[name] = mode{kind | v.bits.Perm(), v.owner}
			}
		}
	}
	return m
}

// inlineFile returns the text and the mode of a file that a part brings itself.
func inlineFile(p podman.Part, name string) (text string, m mode, ok bool) {
	for _, value := range p.Values(modesSection, "Inline") {
		file, v := "", mode{}
		if _, err := fmt.Sscanf(value, modeFormat, &file, &v.bits, &v.uid, &v.gid); err == nil && file == name {
			m, ok = mode{v.bits.Perm(), v.owner}, true
		}
	}
	var lines strings.Builder
	for _, value := range p.Values(modesSection, "Line") {
		var file, line string
		if _, err := fmt.Sscanf(value, "%q %q", &file, &line); err == nil && file == name {
			lines.WriteString(line)
		}
	}
	return lines.String(), m, ok
}

// filesystem returns the files of a bundle with their modes.
func (m modes) filesystem(files map[string]string) fstest.MapFS {
	dir := mapFS(files)
	for name, v := range m {
		dir[name] = &fstest.MapFile{Data: []byte(files[name]), Mode: v.bits, Sys: v.owner}
	}
	return dir
}

// apply sets the mode of a file. Only root can set the owner.
func (m mode) apply(root *os.Root, name string) error {
	if m.setsOwner() {
		if err := root.Lchown(name, m.uid, m.gid); err != nil {
			return err
		}
	}
	return root.Chmod(name, m.bits.Perm())
}

func (m mode) setsOwner() bool { return m.owner != (owner{}) && os.Geteuid() == 0 }

// options returns the options for replacing a file with this mode.
func (m mode) options() atomicfile.Options {
	o := atomicfile.Options{Mode: m.bits.Perm(), Temp: ".new"}
	if m.setsOwner() {
		o.Owner = &atomicfile.Owner{UID: m.uid, GID: m.gid}
	}
	return o
}
