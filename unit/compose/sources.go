package compose

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/template"
	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/config/yamllimit"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/unit"
)

// sources are the files of a project. The loader forgets lines and reads any path, so sources keeps the
// syntax tree of each file, and checks the paths first. A key is named by its path: services, db, ports.
type sources struct {
	environment
	invocation Invocation

	dir       fs.FS
	path      string      // of dir; absolute
	names     []string    // the files that Compose merges
	author    fs.FileInfo // of the first
	documents []document  // of these files, and of the files that they include or extend

	included []string              // the files of include
	extended map[*yaml.Node]string // the files of extends, by their paths as written
	envFiles map[string][]envFile  // by service

	idle     []string                       // the services with no replicas
	disabled []string                       // the services of other profiles
	mounts   map[string]map[string][]string // by service, see openMounts

	warnings []string
	errs     []error
}

type document struct {
	file string
	root *yaml.Node
}

func (s *sources) warn(at []string, format string, args ...any) {
	s.warnings = distinct.Append(s.warnings, s.where(at...)+": "+fmt.Sprintf(format, args...))
}

func (s *sources) fail(at []string, format string, args ...any) {
	fault := s.faultAtKey(at, fmt.Errorf(format, args...))
	if !slices.ContainsFunc(s.errs, func(err error) bool { return err.Error() == fault.Error() }) {
		s.errs = append(s.errs, fault)
	}
}

// faultAtKey returns an error that begins with the result of where.
func (s *sources) faultAtKey(at []string, reason error) error {
	file, line := s.position(at)
	return &unit.FileError{File: file, Line: line, Err: fmt.Errorf("%s: %w", s.where(at...), reason)}
}

// faultAt returns an error that begins with a file, and with a line unless that is 0. The parser of YAML names its own line.
func faultAt(file string, line int, reason error) error {
	fault := &unit.FileError{File: file, Line: line, Err: fmt.Errorf("%s: %w", formatPosition(file, line), reason)}
	if syntax, ok := errors.AsType[*yaml.LoadError](reason); ok && line == 0 {
		fault.Line = syntax.Mark.Line
	}
	return fault
}

func formatPosition(file string, line int) string {
	if line == 0 {
		return file
	}
	return fmt.Sprintf("%s: line %d", file, line)
}

// read adds a file, and the files that it names. Their paths are relative to base.
func (s *sources) read(name, base string) error {
	if slices.ContainsFunc(s.documents, func(d document) bool { return d.file == name }) {
		return nil
	}
	read := s.readFile
	if len(s.invocation.Files) > 0 && slices.Contains(s.names, name) {
		read = s.readOutside
	}
	text, err := read(name)
	if err != nil {
		return err
	}
	if err := yamllimit.Check(text); err != nil {
		return faultAt(name, 0, err)
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var root yaml.Node
		var values any
		if err = decoder.Decode(&root); errors.Is(err, io.EOF) {
			return nil
		} else if err == nil {
			err = root.Decode(&values) // refuses the anchors that would lead lookup in a circle
		}
		if err != nil {
			return faultAt(name, 0, fmt.Errorf("%w%s", err, invisibleCause(text, err)))
		}
		s.documents = append(s.documents, document{name, root.Content[0]})
		if err := s.readReferences(document{name, root.Content[0]}, base); err != nil {
			return err
		}
	}
}

// bareSchedule matches a line of cron whose first sign has a meaning in YAML.
var bareSchedule = lazy.Regexp(`\bSchedule: +(@|\*[ /:-])`)

// invisibleCause explains a mistake in the syntax that an editor does not show. The parser may notice it a line later.
func invisibleCause(text []byte, err error) string {
	at, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return ""
	}
	for i, line := range strings.Split(string(text), "\n") {
		isNear := i+1 == at.Mark.Line || i+2 == at.Mark.Line
		switch {
		case isNear && strings.HasPrefix(strings.TrimLeft(line, " "), "\t"):
			return fmt.Sprintf(": line %d is indented with a tab, and YAML needs spaces", i+1)
		case isNear && bareSchedule().MatchString(line):
			return fmt.Sprintf(": line %d needs quotes around the value of Schedule", i+1)
		case isNear && strings.Contains(line, "\u00a0"):
			return fmt.Sprintf(": line %d has a no-break space, as text from a web page can", i+1)
		}
	}
	return ""
}

