//go:build linux

package systemd

import (
	"regexp"

	"github.com/strakeproject/strake/unit"
)

// SetSlice puts the processes of the units into a slice, whatever their files say. That includes the commands of
// Enter. It applies to the units that Load writes afterwards, and changes no hash.
func (r *Runner) SetSlice(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slice = name
}

const sliceComment = "\n# Added by the Runner\n"

// addedSlice matches what textOf adds to a file.
var addedSlice = regexp.MustCompile(sliceComment + `\[\w+\]\nSlice=.*\n\z`)

// sectionWithSlice has the types of units that run programs of their own choice.
var sectionWithSlice = map[string]string{".service": "Service", ".socket": "Socket", ".mount": "Mount"}

// textOf returns the file that systemd gets for a unit.
func (r *Runner) textOf(u unit.Unit) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	section := sectionWithSlice[unit.Name(u.Name).Suffix()]
	if r.slice == "" || section == "" {
		return u.File.String()
	}
	return u.File.String() + sliceComment + "[" + section + "]\nSlice=" + r.slice + "\n"
}
