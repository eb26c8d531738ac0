package images

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// protectLabels returns a Dockerfile and flags with which each --label reaches the image unchanged.
//
// Podman quotes a label as Go does, and reads the result as a line LABEL. So it replaces $HOME, and a line break
// becomes \n. No escape prevents that, but Podman does not read the value of a variable again. So each such character
// becomes a build argument. Its name has the character, which keeps the cache right.
func protectLabels(dockerfile []byte, flags []string) ([]byte, []string) {
	arguments := map[string]rune{}
	target := ""
	flags = slices.Clone(flags)
	for i, flag := range flags {
		if stage, isTarget := strings.CutPrefix(flag, "--target="); isTarget {
			target = stage
		}
		if !strings.HasPrefix(flag, "--label=") {
			continue
		}
		var text strings.Builder
		for _, r := range flag {
			if strconv.IsPrint(r) && r != '$' && r != '\\' {
				text.WriteRune(r)
				continue
			}
			name := fmt.Sprintf("strake_character_%x", r)
			arguments[name] = r
			text.WriteString("${" + name + "}")
		}
		flags[i] = text.String()
	}
	lines := ""
	for _, name := range slices.Sorted(maps.Keys(arguments)) {
		lines += "\nARG " + name
		flags = append(flags, "--build-arg="+name+"="+string(arguments[name]))
	}
	return slices.Insert(slices.Clone(dockerfile), placeInStage(dockerfile, target), []byte(lines)...), flags
}

// placeInStage returns the end of a line in the stage that becomes the image.
func placeInStage(dockerfile []byte, target string) int {
	const gap = `(?:[ \t]|\\[ \t\r]*\n)+`
	from := regexp.MustCompile(`(?im)^\x{FEFF}?[ \t]*FROM(?:` + gap + `[^\s\\]+)+?` + gap + `AS` + gap + regexp.QuoteMeta(strings.ToValidUTF8(target, "")) + `[ \t\r]*$`)
	if at := from.FindIndex(dockerfile); at != nil && target != "" {
		return at[1]
	}
	return len(dockerfile)
}
