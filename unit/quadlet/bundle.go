package quadlet

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/unit"
)

// maxBundle is the maximum size in bytes of all files that a unit refers to.
const maxBundle = 1 << 20

// Bundle reads a Quadlet file and all files that it refers to, and returns them as
// one unit file. See [unit.File.WithFiles]. These files are added:
//
//   - volumes, networks, images and builds that a file names, for example data.volume
//   - the containers of a pod: all .container files in dir with Pod= and its name
//   - files and directories with relative paths, for example EnvironmentFile=web.env
//   - the drop-ins of each file, for example web.container.d/ports.conf
//
// An error names the file and the line that refers to a missing file.
func Bundle(dir fs.FS, name string) (*unit.File, error) {
	b := bundler{dir: dir, root: name, files: map[string]string{}}
	text, err := fs.ReadFile(dir, name)
	if err != nil {
		return nil, err
	}
	if f, err := unit.Parse(text); err == nil {
		_, b.contained = f.SplitFiles() // if the file is itself a bundle, for example from fleetctl cat
		b.dir = layers{dir, mapFS(b.contained)}
	}
	main, err := b.add(name, text)
	if err != nil {
		return nil, err
	}
	main, _ = main.SplitFiles()
	if pod := main.Value("Container", "Pod"); pod != "" {
		return nil, fmt.Errorf("%s belongs to the pod %s: use %s instead", name, pod, pod)
	}
	if path.Ext(name) == ".pod" {
		if err := b.addMembers(); err != nil {
			return nil, err
		}
	}
	delete(b.files, name)
	return main.WithFiles(b.files)
}

// bundler collects the files of one bundle.
type bundler struct {
	dir       fs.FS
	root      string            // name of the file that the user has named
	contained map[string]string // files that root already contained
	files     map[string]string // texts by name
	size      int
}

// add adds a Quadlet file and everything that it refers to.
func (b *bundler) add(name string, text []byte) (*unit.File, error) {
	if err := b.addText(name, text); err != nil {
		return nil, err
	}
	f, err := unit.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for i, o := range f.Options() {
		for _, ref := range references(o) {
			if err := b.addReference(ref); err != nil {
				return nil, fmt.Errorf("%s: line %d: %s=%s: %w", name, f.Line(i), o.Name, o.Value, err)
			}
		}
	}
	if _, err := fs.Stat(b.dir, name+".d"); err == nil {
		return f, b.addPath(name + ".d")
	}
	return f, nil
}

func (b *bundler) addText(name string, text []byte) error {
	b.files[name] = string(text)
	if b.size += len(text); b.size > maxBundle {
		return fmt.Errorf("the files of %s are larger than %d bytes: use a volume or an image for large files", b.root, maxBundle)
	}
	return nil
}

func (b *bundler) addReference(ref string) error {
	if _, done := b.files[ref]; done {
		return nil
	}
	if !unit.Name(ref).IsQuadlet() {
		return b.addPath(ref)
	}
	text, err := fs.ReadFile(b.dir, ref)
	if template := unit.Name(ref).Template(); errors.Is(err, fs.ErrNotExist) && template != "" {
		return b.addReference(template)
	}
	if err != nil {
		return reason(ref, err)
	}
	_, err = b.add(ref, text)
	return err
}

// reason shortens an fs.ErrNotExist to "file NAME does not exist". Other errors stay unchanged.
func reason(name string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("file %s does not exist", name)
	}
	return err
}

// addPath adds a file, or all files of a directory.
func (b *bundler) addPath(name string) error {
	name = path.Clean(name)
	if !fs.ValidPath(name) {
		return errors.New("a relative path must not leave the directory of the file")
	}
	return fs.WalkDir(b.dir, name, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return reason(file, err)
		}
		if entry.IsDir() {
			return nil
		}
		text, err := fs.ReadFile(b.dir, file)
		if err != nil {
			return err
		}
		return b.addText(file, text)
	})
}

// addMembers adds the containers of the pod.
func (b *bundler) addMembers() error {
	names, err := fs.Glob(b.dir, "*.container")
	if err != nil {
		return err
	}
	names = slices.AppendSeq(names, maps.Keys(b.contained))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		text, err := fs.ReadFile(b.dir, name)
		if err != nil {
			return err
		}
		if !bytes.Contains(text, []byte(b.root)) {
			continue
		}
		f, err := unit.Parse(text)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if f.Value("Container", "Pod") == b.root {
			if _, err := b.add(name, text); err != nil {
				return err
			}
		}
	}
	return nil
}

