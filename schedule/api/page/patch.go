package page

import (
	"fmt"
	"strings"
)

// patch returns the steps that make the next content from the last one, for applyPatch in page.js. Each step is one line:
// "+TEXT" adds a new line, and "=FIRST COUNT" copies lines of the last content.
func patch(last, next string) string {
	old, wanted := strings.Split(last, "\n"), strings.Split(next, "\n")
	places := make(map[string]int, len(old))
	for i, line := range old {
		places[line] = i
	}
	var steps []string
	for len(wanted) > 0 {
		first, isOld := places[wanted[0]]
		count := 1
		for isOld && count < len(wanted) && first+count < len(old) && old[first+count] == wanted[count] {
			count++
		}
		if isOld {
			steps = append(steps, fmt.Sprintf("=%d %d", first, count))
		} else {
			steps = append(steps, "+"+wanted[0])
		}
		wanted = wanted[count:]
	}
	return strings.Join(steps, "\n")
}
