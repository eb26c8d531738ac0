package bundlefile

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/host/atomicfile"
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
	ModesSection = "X-Modes"
	modeFormat   = "%q %o %d:%d"
)

// Modes has the entries of ModesSection by name.
type Modes map[string]Mode

type Mode struct {
	Bits fs.FileMode // permissions and fs.ModeDir
	Owner
}

type Owner struct{ UID, GID int }

func DefaultMode(isDir bool) Mode {
	if isDir {
		return Mode{Bits: fs.ModeDir | 0o755}
	}
	return Mode{Bits: 0o644}
}

// Add lists a file. Two checkouts of a folder must give the same unit, so add ignores what depends on
// the user who made them: the author as the owner, and write permissions from the umask.
func (m Modes) Add(name string, info fs.FileInfo, author Owner, isEmptyDir bool) {
	next := DefaultMode(info.IsDir())
	if o := OwnerOf(info); o != author {
		next.Owner = o
	}
	if bits := info.Mode().Perm() | 0o200; bits != 0o200 && runtime.GOOS != "windows" {
		if (bits == 0o664 || bits == 0o775) && next.Owner == (Owner{}) {
			bits &^= 0o020
		}
		next.Bits = next.Bits.Type() | bits
	}
	if isEmptyDir || next != DefaultMode(info.IsDir()) {
		m[name] = next
	}
}

func (m Modes) Options() (options []podman.Option) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		key, v := "File", m[name]
		if v.Bits.IsDir() {
			key = "Directory"
		}
		options = append(options, podman.Option{Section: ModesSection, Name: key, Value: fmt.Sprintf(modeFormat, name, v.Bits.Perm(), v.UID, v.GID)})
	}
	return options
}

func ReadModes(f *unit.File) Modes {
	m := Modes{}
	for key, kind := range map[string]fs.FileMode{"File": 0, "Directory": fs.ModeDir} {
		for _, line := range f.Values(ModesSection, key) {
			name, v := "", Mode{}
			if _, err := fmt.Sscanf(line, modeFormat, &name, &v.Bits, &v.UID, &v.GID); err == nil {
				m[name] = Mode{kind | v.Bits.Perm(), v.Owner}
			}
		}
	}
	return m
}

// InlineFile returns the text and the mode of a file that a part brings itself.
func InlineFile(p podman.Part, name string) (text string, m Mode, ok bool) {
	for _, value := range p.Values(ModesSection, "Inline") {
		file, v := "", Mode{}
		if _, err := fmt.Sscanf(value, modeFormat, &file, &v.Bits, &v.UID, &v.GID); err == nil && file == name {
			m, ok = Mode{v.Bits.Perm(), v.Owner}, true
		}
	}
	var lines strings.Builder
	for _, value := range p.Values(ModesSection, "Line") {
		var file, line string
		if _, err := fmt.Sscanf(value, "%q %q", &file, &line); err == nil && file == name {
			lines.WriteString(line)
		}
	}
	return lines.String(), m, ok
}

// Filesystem returns the files of a bundle with their modes.
func (m Modes) Filesystem(files map[string]string) fstest.MapFS {
	dir := MapFS(files)
	for name, v := range m {
		dir[name] = &fstest.MapFile{Data: []byte(files[name]), Mode: v.Bits, Sys: v.Owner}
	}
	return dir
}

// Apply sets the mode of a file. Only root can set the owner.
func (m Mode) Apply(root *os.Root, name string) error {
	if m.setsOwner() {
		if err := root.Lchown(name, m.UID, m.GID); err != nil {
			return err
		}
	}
	return root.Chmod(name, m.Bits.Perm())
}

func (m Mode) setsOwner() bool { return m.Owner != (Owner{}) && os.Geteuid() == 0 }

// Options returns the options for replacing a file with this mode.
func (m Mode) Options() atomicfile.Options {
	o := atomicfile.Options{Mode: m.Bits.Perm()}
	if m.setsOwner() {
		o.Owner = &atomicfile.Owner{UID: m.UID, GID: m.GID}
	}
	return o
}
