package page

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func applyPatch(last, steps string) string {
	var lines []string
	for step := range strings.SplitSeq(steps, "\n") {
		var first, count int
		if _, err := fmt.Sscanf(step, "=%d %d", &first, &count); err == nil {
			lines = append(lines, strings.Split(last, "\n")[first:first+count]...)
		} else {
			lines = append(lines, step[1:])
		}
	}
	return strings.Join(lines, "\n")
}

func TestAPatchGivesTheNextContent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringMatching(`[ab+=0 \n]{0,40}`)
		last, next := text.Draw(t, "last"), text.Draw(t, "next")
		if got := applyPatch(last, patch(last, next)); got != next {
			t.Errorf("from %q: got %q, want %q", last, got, next)
		}
	})
}

func TestAPatchGrowsWithTheChangeAndNotWithThePage(t *testing.T) {
	var last string
	for i := range 1000 {
		last += fmt.Sprintf("<tr>\n<td>unit %d</td>\n<td>working</td>\n</tr>\n", i)
	}
	next := strings.Replace(last, "unit 500</td>\n<td>working", "unit 500</td>\n<td>failed", 1)
	if got := patch(last, next); len(got) > 100 {
		t.Errorf("got a patch of %d bytes for one changed line:\n%s", len(got), got)
	}
}
