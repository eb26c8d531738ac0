package bundle

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
)

// Split unpacks a .quadlets file: several Quadlet files, separated by "---" lines. Each part names
// itself in a comment, such as "# FileName=web" for web.container.
//
// The root of the returned file system lists only the parts. The files of dir can still be opened
// by name, so that the parts can refer to them.
func Split(dir fs.FS, name string) (fs.FS, error) {
	sources, err := split(dir, name)
	if err != nil {
		return nil, err
	}
	parts, errs := map[string]string{}, map[string]error{}
	for _, s := range sources {
		if parts[s.Name] != "" {
			return nil, faultAt(name, 0, fmt.Errorf("two parts are called %s", s.Name))
		}
		parts[s.Name], errs[s.Name] = s.text, s.err
	}
	return layers{splitFile{bundlefile.MapFS(parts), errs}, dir}, nil
}

// splitFile has the parts of a .quadlets file.
type splitFile struct {
	fstest.MapFS
	errs map[string]error // by part, with the name and the line of the whole file
}

var separator = regexp.MustCompile(`\n---[ \t]*\n`)

func split(dir fs.FS, name string) (parts []*source, err error) {
	text, err := infolder.Read(dir, name)
	if err != nil {
		return nil, err
	}
	line := 0
	unix := usertext.Normalize(string(text))
	for _, part := range separator.Split("\n"+unix, -1) {
		fault := func(reason string) error {
			first := max(line, 1)
			return &unit.FileError{File: name, Line: first, Err: fmt.Errorf("%s: part at line %d: %s", name, first, reason)}
		}
		file, suffix := partName(part)
		if file == "" {
			return nil, fault(`the comment "# FileName=NAME" is missing`)
		}
		if !fs.ValidPath(file) || strings.Contains(file, "/") || file[0] == '.' {
			return nil, fault(fmt.Sprintf("%q cannot be the name of a unit", file))
		}
		if suffix == "" {
			return nil, fault("no section such as [Container]")
		}
		s := &source{Source: Source{Name: file + suffix, Path: name}, text: part}
		s.parse((strings.Repeat("\n", line) + part)[1:]) // with the line numbers of the whole file
		parts = append(parts, s)
		line += strings.Count(part, "\n") + 2
	}
	return parts, nil
}

// partName returns the file name for one part of a .quadlets file: "web" from "# FileName=web", and
// ".container" from [Container]. A result is empty if its line is missing.
func partName(part string) (name, suffix string) {
	for line := range strings.Lines(part) {
		line = strings.TrimSpace(line)
		comment, isComment := strings.CutPrefix(line, "#")
		if value, ok := strings.CutPrefix(strings.TrimSpace(comment), "FileName="); isComment && ok {
			name = strings.TrimSpace(value)
		}
		section := strings.TrimSuffix(strings.TrimPrefix(line, "["), "]")
		if s := "." + strings.ToLower(section); line == "["+section+"]" && unit.Name(s).IsQuadlet() {
			suffix = s
		}
	}
	return name, suffix
}

// layers overlays two file systems. A file in the first hides the file of that name in the second.
type layers [2]fs.FS

// Open implements [fs.FS].
func (l layers) Open(name string) (fs.File, error) {
	f, err := l[0].Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return l[1].Open(name)
	}
	return f, err
}

// ReadLink implements [fs.ReadLinkFS].
func (l layers) ReadLink(name string) (string, error) {
	if _, err := fs.Lstat(l[0], name); err == nil {
		return fs.ReadLink(l[0], name)
	}
	return fs.ReadLink(l[1], name)
}

// Lstat implements [fs.ReadLinkFS].
func (l layers) Lstat(name string) (fs.FileInfo, error) {
	if info, err := fs.Lstat(l[0], name); err == nil {
		return info, nil
	}
	return fs.Lstat(l[1], name)
}
