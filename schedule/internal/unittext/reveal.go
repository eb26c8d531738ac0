package unittext

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rogpeppe/go-internal/diff"

	"github.com/strakeproject/strake/unit"
)

// RevealingDiff is like Diff, but hides nothing. Show it only to an admin who has asked for it.
func RevealingDiff(name string, old, next *unit.File) string {
	before, after := textsOf(name, old), textsOf(name, next)
	labels := slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(after))
	slices.Sort(labels)
	var b strings.Builder
	for _, label := range slices.Compact(labels) {
		parts := strings.SplitAfterN(string(diff.Diff("", []byte(before[label]), "", []byte(after[label]))), "\n", 4)
		if len(parts) < 4 { // equal texts have not even a header
			continue
		}
		lines := parts[3]
		if !utf8.ValidString(lines) || strings.Contains(lines, "\x00") {
			lines = "The file differs, and is no text.\n"
		}
		fmt.Fprintf(&b, "--- %s (cluster)\n+++ %[1]s\n%s", label, lines)
	}
	return b.String()
}
