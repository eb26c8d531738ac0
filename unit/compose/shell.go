package compose

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
)

// environment has the variables of a project. Invocation.Env wins over the shell, and the shell over .env.
//
// A variable is open if the shell decides its value, by having it or by lacking it. The next shell may decide
// otherwise, so a plan refuses to let an open variable change the name or the data of a project that runs.
type environment struct {
	given, written, shell map[string]string // from Invocation.Env, .env and Invocation.Shell

	variables map[string]string   // what the loader sees: the values for given, written and taken
	overrides map[string]bool     // the variables whose value is not that of .env
	places    map[string]string   // of the variables of .env: ".env: line 3"
	taken     []string            // the variables of the shell that the project has used
	derived   map[string]bool     // the variables of .env whose values contain open ones
	open      map[string][]string // the open and the overriding variables, by the text that they have given

	formulas   map[string]formula // the lines of .env
	ofIncludes map[string]string  // the variables that the loader has found for included files
}

const projectVariable = "COMPOSE_PROJECT_NAME"

func newEnvironment(i Invocation, folder string) (environment, error) {
	e := environment{given: map[string]string{}, shell: map[string]string{}, open: map[string][]string{}}
	for _, entry := range i.Shell {
		if name, value, ok := strings.Cut(entry, "="); ok {
			e.shell[name] = value
		}
	}
	if _, ok := e.shell["PWD"]; ok && len(i.Files) == 0 { // Compose would run in the folder
		e.shell["PWD"] = filepath.ToSlash(folder)
	}
	for _, entry := range i.Env {
		name, value, hasValue := strings.Cut(entry, "=")
		if !variableName().MatchString(name) {
			return e, flagtext.Errorf("{Invocation.Env|--env} takes NAME or NAME=VALUE, with a name of letters, digits and _")
		}
		if !hasValue {
			value, hasValue = e.shell[name]
		}
		if !hasValue {
			return e, flagtext.Errorf("{Invocation.Env|--env} %s: the shell has no such variable: export it, or write %[1]s=VALUE", name)
		}
		e.given[name] = value
	}
	return e, nil
}

var (
	variableName = lazy.Regexp(`^[\w.-]+$`)
	definition   = lazy.Regexp(`(?m)^\x{FEFF}?[ \t]*(?:export[ \t]+)?([\w.-]+)[ \t]*[=:](.*)`)
	mention      = lazy.Regexp(`\$\{?(\w+)`)
)

// readVariables reads .env. A line such as TAG=${TAG:-1} asks the shell.
func (s *sources) readVariables() (err error) {
	s.variables = maps.Collect(maps.All(s.given))
	s.overrides = map[string]bool{}
	s.places = map[string]string{}
	text, err := s.readDotEnv()
	if err != nil {
		return err
	}
	s.formulas = readFormulas(s.dotEnv(), text)
	s.ofIncludes = map[string]string{}
	isOwn := map[string]bool{}
	for _, at := range definition().FindAllSubmatchIndex(text, -1) {
		name, value := string(text[at[2]:at[3]]), string(text[at[4]:at[5]])
		isOwn[name] = isOwn[name] || !slices.Contains(mentionedIn(value), name)
		s.places[name] = fmt.Sprintf("%s: line %d", s.dotEnv(), 1+bytes.Count(text[:at[2]], []byte("\n")))
	}
	parse := func(lookup dotenv.LookupFn) (map[string]string, error) {
		return dotenv.ParseWithLookup(bytes.NewReader(text), lookup)
	}
	ownFirst := func(outside dotenv.LookupFn) dotenv.LookupFn {
		return func(name string) (string, bool) {
			if value, ok := s.given[name]; ok || isOwn[name] {
				return value, ok
			}
			return outside(name)
		}
	}
	if s.written, err = parse(ownFirst(s.variable)); err != nil {
		return faultAt(s.dotEnv(), 0, err)
	}
	inOtherShell, _ := parse(ownFirst(func(string) (string, bool) { return "\x01", true })) // the text is valid
	s.derived = map[string]bool{}
	for name, value := range inOtherShell {
		s.derived[name] = value != s.written[name]
	}
	inThisShell, err := parse(func(name string) (string, bool) {
		value, isSet := s.fromCaller(name)
		if _, isGiven := s.given[name]; isSet && !isGiven && value != s.written[name] {
			s.taken = distinct.Append(s.taken, name)
		}
		return value, isSet
	})
	if err != nil {
		return faultAt(s.dotEnv(), 0, err)
	}
	for name, value := range inThisShell {
		if preferred, ok := s.fromCaller(name); ok {
			value = preferred
		}
		s.variables[name] = value
		s.overrides[name] = value != s.written[name]
	}
	return nil
}