func (s *sources) readReferences(d document, base string) (err error) {
	follow := func(n *yaml.Node, read func(name string) error) {
		name, failed := template.Substitute(n.Value, func(key string) (string, bool) { return s.valueOf(key), true })
		switch {
		case failed != nil:
		case path.IsAbs(name) || strings.Contains(name, ":"):
			failed = fmt.Errorf("%s is outside the folder", name)
		case name != n.Value && !slices.Contains(s.names, d.file): // an included file may have its own .env
			failed = fmt.Errorf("%s: only the main file can have a variable here", n.Value)
		default:
			failed = read(path.Join(base, name))
		}
		if failed != nil && err == nil {
			err = faultAt(d.file, n.Line, failed)
		}
	}
	check := func(name string) error {
		_, err := s.readFile(name)
		return err
	}
	for _, item := range items(child(d.root, "include")) {
		files := items(child(item, "path"))
		if item.Kind == yaml.ScalarNode {
			files = items(item)
		}
		if n := child(item, "project_directory"); n != nil {
			return faultAt(d.file, n.Line, errors.New("include.project_directory: "+noMapping))
		}
		for _, n := range items(child(item, "env_file")) {
			follow(n, check)
		}
		first := ""
		for _, n := range files {
			follow(n, func(name string) error {
				if first == "" {
					first = path.Dir(name)
				}
				s.included = append(s.included, name)
				variables := check(path.Join(first, ".env"))
				if errors.Is(variables, fs.ErrNotExist) {
					variables = nil
				}
				return cmp.Or(s.read(name, first), variables)
			})
		}
	}
	for _, pair := range pairs(child(d.root, "services")) {
		if n := child(child(pair[1], "extends"), "file"); n != nil {
			follow(n, func(name string) error {
				s.extended[n] = name
				return s.read(name, path.Dir(name))
			})
		}
	}
	return err
}

func resolve(n *yaml.Node) *yaml.Node {
	if n != nil && n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// items returns the elements of a list, or a single value.
func items(n *yaml.Node) (all []*yaml.Node) {
	if n != nil && n.Kind != yaml.SequenceNode {
		return []*yaml.Node{n}
	}
	for i := 0; n != nil && i < len(n.Content); i++ {
		all = append(all, resolve(n.Content[i]))
	}
	return all
}

// pairs returns the keys and values of a mapping, those of "<<" last.
func pairs(n *yaml.Node) (own [][2]*yaml.Node) {
	var merged [][2]*yaml.Node
	for i := 0; n != nil && n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
		key, value := resolve(n.Content[i]), resolve(n.Content[i+1])
		if key.Value != "<<" {
			own = append(own, [2]*yaml.Node{key, value})
			continue
		}
		for _, other := range items(value) {
			merged = append(merged, pairs(other)...)
		}
	}
	return append(own, merged...)
}

// lookup returns the value of a key of a mapping, and the line of the key. In a list, it finds the first element
// that contains the text or has the key.
func lookup(n *yaml.Node, key string) (_ *yaml.Node, line int) {
	for _, item := range items(n) {
		if item != n && item.Kind == yaml.ScalarNode && strings.Contains(item.Value, key) {
			return item, item.Line
		}
		for _, pair := range pairs(item) {
			if pair[0].Value == key {
				return pair[1], pair[0].Line
			}
		}
	}
	return nil, 0
}

func child(n *yaml.Node, key string) *yaml.Node {
	value, _ := lookup(n, key)
	return value
}

