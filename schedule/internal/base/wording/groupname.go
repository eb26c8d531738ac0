package wording

import (
	"fmt"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// maxOthers is the number of further volumes that a name lists.
const maxOthers = 4

// GroupName returns a text such as "rows", or "rows (with pages, uploads)". A group has at least one volume.
// Commands take the first volume for its whole group, but a reader also needs to know that a message covers the others.
func GroupName(volumes []unit.Volume) string {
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