// mentionedIn returns the variables of a text.
func mentionedIn(text string) (names []string) {
	for _, m := range mention().FindAllStringSubmatch(text, -1) {
		names = distinct.Append(names, m[1])
	}
	return names
}

// fromCaller returns the value that a flag or the shell gives to a variable.
func (e *environment) fromCaller(name string) (value string, isSet bool) {
	if value, isSet = e.given[name]; !isSet {
		value, isSet = e.shell[name]
	}
	return value, isSet
}

// dotEnv returns the name of the file with the variables of the project.
func (s *sources) dotEnv() string { return cmp.Or(s.invocation.EnvFile, ".env") }

// readDotEnv returns no text for a folder without .env.
func (s *sources) readDotEnv() ([]byte, error) {
	if named := s.invocation.EnvFile; named != "" {
		if _, err := os.Stat(named); err != nil {
			return nil, flagtext.Errorf("{Invocation.EnvFile|--env-file}: %w", err)
		}
		file, err := filepath.Abs(named)
		if err != nil {
			return nil, err
		}
		return s.readEnvFile(filepath.ToSlash(file))
	}
	if info, err := fs.Stat(s.dir, ".env"); errors.Is(err, fs.ErrNotExist) || err == nil && info.IsDir() {
		return nil, nil
	}
	return s.readEnvFile(".env")
}

// variable returns the value of a variable that the project uses.
func (s *sources) variable(name string) (value string, isSet bool) {
	inShell, hasShell := s.shell[name]
	_, isGiven := s.given[name]
	value, isSet = s.variables[name]
	if isGiven || !hasShell || isSet && !s.overrides[name] {
		return value, isSet
	}
	s.variables[name] = inShell
	s.taken = distinct.Append(s.taken, name)
	return inShell, true
}

func (s *sources) valueOf(name string) string {
	value, _ := s.variable(name) // unset is empty
	return value
}

func (e *environment) isOpen(name string) bool {
	_, isGiven := e.given[name]
	_, isWritten := e.written[name]
	return !isGiven && (!isWritten || e.derived[name] || e.overrides[name])
}

// substitute replaces the variables of a text. inLoader also knows the .env of an included file.
func (s *sources) substitute(text string, inLoader template.Mapping) (string, error) {
	var open []string
	result, err := template.Substitute(text, func(name string) (string, bool) {
		_, isOurs := s.variables[name]
		value, isSet := inLoader(name)
		inShell, hasShell := s.shell[name]
		if isSet && !isOurs {
			s.ofIncludes[name] = value
		}
		switch {
		case !isSet, isOurs && name != projectVariable:
		case name == projectVariable, !hasShell, inShell == value:
			return value, true
		default:
			s.overrides[name] = true
		}
		if s.isOpen(name) || s.overrides[name] {
			open = append(open, name)
		}
		return s.variable(name)
	})
	if open != nil && result != "" {
		s.open[result] = distinct.Append(s.open[result], open...)
	}
	return result, err
}

// takeNamedVariables takes the variables that a file names without a $, as in environment: [API_TOKEN].
func (s *sources) takeNamedVariables() {
	for _, d := range s.documents {
		for _, service := range pairs(child(d.root, "services")) {
			s.takeKeysWithoutValue(child(service[1], "environment"))
			s.takeKeysWithoutValue(child(child(service[1], "build"), "args"))
		}
		for _, pair := range slices.Concat(pairs(child(d.root, "secrets")), pairs(child(d.root, "configs"))) {
			if n := child(pair[1], "environment"); n != nil {
				s.variable(n.Value)
			}
		}
	}
}

func (s *sources) takeKeysWithoutValue(n *yaml.Node) {
	for _, pair := range pairs(n) {
		if pair[1].ShortTag() == "!!null" {
			s.variable(pair[0].Value)
		}
	}
	for _, item := range items(n) {
		if item.Kind == yaml.ScalarNode && !strings.Contains(item.Value, "=") {
			s.variable(item.Value)
		}
	}
}

// localPath replaces ~ in a path. A path from ${PWD} into the folder becomes relative, because the machines do not
// have the folder at that place.
func (s *sources) localPath(name string) string {
	if name == "~" || strings.HasPrefix(name, "~/") {
		if home := s.valueOf("HOME"); home != "" {
			name = path.Join(filepath.ToSlash(home), name[1:])
		}
	}
	if slices.Contains(s.taken, "PWD") {
		return s.insideFolder(name)
	}
	return name
}

