package fleetctl

import (
	"io/fs"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/unit/quadlet"
)

// A .quadlets file contains several units. fleetctl treats it as a directory: the path of a unit in
// app.quadlets is app.quadlets/web.container.
const quadletsSuffix = ".quadlets"

// quadletDir returns the files of a directory or of a .quadlets file.
func quadletDir(path string) (fs.FS, error) {
	if filepath.Ext(path) == quadletsSuffix {
		return quadlet.Split(os.DirFS(filepath.Dir(path)), filepath.Base(path))
	}
	return os.DirFS(path), nil
}

// expandQuadlets replaces each .quadlets file in args with the paths of its units.
func expandQuadlets(args []string) ([]string, error) {
	var expanded []string
	for _, arg := range args {
		if filepath.Ext(arg) != quadletsSuffix {
			expanded = append(expanded, arg)
			continue
		}
		dir, err := quadletDir(arg)
		if err != nil {
			return nil, err
		}
		units, err := quadlet.Units(dir)
		if err != nil {
			return nil, err
		}
		for _, name := range units {
			expanded = append(expanded, filepath.Join(arg, name))
		}
	}
	return expanded, nil
}

// addLine adds the line number to an error of a Quadlet file, if the unit was uploaded from a file.
func (a *app) addLine(unit, text string) string {
	path, ok := a.files[unit]
	if !ok {
		return text
	}
	dir, err := quadletDir(filepath.Dir(path))
	if err != nil {
		return text
	}
	return quadlet.AddLine(dir, text)
}
