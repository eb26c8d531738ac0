package buildcontext

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

var (
	// baseName matches the image or the stage after FROM, and in --from=.
	baseName  = lazy.Regexp(`(?im)(?:^\x{FEFF}?\s*FROM\s+(?:--\S+\s+)*|\s--from=)(\S+)`)
	stageName = lazy.Regexp(`(?im)^\x{FEFF}?\s*FROM\s.*[ \t]AS[ \t]+(\S+)`)
)

// Bases returns the names of the images that a Dockerfile begins with or copies from. It replaces no variables.
func Bases(dockerfile string) (names []string) {
	stages := map[string]int{} // the end of the line that defines each
	for _, m := range slices.Backward(stageName().FindAllStringSubmatchIndex(dockerfile, -1)) {
		stages[strings.ToLower(dockerfile[m[2]:m[3]])] = m[1]
	}
	for _, m := range baseName().FindAllStringSubmatchIndex(dockerfile, -1) {
		name := dockerfile[m[2]:m[3]]
		definedAt, isStage := stages[strings.ToLower(name)]
		meansStage := isStage && definedAt <= m[2]
		if !meansStage && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
