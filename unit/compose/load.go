package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"
	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
)

// load runs the loader of Compose. It adds the mistakes to s.errs that do not hinder a translation.
func (s *sources) load(ctx context.Context, name string) (project *types.Project, err error) {
	log := &loaderLog{sources: s, reading: s.dotEnv()}
	defer log.capture()()
	defer func() {
		if problem := recover(); problem != nil { // the loader trusts the types of some values
			project, err = nil, faultAt(s.names[0], 0, fmt.Errorf("the Compose loader has failed: %v", problem))
		}
	}()
	if err := s.readFiles(); err != nil {
		return nil, err
	}
	details := types.ConfigDetails{WorkingDir: s.path, Environment: s.variables}
	for _, name := range s.names {
		details.ConfigFiles = append(details.ConfigFiles, types.ConfigFile{Filename: filepath.Join(s.path, name)})
	}
	if s.author, err = os.Stat(details.ConfigFiles[0].Filename); err != nil {
		return nil, err
	}
	s.warnAboutOtherFiles()
	s.takeNamedVariables()

	if name == "" {
		name = s.valueOf(projectVariable)
	}
	profiles := strings.Fields(strings.ReplaceAll(s.valueOf("COMPOSE_PROFILES"), ",", " "))
	configure := func(o *loader.Options) {
		o.SetProjectName(cmp.Or(name, loader.NormalizeProjectName(filepath.Base(s.path))), name != "")
		o.Profiles = slices.Concat(profiles, s.profilesOf(s.invocation.Services))
		o.ResolvePaths, o.SkipResolveEnvironment, o.SkipResolveLabels, o.PruneUnnecessaryResources = false, true, true, true
		o.Interpolate.Substitute = log.substitute
	}
	log.reading = s.names[0]
	model, err := loader.LoadModelWithContext(ctx, details, configure)
	if err == nil {
		name, _ = model["name"].(string)
		project, err = loader.ModelToProject(model, loader.ToOptions(&details, []func(*loader.Options){configure}), details)
	}
	log.reportUnset(project)
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx) // no fault of a file
	}
	if err != nil {
		return nil, cmp.Or(errors.Join(s.errs...), s.locate(err)) // an empty value is the likely cause
	}
	if project = s.selectServices(project); len(project.Services) == 0 {
		return nil, faultAt(s.names[0], 0, errors.New("no service is enabled"))
	}
	s.checkKeys(namesInUse(project), model, "", nil)
	s.mounts = map[string]map[string][]string{}
	s.envFiles = map[string][]envFile{}
	for _, name := range project.ServiceNames() {
		log.reading = s.where("services", name, "env_file")
		project.Services[name] = s.withLabelFiles(s.withEnvFiles(project.Services[name]))
		s.mounts[name] = s.openMounts(project, project.Services[name])
	}
	s.resolvePaths(project)
	return project, nil
}

// readFiles reads .env and the Compose files.
func (s *sources) readFiles() error {
	s.extended = map[*yaml.Node]string{}
	if err := s.readVariables(); err != nil {
		return err
	}
	for _, file := range s.invocation.Files {
		abs, err := filepath.Abs(file)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(s.path, abs)
		if err != nil {
			return err
		}
		s.names = append(s.names, filepath.ToSlash(name))
	}
	if s.names == nil {
		if s.valueOf(composefile.FileVariable) != "" {
			s.variable("COMPOSE_PATH_SEPARATOR")
		}
		for _, name := range composefile.Merged(s.dir, s.variables) {
			s.names = append(s.names, path.Clean(s.insideFolder(name)))
		}
		if s.names == nil {
			return ErrNoFile
		}
		if path.Dir(s.names[0]) != "." {
			return flagtext.Errorf("COMPOSE_FILE begins with %s: apply the folder of that file, or name the files with {Invocation.Files|-f}", s.names[0])
		}
	}
	for _, name := range s.names {
		if err := s.read(name, "."); err != nil {
			return err
		}
	}
	return nil
}

// warnAboutOtherFiles leaves out the files that the user has clearly not meant.
func (s *sources) warnAboutOtherFiles() {
	main, overrides := composefile.Candidates(s.dir)
	if len(s.invocation.Files) > 0 && !slices.Contains(main, s.names[0]) {
		return
	}
	for _, name := range slices.Concat(main, overrides) {
		if !slices.ContainsFunc(s.documents, func(d document) bool { return d.file == name }) {
			s.warnings = append(s.warnings, name+": skipped: Compose reads only "+strings.Join(s.names, " and "))
		}
	}
}

