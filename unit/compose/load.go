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
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"

	"github.com/strakeproject/strake/internal/composefile"
	"github.com/strakeproject/strake/internal/distinct"
	"github.com/strakeproject/strake/internal/infolder"
)

// load runs the loader of Compose. It adds the mistakes to s.errs that do not hinder a translation.
func (s *sources) load(ctx context.Context, name string) (project *types.Project, err error) {
	log := &loaderLog{sources: s, reading: ".env"}
	defer log.capture()()
	defer func() {
		if problem := recover(); problem != nil { // the loader trusts the types of some values
			project, err = nil, fmt.Errorf("%s: the Compose loader has failed: %v", s.names[0], problem)
		}
	}()
	if err := s.readVariables(); err != nil {
		return nil, err
	}
	s.names = composefile.Merged(s.dir, s.variables)
	if s.names == nil {
		return nil, ErrNoFile
	}
	details := types.ConfigDetails{WorkingDir: s.path, Environment: s.variables}
	for _, name := range s.names {
		if err := s.read(name, "."); err != nil {
			return nil, err
		}
		details.ConfigFiles = append(details.ConfigFiles, types.ConfigFile{Filename: filepath.Join(s.path, name)})
	}
	if s.author, err = fs.Stat(s.dir, s.names[0]); err != nil {
		return nil, err
	}
	if path.Dir(s.names[0]) != "." {
		return nil, fmt.Errorf(".env: COMPOSE_FILE begins with %s: apply the folder of that file", s.names[0])
	}
	s.warnAboutOtherFiles()

	name = cmp.Or(name, s.variables["COMPOSE_PROJECT_NAME"])
	configure := func(o *loader.Options) {
		o.SetProjectName(cmp.Or(name, loader.NormalizeProjectName(filepath.Base(s.path))), name != "")
		o.Profiles = strings.Fields(strings.ReplaceAll(s.variables["COMPOSE_PROFILES"], ",", " "))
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
	if err != nil {
		return nil, cmp.Or(errors.Join(s.errs...), s.locate(err)) // an empty value is the likely cause
	}
	if project = s.selectServices(project); len(project.Services) == 0 {
		return nil, fmt.Errorf("%s: no service is enabled", s.names[0])
	}
	s.checkKeys(namesInUse(project), model, "", nil)
	for _, name := range project.ServiceNames() {
		log.reading = s.where("services", name, "env_file")
		project.Services[name] = s.withEnvFiles(project.Services[name])
	}
	return project, nil
}

func (s *sources) readVariables() (err error) {
	s.variables = map[string]string{}
	if info, err := fs.Stat(s.dir, ".env"); errors.Is(err, fs.ErrNotExist) || err == nil && info.IsDir() {
		return nil
	}
	text, err := s.readFile(".env")
	if err != nil {
		return err
	}
	if s.variables, err = dotenv.Parse(bytes.NewReader(text)); err != nil {
		return fmt.Errorf(".env: %w", err)
	}
	return nil
}

func (s *sources) warnAboutOtherFiles() {
	for _, name := range slices.Concat(composefile.Candidates(s.dir)) {
		if !slices.ContainsFunc(s.documents, func(d document) bool { return d.file == name }) {
			s.warnings = append(s.warnings, name+": skipped: Compose reads only "+strings.Join(s.names, " and "))
		}
	}
}

// selectServices removes the services that Compose would not start, and names them.
func (s *sources) selectServices(project *types.Project) *types.Project {
	for _, name := range project.DisabledServiceNames() {
		s.warn([]string{"services", name, "profiles"}, "skipped: COMPOSE_PROFILES in .env does not name its profile")
	}
	for _, name := range project.ServiceNames() {
		if service := project.Services[name]; service.GetScale() == 0 {
			s.warn([]string{"services", name}, "skipped: it has no replicas")
			project = project.WithServicesDisabled(name)
		}
	}
	return project
}

// withEnvFiles merges the files of env_file into the variables of a service.
func (s *sources) withEnvFiles(service types.ServiceConfig) types.ServiceConfig {
	at := []string{"services", service.Name, "env_file"}
	for i, f := range service.EnvFiles {
		name := path.Clean(filepath.ToSlash(f.Path))
		if _, err := s.readFile(name); err != nil && (bool(f.Required) || !errors.Is(err, fs.ErrNotExist)) {
			s.fail(at, "%v", err)
			return service
		}
		service.EnvFiles[i].Path = filepath.Join(s.path, name)
	}
	alone, err := types.Project{Environment: s.variables, Services: types.Services{"": service}}.WithServicesEnvironmentResolved(true)
	if err != nil {
		s.fail(at, "%s", s.relative(err.Error()))
		return service
	}
	return alone.Services[""]
}

// readFile reads a file that must be inside the folder.
func (s *sources) readFile(name string) ([]byte, error) {
	if !fs.ValidPath(name) || name[0] == '~' {
		return nil, fmt.Errorf("%s is outside the folder", name)
	}
	if err := infolder.Check(s.dir, name); err != nil {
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
	return template.Substitute(value, variables)
}

var unsetVariable = regexp.MustCompile(`^The "(.*)" variable is not set`)

// Levels implements [logrus.Hook].
func (l *loaderLog) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

// Fire implements [logrus.Hook].
func (l *loaderLog) Fire(e *logrus.Entry) error {
	switch m := unsetVariable.FindStringSubmatch(e.Message); {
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
				l.fail(at, "the variable %s is not set: add it to .env", names)
			default:
				l.warn(at, "the variable %s is not set in .env, so it is empty", names)
			}
		}
	}
}
