package deploy

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/text/flagtext"
)

// ErrSkippedCompose means that the cluster runs the Compose file that a Folder has skipped. Edits of the file would
// have no effect, and Prune would destroy its services. Read the folder with package appdir.
var ErrSkippedCompose = errors.New("a service of the skipped Compose file")

// SkippedCompose is a Compose file beside the unit files of a Folder.
type SkippedCompose struct {
	File string
	// Has reports whether the file defines a unit. If it is nil, NewPlan goes by the name of the application.
	Has func(unit string) bool

	project string // the name that the files state, or ""
}

// projectName matches a plain name at the top level of a Compose file.
var projectName = lazy.Regexp(`(?m)^name:[ \t]+["']?([a-z0-9][a-z0-9_-]*)["']?\s*(#.*)?$`)

// findCompose returns the Compose file that Read does not translate, or nil.
func findCompose(dir fs.FS) *SkippedCompose {
	if _, ok := dir.(composefile.Translated); ok {
		return nil
	}
	variables := map[string]string{}
	if infolder.Check(dir, ".env") == nil {
		text, _ := infolder.Read(dir, ".env") // without it, the default names count
		parseEnvironment(strings.ReplaceAll("\n"+string(text), "\nexport ", "\n"), variables)
	}
	names := composefile.Merged(dir, variables)
	if len(names) == 0 {
		return nil
	}
	skipped := &SkippedCompose{File: names[0], project: variables["COMPOSE_PROJECT_NAME"]}
	for _, name := range slices.Backward(names) {
		text, _ := infolder.Read(dir, name) // without it, the name of the folder counts
		if stated := projectName().FindSubmatch(text); stated != nil && skipped.project == "" {
			skipped.project = string(stated[1])
		}
	}
	return skipped
}

// checkSkipped warns about a skipped Compose file, and fails if the cluster has one of its services.
func (c cluster) checkSkipped(f Folder, id identity) ([]Warning, error) {
	if f.Skipped == nil {
		return nil, nil
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		isService := composefile.IsService(c.units[name].File.Values("Container", "Label"))
		if isService && !f.has(name) && c.isFromSkipped(name, f, id) {
			return nil, flagtext.Errorf("%s is %w: {set Options.Compose of package appdir|add --compose, or --no-compose}", name, ErrSkippedCompose)
		}
	}
	const text = "skipped, because the folder has unit files: add --compose to run both, or --no-compose"
	return []Warning{{File: f.Skipped.File, Text: text}}, nil
}

// isFromSkipped reports whether a Compose service of the cluster may come from the skipped file.
func (c cluster) isFromSkipped(service string, f Folder, id identity) bool {
	application := c.applicationOf(service)
	isSibling := func(u Unit) bool { return c.applicationOf(u.Name) == application }
	switch {
	case f.Skipped.Has != nil && f.Skipped.Has(service):
		return true
	case application != "" && string(application) == f.Skipped.project:
		return true
	case application != "":
		return id.same[application] || id.hasOrigin(application) || slices.ContainsFunc(f.Units, isSibling)
	case f.Skipped.Has != nil:
		return false
	}
	return strings.HasPrefix(service, cmp.Or(f.Skipped.project, string(id.name))+"-") || slices.Contains(c.pruned, service)
}