// profilesOf returns the profiles of services, which Compose enables for a service on the command line.
func (s *sources) profilesOf(services []string) (profiles []string) {
	for _, d := range s.documents {
		for _, name := range services {
			for _, n := range items(child(child(child(d.root, "services"), name), "profiles")) {
				profiles = append(profiles, n.Value)
			}
		}
	}
	return profiles
}

// selectServices removes the services that Compose would not start, and names them.
func (s *sources) selectServices(project *types.Project) *types.Project {
	for _, name := range project.DisabledServiceNames() {
		s.warn([]string{"services", name, "profiles"}, "skipped: COMPOSE_PROFILES does not name its profile")
		s.disabled = append(s.disabled, name)
	}
	for _, name := range project.ServiceNames() {
		if service := project.Services[name]; service.GetScale() == 0 && slices.Contains(s.invocation.Services, name) {
			service.SetScale(1)
			project.Services[name] = service
		} else if service.GetScale() == 0 {
			s.warn([]string{"services", name}, "skipped: it has no replicas")
			s.idle = append(s.idle, name)
			project = project.WithServicesDisabled(name)
		}
	}
	return project
}

// withEnvFiles merges the files of env_file into the variables of a service.
func (s *sources) withEnvFiles(service types.ServiceConfig) types.ServiceConfig {
	at := []string{"services", service.Name, "env_file"}
	for i, f := range service.EnvFiles {
		name := path.Clean(s.insideFolder(s.localPath(filepath.ToSlash(f.Path))))
		text, err := s.readEnvFile(name)
		if err != nil && (bool(f.Required) || !errors.Is(err, fs.ErrNotExist)) {
			s.fail(at, "%w", err)
			return service
		}
		if f.Format == "" {
			s.takeVariablesOf(text)
		}
		s.envFiles[service.Name] = append(s.envFiles[service.Name], envFile{
			name:       name,
			text:       text,
			isRaw:      f.Format != "",
			isOptional: !bool(f.Required),
			isMissing:  err != nil,
		})
		service.EnvFiles[i].Path = s.onDisk(name)
	}
	alone, err := types.Project{Environment: s.variables, Services: types.Services{"": service}}.WithServicesEnvironmentResolved(true)
	if err != nil {
		s.fail(at, "%s", s.relative(err.Error()))
		return service
	}
	return alone.Services[""]
}

// readEnvFile refuses lines that end with CR alone. The parser would take them all as the value of the first.
func (s *sources) readEnvFile(name string) ([]byte, error) {
	read := s.readFile
	if s.isNamedEnvFile(name) {
		read = s.readOutside
	} else if err := s.checkInside(name); err != nil {
		return nil, flagtext.Errorf("%w: to allow that file, name it with {Invocation.EnvFile|--env-file}", err)
	}
	text, err := read(name)
	if lines := bytes.TrimSpace(text); bytes.ContainsRune(lines, '\r') && !bytes.ContainsRune(lines, '\n') {
		return nil, faultAt(name, 1, errors.New("the lines end with CR alone: save the file with LF or CRLF"))
	}
	return text, err
}

// isNamedEnvFile reports whether a path leads to Invocation.EnvFile.
func (s *sources) isNamedEnvFile(name string) bool {
	named, errNamed := os.Stat(s.invocation.EnvFile)
	file, errFile := os.Stat(s.onDisk(name))
	return errNamed == nil && errFile == nil && os.SameFile(named, file)
}

// takeVariablesOf takes the variables of the shell that an env file names. The loader parses the file afterwards,
// and reports its mistakes.
func (s *sources) takeVariablesOf(text []byte) {
	_, _ = dotenv.ParseWithLookup(bytes.NewReader(text), func(name string) (string, bool) { return cmp.Or(s.valueOf(name), "x"), true })
}