// references returns the Quadlet files and the relative paths in the value of an
// option.
func references(o unit.Option) []string {
	if !slices.Contains([]string{"Container", "Pod", "Kube", "Volume", "Network", "Image", "Build"}, o.Section) {
		return nil
	}
	value, _, _ := strings.Cut(o.Value, ":")
	switch o.Name {
	case "Image", "Network":
		if unit.Name(value).IsQuadlet() {
			return []string{value}
		}
	case "Volume":
		if unit.Name(value).IsQuadlet() || strings.HasPrefix(value, ".") {
			return []string{value}
		}
	case "Mount":
		for part := range strings.SplitSeq(o.Value, ",") {
			key, source, _ := strings.Cut(part, "=")
			if (key == "source" || key == "src") && (unit.Name(source).IsQuadlet() || strings.HasPrefix(source, ".")) {
				return []string{source}
			}
		}
	case "EnvironmentFile", "Yaml", "ConfigMap", "File", "IgnoreFile":
		var paths []string
		for _, p := range strings.Fields(o.Value) {
			if !strings.HasPrefix(p, "/") && !strings.HasPrefix(p, "%") && !strings.Contains(p, "://") {
				paths = append(paths, p)
			}
		}
		return paths
	case "SetWorkingDirectory":
		if o.Value == "unit" {
			return []string{"."}
		}
	}
	return nil
}

// unknownKey is an error of Podman's generator, as [Runner.Load] reports it.
var unknownKey = regexp.MustCompile(`(\S+): (unsupported key '(.+)' in group '.*')`)

// AddLine inserts a line number into Podman's message about an unsupported key, as [Runner.Load]
// returns it. It finds the line by reading the Quadlet file from dir. Other texts stay unchanged.
func AddLine(dir fs.FS, text string) string {
	m := unknownKey.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	file, err := fs.ReadFile(dir, m[1])
	if err != nil {
		return text
	}
	number := 0
	for line := range strings.Lines(string(file)) {
		number++
		if key, _, _ := strings.Cut(line, "="); strings.TrimSpace(key) == m[3] {
			return strings.Replace(text, m[0], fmt.Sprintf("%s: line %d: %s", m[1], number, m[2]), 1)
		}
	}
	return text
}

// Units returns the names of the Quadlet files in dir that run by themselves: pods, .kube files, and
// containers that do not belong to a pod. Other files only run if one of these files refers to them.
func Units(dir fs.FS) ([]string, error) {
	names, err := fs.Glob(dir, "*")
	if err != nil {
		return nil, err
	}
	var units []string
	for _, name := range names {
		switch path.Ext(name) {
		case ".pod", ".kube":
			units = append(units, name)
		case ".container":
			text, err := fs.ReadFile(dir, name)
			if err != nil {
				return nil, err
			}
			f, err := unit.Parse(text)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			if f.Value("Container", "Pod") == "" {
				units = append(units, name)
			}
		}
	}
	return units, nil
}

// Split unpacks a .quadlets file: several Quadlet files, separated by "---" lines. Each part names
// itself in a comment, such as "# FileName=web" for web.container.
//
// The root of the returned file system lists only the parts. The files of dir can still be opened
// by name, so that the parts can refer to them.
func Split(dir fs.FS, name string) (fs.FS, error) {
	text, err := fs.ReadFile(dir, name)
	if err != nil {
		return nil, err
	}
	parts, line := map[string]string{}, 0
	for part := range strings.SplitSeq("\n"+string(text), "\n---\n") {
		where := fmt.Sprintf("%s: part at line %d", name, max(line, 1))
		file, suffix := partName(part)
		if file == "" {
			return nil, fmt.Errorf("%s: the comment \"# FileName=NAME\" is missing", where)
		}
		if suffix == "" {
			return nil, fmt.Errorf("%s: no section such as [Container]", where)
		}
		parts[file+suffix] = part
		line += strings.Count(part, "\n") + 2
	}
	return layers{mapFS(parts), dir}, nil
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

func mapFS(files map[string]string) fs.FS {
	dir := fstest.MapFS{}
	for name, text := range files {
		dir[name] = &fstest.MapFile{Data: []byte(text), Mode: 0o644}
	}
	return dir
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
