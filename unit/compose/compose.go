// Package compose turns a folder with a Compose file into a folder with Quadlet files:
//
//	project, err := compose.Load(context.Background(), "testdata/shop", compose.Options{})
//	units, skipped, err := bundle.ReadFolder(project.FS())
//
// To run the units, read the folder with package schedule/deploy/appdir.
// In the project shop, the service db becomes shop-db.container, the volume rows shop_rows.volume, and the
// default network shop_default.network. The data in ./data has the name shop.compose/data.
// The result depends only on the files and the [Options]. To let the shell count, pass it in an [Invocation].
package compose

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
)

// ErrNoFile is the error of Load for a folder without a Compose file.
var ErrNoFile = errors.New("the folder has no Compose file")

// Options change what Load does.
type Options struct {
	// Name is the name of the project. Default: the variable COMPOSE_PROJECT_NAME, or else name: in the file, or
	// else the name of the folder.
	Name string
	// Invocation may be nil.
	Invocation *Invocation
}

// Invocation is what a command line and its shell add to a folder.
type Invocation struct {
	// Files are the Compose files, as after -f: paths of this computer, of which the later ones override the earlier.
	// If the folder is "", it is that of the first. Default: COMPOSE_FILE, or else the usual names.
	Files []string
	// Shell has the form of [os.Environ]. It wins over .env. A plan of package
	// deploy refuses to let it change the name or the volumes of a project that runs.
	Shell []string
	// Env wins over .env and the shell. An entry is NAME=VALUE, or NAME for the value in Shell.
	Env []string
	// EnvFile takes the place of .env. It is a path of this computer, and may lie outside the folder. A service may
	// also have that file as its env_file.
	EnvFile string
	// Services are enabled whatever their profiles.
	Services []string
}

// Project is a translated Compose project.
type Project struct {
	Name string
	// Warnings name what does not work as with Docker, each with its file, line and service.
	Warnings []string
	// FromShell has the sorted names of the variables that the project has taken from Invocation.Shell.
	FromShell []string

	facts   composefile.Project
	sources *sources
	files   map[string]*file // generated, by name
}

// Find returns the name of the Compose file of a folder, or "".
func Find(dir string) string {
	s := sources{dir: os.DirFS(dir)}
	defer (&loaderLog{sources: &s}).capture()()
	_ = s.readVariables() // Load reports the error
	if names := composefile.Merged(s.dir, s.variables); len(names) > 0 {
		return names[0]
	}
	return ""
}

// Load reads the Compose file of a folder with its override file and .env, and translates it. The error joins a
// [*unit.FileError] for each fault, such as a key without a mapping. The Compose loader logs through logrus, so Load redirects its standard logger meanwhile.
func Load(ctx context.Context, dir string, o Options) (*Project, error) {
	invocation := *cmp.Or(o.Invocation, &Invocation{})
	if dir == "" && len(invocation.Files) > 0 {
		dir = filepath.Dir(invocation.Files[0])
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	s := &sources{dir: os.DirFS(abs), path: abs, invocation: invocation}
	if s.environment, err = newEnvironment(invocation, abs); err != nil {
		return nil, err
	}
	project, err := s.load(ctx, o.Name)
	if err != nil {
		return nil, err
	}
	useBuiltinNetworks(project)
	t := translator{sources: s, project: project, files: map[string]*file{}, secrets: map[string]composefile.Secret{}}
	t.normalizeStack()
	if err := t.checkSize(); err != nil {
		return nil, err
	}
	for _, name := range project.ServiceNames() {
		for i := range t.replicas(name) {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			t.addService(project.Services[name], i+1)
		}
	}
	if err := errors.Join(s.errs...); err != nil {
		return nil, err
	}
	facts := composefile.Project{Name: project.Name, Secrets: t.secrets, Shell: t.describeShell(o.Name != "")}
	for _, name := range s.idle {
		facts.Idle = append(facts.Idle, t.stem(name)+".container")
	}
	for _, name := range s.disabled {
		facts.Disabled = append(facts.Disabled, t.stem(name)+".container")
	}
	facts.Services = t.describeServices()
	return &Project{Name: project.Name, Warnings: s.warnings, FromShell: slices.Sorted(slices.Values(s.taken)), facts: facts, sources: s, files: t.files}, nil
}

// describeServices also describes the services with no replicas.
func (t *translator) describeServices() map[string]composefile.Service {
	defer (&loaderLog{sources: &sources{}}).capture()() // the load has reported the unset variables
	all := map[string]composefile.Service{}
	for _, name := range slices.Concat(t.project.ServiceNames(), t.idle) {
		first := t.stem(name) + ".container"
		all[first] = composefile.Service{CheckDefaults: cmp.Or(t.files[first], &file{}).defaulted, Uses: t.usesOf(name)}
	}
	return all
}

// FS returns the folder with the generated files in place of the Compose files. It carries the name of the
// project, which Read of package deploy takes as the name of the application.
func (p *Project) FS() fs.FS {
	top := fstest.MapFS{}
	for name, f := range p.files {
		text, _ := f.render()
		top[name] = &fstest.MapFile{Data: []byte(text), Mode: 0o644, Sys: p.sources.author.Sys()}
	}
	facts := p.facts
	facts.Name = p.Name
	return overlay{p.sources.dir, top, p.sources.names, facts, p}
}

// Quadlets returns the generated files as the text of one .quadlets file. That file gives the same units.
func (p *Project) Quadlets() string {
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(p.files)) {
		text, _ := p.files[name].render()
		texts = append(texts, text)
	}
	return strings.TrimPrefix(strings.Join(texts, "\n---\n"), "\n")
}

