// Package groupname names a group of volumes in a message. Commands take the first volume for its whole group, but a
// reader also needs to know that the message covers the others.
package groupname

import (
	"fmt"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// maxOthers is the number of further volumes that a name lists.
const maxOthers = 4

// Of returns a text such as "rows", or "rows (with pages, uploads)". A group has at least one volume.
func Of(volumes []unit.Volume) string {
	var others []string
	for _, v := range volumes[1:] {
		others = append(others, v.Name)
	}
	switch {
	case len(others) == 0:
		return volumes[0].Name
	case len(others) > maxOthers:
		return fmt.Sprintf("%s (with %d other volumes)", volumes[0].Name, len(others))
	}
	return fmt.Sprintf("%s (with %s)", volumes[0].Name, strings.Join(others, ", "))
}
