package release

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

// Origin returns the release that has brought the files of another one. A rollback has the origin of its target, and a
// release without a new file has that of the release before. So a greater origin means a newer program.
func (h History) Origin(number int) int {
	for {
		switch e := h.Numbered(number); {
		case e.Number == 0:
			return number
		case e.Like != 0:
			number = e.Like
		case number > 1 && !bringsFiles(e.Release):
			number--
		default:
			return number
		}
	}
}

// LastOrigin returns the Origin of the last release that has succeeded, or 0.
func (h History) LastOrigin() int {
	for _, e := range slices.Backward(h.Entries) {
		if e.State == record.ReleaseSucceeded {
			return h.Origin(e.Number)
		}
	}
	return 0
}
