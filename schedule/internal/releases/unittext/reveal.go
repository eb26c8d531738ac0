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
	return diffTexts(textsOf(name, old), textsOf(name, next), func(_, was, is string) string { return strings.Join(changedLines(was, is), "") })
}

// diffTexts prints a header and the result of show for each label whose text differs.
func diffTexts(before, after map[string]string, show func(label, was, is string) string) string {
	all := maps.Clone(before)
	maps.Copy(all, after)
	var b strings.Builder
	for _, label := range slices.Sorted(maps.Keys(all)) {
		was, existed := before[label]
		is, exists := after[label]
		if was == is && existed == exists {
			continue
		}
		fmt.Fprintf(&b, "--- %s (cluster)\n+++ %[1]s\n", label)
		if !utf8.ValidString(was) || !utf8.ValidString(is) || strings.Contains(was+is, "\x00") {
			b.WriteString("The file differs, and is no text.\n")
			continue
		}
		b.WriteString(show(label, was, is))
	}
	return b.String()
}

// changedLines returns the lines of diff -u without its header, each with its line break.
func changedLines(was, is string) []string {
	const header = 3
	lines := slices.Collect(strings.Lines(string(diff.Diff("", []byte(was), "", []byte(is)))))
	return lines[min(header, len(lines)):]
}