// withLabelFiles merges the files of label_file into the labels of a service.
func (s *sources) withLabelFiles(service types.ServiceConfig) types.ServiceConfig {
	labels := types.Labels{}
	for _, name := range service.LabelFiles {
		text, err := s.readFile(path.Clean(filepath.ToSlash(name)))
		more, errParse := dotenv.Parse(bytes.NewReader(text))
		if err := cmp.Or(err, errParse); err != nil {
			s.fail([]string{"services", service.Name, "label_file"}, "%v", err)
		}
		maps.Copy(labels, more)
	}
	maps.Copy(labels, service.Labels)
	service.Labels = labels
	return service
}

// onDisk returns the path on this computer for a path in a file of the project.
func (s *sources) onDisk(name string) string {
	file := filepath.FromSlash(name)
	if filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(s.path, file)
}

// readOutside reads a file that the user has named, and that may be anywhere.
func (s *sources) readOutside(name string) ([]byte, error) {
	file := s.onDisk(name)
	text, err := infolder.Read(os.DirFS(filepath.Dir(file)), filepath.Base(file))
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return text, err
}

func (s *sources) checkInside(name string) error {
	if !fs.ValidPath(name) || name[0] == '~' {
		return fmt.Errorf("%s is outside the folder", name)
	}
	return infolder.Check(s.dir, name)
}

// readFile reads a file that must be inside the folder.
func (s *sources) readFile(name string) ([]byte, error) {
	if err := s.checkInside(name); err != nil {
		return nil, err
	}
	text, err := infolder.Read(s.dir, name)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return text, err
}

// loaderLog turns the lines that the loader logs into warnings.
type loaderLog struct {
	*sources
	reading string              // the place of a line
	value   string              // the value whose variables the loader is replacing, or ""
	unset   map[string][]string // the unset variables of such values
}

// standardLogger guards the standard logger of logrus, which is the only one that the loader uses.
var standardLogger sync.Mutex

func (l *loaderLog) capture() (release func()) {
	standardLogger.Lock()
	logger := logrus.StandardLogger()
	out, level, hooks := logger.Out, logger.GetLevel(), logger.ReplaceHooks(logrus.LevelHooks{logrus.WarnLevel: {l}})
	logger.SetOutput(io.Discard)
	logger.SetLevel(logrus.WarnLevel)
	l.unset = map[string][]string{}
	return func() {
		logger.ReplaceHooks(hooks)
		logger.SetOutput(out)
		logger.SetLevel(level)
		standardLogger.Unlock()
	}
}

func (l *loaderLog) substitute(value string, variables template.Mapping) (string, error) {
	l.value = value
	defer func() { l.value = "" }()
	return l.sources.substitute(value, variables)
}

var unsetVariable = lazy.Regexp(`^The "(.*)" variable is not set`)

// Levels implements [logrus.Hook].
func (l *loaderLog) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

// Fire implements [logrus.Hook].
func (l *loaderLog) Fire(e *logrus.Entry) error {
	switch m := unsetVariable().FindStringSubmatch(e.Message); {
	case m != nil && l.value != "":
		l.unset[l.value] = distinct.Append(l.unset[l.value], m[1])
	case m != nil:
		l.warnings = distinct.Append(l.warnings, l.reading+": the variable "+m[1]+" is not set, so it is empty; put a value with $ into single quotes")
	case !strings.Contains(e.Message, "`version` is obsolete"):
		l.warnings = distinct.Append(l.warnings, l.reading+": "+l.relative(e.Message))
	}
	return nil
}

// reportUnset names each unset variable. In an image, a port or a path, an empty text would mean another one.
func (l *loaderLog) reportUnset(project *types.Project) {
	isVital := func(key string) bool {
		return slices.Contains([]string{"image", "ports", "volumes", "env_file", "context", "devices", "file"}, key)
	}
	for _, value := range slices.Sorted(maps.Keys(l.unset)) {
		names := strings.Join(l.unset[value], " and ")
		for _, at := range l.find(func(text string) bool { return text == value }) {
			keys := at
			if at[0] == "services" && len(at) > 2 {
				keys = at[2:]
			}
			switch {
			case project != nil && len(keys) < len(at) && project.Services[at[1]].Name == "": // the service is disabled
			case slices.ContainsFunc(keys, isVital) && !slices.Contains(keys, "environment"):
				l.fail(at, "the variable %s is not set: add it to .env, or export it", names)
			default:
				l.warn(at, "the variable %s is not set, so it is empty", names)
			}
		}
	}
}