// position returns the file and the line of a key. Of several files with the key, it takes the last.
func (s *sources) position(at []string) (file string, line int) {
	file, best := s.names[0], 1
	for _, d := range s.documents {
		for n, depth := d.root, 1; n != nil && depth <= len(at); depth++ {
			var found int
			if n, found = lookup(n, at[depth-1]); n != nil && (depth > best || depth == best && depth != 2) {
				file = d.file
				line = found
				best = depth
			}
		}
	}
	return file, line
}

// where returns "compose.yaml: line 7: service db: ports".
func (s *sources) where(at ...string) string {
	place := formatPosition(s.position(at))
	if len(at) > 1 && slices.Contains(collections, at[0]) {
		place, at = place+": "+strings.TrimSuffix(at[0], "s")+" "+at[1], at[2:]
	}
	if len(at) > 1 && strings.ContainsAny(at[len(at)-1], "/:$") { // the text of an element
		at = at[:len(at)-1]
	}
	return strings.TrimSuffix(place+": "+strings.Join(at, "."), ": ")
}

// find returns the paths of the values that a callback accepts. A value with an anchor counts once.
func (s *sources) find(accepts func(string) bool) (all [][]string) {
	var visit func(n *yaml.Node, at []string)
	visit = func(n *yaml.Node, at []string) {
		if n.Kind == yaml.ScalarNode && len(at) > 0 && accepts(n.Value) {
			all = append(all, at)
		}
		for i, next := range n.Content {
			switch {
			case n.Kind == yaml.MappingNode && i%2 == 1:
				visit(next, append(slices.Clip(at), n.Content[i-1].Value))
			case n.Kind == yaml.SequenceNode && next.Kind == yaml.ScalarNode:
				name, _, _ := strings.Cut(next.Value, "=") // the value of a variable may be a password
				visit(next, append(slices.Clip(at), name))
			case n.Kind == yaml.SequenceNode:
				visit(next, at)
			}
		}
	}
	for _, d := range s.documents {
		visit(d.root, nil)
	}
	return all
}

var (
	// keyInError matches how the loader names a key: services.db.ports, services[db].ports or service "db".
	keyInError    = lazy.Regexp(`\b(service|volume|network|secret|config)(?:s\.|s\[| ")([\w-]+(?:\]?\.[\w-]+)*)`)
	unknownKey    = lazy.Regexp(`additional properties '([^']+)'`)
	undefinedName = lazy.Regexp(` undefined (service|volume|network|secret|config) `)
	cycle         = lazy.Regexp(`dependency cycle detected: (\S+)`)
	validating    = lazy.Regexp(`^validating [^:]+: +`)
)

// locate adds the file and the line to an error of the loader.
func (s *sources) locate(err error) error {
	var at []string
	text := validating().ReplaceAllString(s.relative(err.Error()), "")
	if m := keyInError().FindStringSubmatch(text); m != nil {
		at = append([]string{m[1] + "s"}, strings.Split(strings.ReplaceAll(m[2], "]", ""), ".")...)
		if m := undefinedName().FindStringSubmatch(text); m != nil && len(at) == 2 {
			at = append(at, strings.Replace(m[1]+"s", "services", "depends_on", 1))
		}
	} else if m := cycle().FindStringSubmatch(text); m != nil {
		at = []string{"services", m[1], "depends_on"}
	} else if last := strings.Trim(text[strings.LastIndex(text, " ")+1:], `"`); len(last) > 2 {
		if found := s.find(func(value string) bool { return strings.Contains(value, last) }); len(found) == 1 {
			at = found[0]
		}
	}
	if m := unknownKey().FindStringSubmatch(text); m != nil {
		at, text = append(at, m[1]), "Compose has no such key"
	} else if strings.HasSuffix(text, " false schema") {
		text = "Compose has no such key"
	}
	return s.faultAtKey(at, errors.New(text))
}

// relative removes the path of the folder from a text.
func (s *sources) relative(text string) string {
	return strings.ReplaceAll(text, s.path+string(filepath.Separator), "")
}