// insideFolder returns an absolute path that lies in the folder as a relative one, and other paths unchanged.
func (s *sources) insideFolder(name string) string {
	inside, err := filepath.Rel(s.path, filepath.FromSlash(name))
	if err != nil || !filepath.IsLocal(inside) {
		return name
	}
	return "./" + filepath.ToSlash(inside)
}

// resolvePaths applies localPath to the mounts and configs of a project.
func (s *sources) resolvePaths(project *types.Project) {
	for _, name := range project.ServiceNames() {
		for i, v := range project.Services[name].Volumes {
			if v.Type == types.VolumeTypeBind {
				project.Services[name].Volumes[i].Source = s.localPath(v.Source)
			}
		}
	}
	for key, config := range project.Configs {
		config.File = s.localPath(config.File)
		project.Configs[key] = config
	}
}

// openMounts returns the open and the overriding variables that decide the mounts of a service, by the path in the container.
func (s *sources) openMounts(project *types.Project, c types.ServiceConfig) map[string][]string {
	mounts := map[string][]string{}
	for _, v := range c.Volumes {
		named := project.Volumes[v.Source]
		for _, text := range slices.Sorted(maps.Keys(s.open)) {
			isSource := v.Type == types.VolumeTypeBind && strings.HasSuffix(path.Clean(v.Source), path.Clean(text))
			isEntry := strings.Contains(text+":", ":"+v.Target+":")
			isFile := slices.ContainsFunc(s.documents, func(d document) bool { return d.file == path.Clean(text) }) // of include or extends
			if isSource || isEntry || isFile || slices.Contains([]string{v.Source, v.Target, named.Name, named.DriverOpts["device"]}, text) {
				mounts[v.Target] = distinct.Append(mounts[v.Target], s.open[text]...)
			}
		}
		if strings.HasPrefix(v.Source, "~") && (s.isOpen("HOME") || s.overrides["HOME"]) {
			mounts[v.Target] = distinct.Append(mounts[v.Target], "HOME")
		}
	}
	return mounts
}

// nameWithoutShell returns the name that the project has in a shell without variables.
func (s *sources) nameWithoutShell() string {
	plain := &sources{dir: s.dir, path: s.path, invocation: s.invocation}
	plain.given, plain.open = s.given, map[string][]string{}
	defer (&loaderLog{sources: plain}).capture()()
	_ = plain.readFiles() // the files that can be read count
	stated := ""
	for _, d := range plain.documents {
		if n := child(d.root, "name"); n != nil && slices.Contains(plain.names, d.file) {
			stated, _ = template.Substitute(n.Value, plain.variable) // a required variable gives no name
		}
	}
	return cmp.Or(plain.variables[projectVariable], loader.NormalizeProjectName(stated), loader.NormalizeProjectName(filepath.Base(s.path)))
}

// nameVariables returns the variables through which a shell can name the project. It gives the place of name: to
// those that have none.
func (s *sources) nameVariables(described map[string]composefile.Variable) (names []string) {
	for _, d := range s.documents {
		if n := child(d.root, "name"); n != nil && slices.Contains(s.names, d.file) {
			names = mentionedIn(n.Value)
			for _, name := range names {
				v := described[name]
				v.Place = cmp.Or(s.places[name], fmt.Sprintf("%s: line %d", d.file, n.Line))
				described[name] = v
			}
		}
	}
	if names == nil || cmp.Or(s.shell[projectVariable], s.written[projectVariable]) != "" {
		return []string{projectVariable}
	}
	return names
}

// describeShell returns what the shell has decided about a loaded project.
func (t *translator) describeShell(hasName bool) composefile.Shell {
	shell := composefile.Shell{Mounts: map[string]map[string][]string{}, Variables: map[string]composefile.Variable{}}
	for name := range t.variables {
		_, isGiven := t.given[name]
		shell.Variables[name] = composefile.Variable{Place: t.places[name], IsStated: isGiven, Overrides: t.overrides[name]}
	}
	if _, isGiven := t.given[projectVariable]; !hasName && !isGiven {
		shell.PlainName = t.nameWithoutShell()
		shell.NamedBy = t.nameVariables(shell.Variables)
	}
	shell.MayChooseFiles = len(t.invocation.Files) == 0 && !shell.Variables[composefile.FileVariable].IsStated
	shell.HasChosenFiles = shell.MayChooseFiles && t.isOpen(composefile.FileVariable) && t.variables[composefile.FileVariable] != ""
	for _, name := range t.project.ServiceNames() {
		for i := range t.replicas(name) {
			shell.Mounts[t.replicaStem(name, i+1)+".container"] = t.mounts[name]
		}
	}
	return shell
}