// Has reports whether the project has a generated file with this name, such as shop-db.container, or the timer of a
// service with Schedule.
func (p *Project) Has(name string) bool {
	if stem, isTimer := strings.CutSuffix(name, ".timer"); isTimer {
		job := p.files[stem+".container"]
		return job != nil && slices.ContainsFunc(job.settings, func(s setting) bool { return s.key == "Schedule" })
	}
	return p.files[name] != nil
}

// IsService reports whether a unit is from a service of a Compose file, also by way of [Project.Quadlets].
func IsService(f *unit.File) bool {
	return composefile.IsService(f.Values("Container", "Label"))
}

// generatedName matches "shop-db.container" and "shop-db.container: line 3". The first group is the text before
// it, unless the name is a part of a command or of the name of data.
var generatedName = lazy.Regexp(`(^|\b[Uu]nit |rollout of )([\w.@-]+\.(?:container|volume|network|build))(?:: line (\d+))?(:| )`)

var addOption = lazy.Regexp(`\b(add \w+)=(\S+) to \[X-Fleet\]`)

// Explain returns a warning or an error about a generated file with its place in the Compose file.
// Other texts stay unchanged.
func (p *Project) Explain(text string) string {
	m := generatedName().FindStringSubmatch(text)
	if m == nil || p.files[m[2]] == nil {
		return text
	}
	f := p.files[m[2]]
	text = addOption().ReplaceAllString(text, `$1: "$2" to x-fleet`)
	if m[1] != "" || m[4] != ":" {
		return strings.Replace(text, m[2], m[2]+" ("+p.sources.where(f.origin...)+")", 1)
	}
	_, settings := f.render()
	line, _ := strconv.Atoi(m[3]) // 0 for the whole file
	s, rest := settings[line], text[len(m[0]):]
	if s.advice != "" && strings.Contains(rest, s.trouble) {
		rest = rest[:strings.Index(rest, s.trouble)] + s.advice
	}
	return p.sources.where(slices.Concat(f.origin, s.origin)...) + ":" + rest
}

// overlay is a folder with further files at its top.
type overlay struct {
	dir     fs.FS
	top     fstest.MapFS
	hidden  []string // are left out of the list of the top
	project composefile.Project
	source  *Project
}

// Origin returns the place in a Compose file for a line of a generated file. Other places stay unchanged.
func (o overlay) Origin(name string, line int) (string, int) {
	f := o.source.files[name]
	if f == nil {
		return name, line
	}
	_, settings := f.render()
	return o.source.sources.position(slices.Concat(f.origin, settings[line].origin))
}

// Project implements [composefile.Translated].
func (o overlay) Project() composefile.Project { return o.project }

func (o overlay) layer(name string) fs.FS {
	if o.top[name] != nil {
		return o.top
	}
	return o.dir
}

func (o overlay) Open(name string) (fs.File, error)      { return o.layer(name).Open(name) }
func (o overlay) Stat(name string) (fs.FileInfo, error)  { return fs.Stat(o.layer(name), name) }
func (o overlay) Lstat(name string) (fs.FileInfo, error) { return fs.Lstat(o.layer(name), name) }
func (o overlay) ReadLink(name string) (string, error)   { return fs.ReadLink(o.layer(name), name) }

func (o overlay) ReadDir(name string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(o.dir, name)
	if name != "." || err != nil {
		return entries, err
	}
	generated, err := o.top.ReadDir(".")
	entries = append(slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return slices.Contains(o.hidden, e.Name()) }), generated...)
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return entries, err
}
