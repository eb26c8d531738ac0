package bundle

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// parentName stands for ".." in the names of bundled files, which are relative to the unit file.
const parentName = "_parent"

// ReadFile reads a Quadlet file and all files that it refers to, and returns them as
// one unit file. See [unit.File.WithFiles]. These files are added:
//
//   - volumes, networks, images and builds that a file names, for example data.volume
//   - the containers of a pod: all .container files in dir with Pod= and its name
//   - files and directories with relative paths, for example EnvironmentFile=web.env
//   - the context of a build, without the files that its .dockerignore or .containerignore names
//   - the drop-ins of each file, for example web.container.d/ports.conf or container.d/all.conf
//
// A [*unit.FileError] names the file and the line that refers to a missing file, or to a link that leaves dir.
func ReadFile(dir fs.FS, name string) (*unit.File, error) {
	e, err := ReadEntry(dir, name)
	return e.File, err
}

// ReadEntry is like ReadFile, but also tells where the parts come from. To a unit file of systemd it
// appends the drop-ins. An instance without a file gets the file of its template. Unlike [ReadFolder]
// it does not search subdirectories.
func ReadEntry(dir fs.FS, name string) (Entry, error) {
	x := newIndex(dir)
	file := name
	if _, err := fs.Stat(dir, name); errors.Is(err, fs.ErrNotExist) && unit.Name(name).Template() != "" {
		file = unit.Name(name).Template()
	}
	x.addTop(dir)
	e, err := x.entry(name, x.add(&source{Source: Source{Name: file, Path: file}}), nil)
	if err == nil && e.Builds != nil && e.Builds.Unbundled != nil {
		return Entry{}, fmt.Errorf("%w; or apply the folder, which keeps a build context out of the unit", e.Builds.Unbundled)
	}
	return e, err
}

// bundler collects the files of one unit.
type bundler struct {
	*index
	Entry
	base    string            // directory of the unit file
	options []podman.Option   // of the unit file
	files   map[string]string // texts by name
	modes   bundlefile.Modes
	author  bundlefile.Owner // of the unit file
	added   map[*source]bool
	size    int64

	main        podman.Part // the unit file with its drop-ins
	skipsBuilds bool        // leave out the .build files and their contexts
	context     buildFiles  // of the build whose context is being added
}

func (x *index) newBundler(name string, s *source) *bundler {
	b := &bundler{index: x, base: path.Dir(s.Path), files: map[string]string{}, modes: bundlefile.Modes{}, added: map[*source]bool{}}
	b.Name = name
	b.Paths = map[string]string{}
	return b
}

// bundleUnit collects the unit of a file. It appends the extra options.
func (b *bundler) bundleUnit(s *source, extra []unit.Option) (Entry, error) {
	if s.used = true; b.read(s).err != nil {
		return Entry{}, s.err
	}
	b.main = b.part(s)
	collect := b.collectPlain
	if unit.Name(b.Name).IsQuadlet() {
		collect = b.collect
	}
	if err := collect(s); err != nil {
		return Entry{}, err
	}
	for _, o := range extra {
		b.options = append(b.options, podman.Option(o))
	}
	f, err := bundlefile.FromPodman(append(b.options, b.modes.Options()...))
	if err == nil {
		b.File, err = f.WithFiles(b.files)
	}
	if err != nil {
		return Entry{}, faultAt(s.Path, 0, err)
	}
	return b.Entry, nil
}

func (b *bundler) collectPlain(s *source) error {
	for _, s := range append([]*source{s}, b.dropInsOf(b.Name)...) {
		if err := b.use(s); err != nil {
			return err
		}
		b.options = append(b.options, bundlefile.ToPodman(s.File)...)
	}
	return nil
}

func (b *bundler) collect(s *source) error {
	if pod := b.part(s).Value("Container", "Pod"); pod != "" {
		return &unit.FileError{File: s.Path, Err: fmt.Errorf("%s belongs to the pod %s: use %s instead", s.Path, pod, pod)}
	}
	if info, err := fs.Stat(b.dir, s.Path); err == nil {
		b.author = bundlefile.OwnerOf(info)
	}
	s, isBundle, err := b.unpack(s)
	if err != nil {
		return err
	}
	if err := b.addPart(b.Name, s); err != nil {
		return err
	}
	for _, member := range b.sorted(".container") {
		if path.Ext(b.Name) != ".pod" || unit.Name(member.Name).IsTemplate() {
			continue
		}
		if b.part(member).Get("Pod") == b.Name || member.err != nil && strings.Contains(member.text, b.Name) {
			if err := b.addPart(member.Name, member); err != nil {
				return err
			}
		}
	}
	if err := b.addImplied(); err != nil {
		return err
	}
	delete(b.files, b.Name)
	if !isBundle {
		b.addFleetOptions()
	}
	for _, use := range b.bundle().Images() {
		// Without a file, a variable is empty or comes from environment.d, which a plan adds later.
		isOpen := use.Obstacle == "Image" && strings.Contains(use.Name, "${") && use.Part.Values("Service", "EnvironmentFile") == nil
		if use.Obstacle != "" && !isOpen {
			s, line := b.locate(podman.Problem{Part: use.Part.Name, Key: use.Obstacle})
			text := "the cluster cannot tell which image " + use.Name + " is, so each machine runs the version that it finds"
			s.Warnings = append(slices.Clip(s.Warnings), unit.Warning{Key: use.Obstacle, Line: line, Text: text})
		}
	}
	return b.checkOverlay()
}

// unpack handles a file that is itself a bundle, for example from fleetctl cat. The files in the
// directory take precedence over the contained ones.
func (b *bundler) unpack(s *source) (_ *source, isBundle bool, err error) {
	main, files := s.File.WithOverwrite(false).SplitFiles() // the permission was for one deploy
	known := bundlefile.ReadModes(main)
	if len(files)+len(known) == 0 {
		return s, false, nil
	}
	dir, err := fs.Sub(b.dir, b.base)
	b.index, b.base = newIndex(layers{dir, known.Filesystem(files)}), "."
	s = b.add(&source{Source: Source{Name: s.Name, Path: s.Name, File: main}})
	b.addTop(b.dir)
	return s, true, err
}

func (b *bundler) use(s *source) error {
	if s.used = true; !b.added[s] {
		b.added[s], b.Sources = true, append(b.Sources, b.read(s).Source)
	}
	return s.err
}

// addPart adds a Quadlet file, its drop-ins, and everything that they refer to.
func (b *bundler) addPart(name string, file *source) error {
	if b.added[file] {
		return nil
	}
	p := b.part(file)
	p.Name = name
	for _, s := range slices.Concat([]*source{file}, b.dropInsOf(name), b.dropInsOf(p.Service())) {
		if err := b.use(s); err != nil {
			return err
		}
		if b.skipsBuilds && path.Ext(name) == ".build" && name != b.Name {
			continue
		}
		options, text := bundlefile.ToPodman(s.File), s.text
		for i, o := range options {
			var err error
			if options[i], err = b.addReferences(p, path.Dir(file.Path), o); err != nil {
				return faultAt(s.Path, s.File.Line(i), fmt.Errorf("%s=%s: %w", o.Name, o.Text(), err))
			}
		}
		if s == file && name == b.Name {
			b.options = slices.DeleteFunc(options, func(o podman.Option) bool { return o.Section == bundlefile.ModesSection })
			continue
		}
		if !slices.Equal(options, bundlefile.ToPodman(s.File)) {
			f, err := bundlefile.FromPodman(options)
			if err != nil {
				return faultAt(s.Path, 0, err)
			}
			text = f.String()
		}
		if err := b.count(int64(len(text))); err != nil {
			return &unit.FileError{File: s.Path, Err: err}
		}
		b.files[s.Name] = text
	}
	return nil
}

// copiesFiles matches a Containerfile that needs its build context.
var copiesFiles = regexp.MustCompile(`(?im)^\s*(COPY|ADD)\s`)

// addReferences adds the files that an option of a part in the given directory refers to. It returns
// the option with the paths that these files have in the bundle.
func (b *bundler) addReferences(p podman.Part, dir string, o podman.Option) (_ podman.Option, err error) {
	if o.Section != podman.Section(p.Name) {
		return o, nil
	}
	part := func(name string) {
		if s := b.find(name); s != nil && unit.Name(name).IsQuadlet() {
			err = errors.Join(err, b.addPart(s.Name, s))
		} else if unit.Name(name).IsQuadlet() && !strings.Contains(name, "/") && name != b.Name {
			err = errors.Join(err, reason(name, fs.ErrNotExist))
		}
	}
	file := func(ref string, mounted bool) string {
		if strings.IndexAny(p.Expand(ref), "/%$") == 0 || strings.Contains(ref, "://") {
			return ref
		}
		next, failed := b.addRelative(p, dir, ref, mounted)
		err = errors.Join(err, failed)
		return next
	}
	mount := func(m podman.Mount) string {
		if podman.IsRelative(m.Source) {
			return file(m.Source, true)
		}
		part(m.Source)
		return m.Source
	}
	switch o.Name {
	case "Image", "Network", "Pod":
		name, _, _ := strings.Cut(strings.Trim(o.Text(), `"`), ":")
		part(name)
	case "EnvironmentFile", "Yaml", "ConfigMap", "File", "IgnoreFile":
		o = podman.MapWords(o, func(ref string) string { return file(ref, false) })
	case "SetWorkingDirectory":
		if podman.Section(p.Name) == "Build" {
			if err := b.beginContext(p, dir); err != nil {
				return o, err
			}
			defer func() { b.context = buildFiles{} }()
		}
		switch recipe, _ := infolder.Read(b.dir, path.Join(dir, p.Get("File"))); { // File= reports errors
		case o.Text() == "unit":
			file(".", true)
		case o.Text() == "file" && copiesFiles.Match(recipe):
			file(path.Dir(p.Get("File")), true)
		case podman.IsRelative(o.Text()):
			o.Value = file(o.Text(), true)
		}
	case "PodmanArgs":
		for _, m := range (podman.Bundle{}).Mounts(podman.Part{Name: p.Name, Options: []podman.Option{o}}) {
			if podman.IsRelative(m.Source) {
				err = errors.New("a relative path works only in Volume= and Mount=")
			}
		}
	default:
		o = podman.MapMounts(o, mount)
	}
	if o.Name == "Yaml" && err == nil {
		p.Options = slices.Concat(p.Options, []podman.Option{{Section: o.Section, Name: o.Name}, o})
		var kube podman.Kube
		kube, err = podman.Bundle{Files: b.files}.Kube(p)
		for _, m := range kube.Mounts {
			mount(m)
		}
	}
	return o, err
}

// beginContext makes addPath skip the ignored files of a build.
func (b *bundler) beginContext(p podman.Part, dir string) (err error) {
	b.context, err = findBuildFiles(b.dir, dir, p, b.isCompose())
	if _, ok := errors.AsType[obstacle](err); ok { // a path is on the machine, or has a specifier
		b.context = buildFiles{context: path.Join(dir, strings.TrimSuffix(p.Expand(p.Get("SetWorkingDirectory")), "unit"))}
		b.context.ignore, _ = readIgnore(b.dir, b.context, "", false, false) // the build reports errors
		return nil
	}
	if err == nil && b.context.dockerfile == "" {
		return errors.New("a Dockerfile within the file needs a cluster that builds once: upgrade all machines first")
	}
	return err
}

// addRelative adds the files at a path that is relative to dir. It returns the path for the bundle.
func (b *bundler) addRelative(p podman.Part, dir, ref string, mounted bool) (string, error) {
	target := path.Join(dir, p.Expand(ref))
	if !fs.ValidPath(target) {
		return ref, errors.New("a relative path must not leave the directory of the file")
	}
	if text, m, ok := bundlefile.InlineFile(p, path.Clean(ref)); ok {
		name := b.nameOf(target)
		b.files[name] = text
		b.modes[name] = m
		return podman.Relative(name), b.count(int64(len(text)))
	}
	targets := []string{target}
	if strings.Contains(ref, "%i") && (mounted || unit.Name(p.Name).IsTemplate()) { // the Runner makes a missing folder
		if unit.Name(p.Name).IsTemplate() {
			target = path.Join(dir, p.Expand(strings.ReplaceAll(ref, "%i", "*")))
		}
		targets, _ = fs.Glob(b.dir, target) // a bad pattern matches nothing
	}
	for _, target := range targets {
		if _, err := fs.Lstat(b.dir, target); errors.Is(err, fs.ErrNotExist) && slices.Contains(p.Values(bundlefile.ModesSection, "Create"), ref) {
			b.modes[b.nameOf(target)] = bundlefile.DefaultMode(true)
		} else if err := b.addPath(b.nameOf(target), target, mounted); err != nil {
			return ref, err
		}
	}
	if mounted {
		b.Paths[podman.Relative(b.nameOf(target))] = target
	}
	if name := b.nameOf(path.Join(dir, ref)); name != path.Clean(ref) {
		return podman.Relative(name), nil
	}
	return ref, nil
}

// nameOf returns the name that a path of the directory has in the bundle.
func (b *bundler) nameOf(file string) string {
	up, base := ".", b.base
	for ; base != "." && !podman.Within(file, base); base = path.Dir(base) {
		up = path.Join(up, parentName)
	}
	if base != "." {
		file = strings.TrimPrefix(file, base)
	}
	return path.Join(up, file)
}

// addPath adds a file, or all files of a directory. Modes matter only for files that a container sees.
func (b *bundler) addPath(name, file string, mounted bool) error {
	if err := infolder.Check(b.dir, file); err != nil {
		return fmt.Errorf("%w: put the file itself there", err)
	}
	info, err := fs.Stat(b.dir, file)
	if err != nil {
		return reason(file, err)
	}
	var entries []fs.DirEntry
	switch _, done := b.files[name]; {
	case done:
	case info.IsDir():
		if entries, err = fs.ReadDir(b.dir, file); err == nil {
			err = b.count(int64(len(name)))
		}
	case !info.Mode().IsRegular():
		err = fmt.Errorf("%s is neither a file nor a directory", file)
	default:
		var text []byte
		if err = b.count(info.Size()); err == nil {
			text, err = fs.ReadFile(b.dir, file)
		}
		if b.files[name] = string(text); !mounted {
			b.files[name] = usertext.TrimBOM(string(text))
		}
	}
	if mounted {
		b.modes.Add(name, info, b.author, info.IsDir() && len(entries) == 0)
	}
	for _, e := range entries {
		below := path.Join(file, e.Name())
		isIgnored := b.context.excludes(below, e.IsDir()) && !podman.Within(b.context.dockerfile, below)
		if isIgnored || below == ".git" {
			continue
		}
		if err == nil {
			err = b.addPath(path.Join(name, e.Name()), below, mounted)
		}
	}
	return err
}

func (b *bundler) count(bytes int64) error {
	if b.size += bytes; b.size > bundlefile.MaxSize {
		return fmt.Errorf("the files of %s are larger than %d bytes: use a volume or an image for large files", b.Name, bundlefile.MaxSize)
	}
	return nil
}

func (b *bundler) bundle() podman.Bundle {
	main, _ := bundlefile.FromPodman(b.options) // entry reports the error
	return bundlefile.Open(b.Name, main, b.files)
}

// addImplied adds the volumes, networks and images that the unit names by their service or by their
// name in Podman. On one host they exist because they lie in the same directory.
func (b *bundler) addImplied() error {
	names := map[string][]string{} // by suffix
	bundle := b.bundle()
	for _, p := range bundle.Parts {
		for _, key := range []string{"Requires", "BindsTo", "Requisite", "Wants"} {
			names[".service"] = append(names[".service"], podman.Words(p.Values("Unit", key)...)...)
		}
		for _, value := range p.All("Network", "--network", "--net") {
			name, _, _ := strings.Cut(value, ":")
			names[".network"] = append(names[".network"], name)
		}
		for _, m := range bundle.Mounts(p) {
			names[".volume"] = append(names[".volume"], m.Source)
		}
		names[".build"] = append(names[".build"], p.All("Image")...)
	}
	for _, s := range b.implied(slices.Concat(names[".service"], names[".network"], names[".volume"], names[".build"])) {
		p := b.part(s)
		isUsed := slices.Contains(names[s.Type()], p.PodmanName())
		if b.added[s] || !isUsed && !slices.Contains(names[".service"], p.Service()) && !slices.Contains(names[".service"], s.Name) {
			continue
		}
		if err := b.addPart(s.Name, s); err != nil {
			return err
		}
		for _, key := range []string{"Requires", "After"} {
			if o := (podman.Option{Section: "Unit", Name: key, Value: p.Service()}); isUsed && !slices.Contains(b.options, o) {
				b.options = append(b.options, o)
			}
		}
	}
	return nil
}

// addFleetOptions copies [X-Fleet] from the drop-ins, and Secrets= from the containers of a pod. The
// scheduler reads only the section of the unit file, so that a stored unit never gets new rules.
func (b *bundler) addFleetOptions() {
	for i, p := range b.bundle().Parts {
		options := slices.Concat(p.Options, p.Overrides)
		if i == 0 {
			options = options[len(b.options):]
		}
		for _, o := range options {
			if o.Section == "X-Fleet" && (i == 0 || o.Name == "Secrets" && !slices.Contains(b.options, o)) {
				b.options = append(b.options, o)
			}
		}
	}
}

// faultAt returns the error "FILE: line N: REASON". The line may be 0. A syntax error has its own line.
func faultAt(file string, line int, reason error) error {
	if line > 0 {
		reason = fmt.Errorf("line %d: %w", line, reason)
	} else if syntax, ok := errors.AsType[*unit.ParseError](reason); ok {
		line = syntax.Line
	}
	return &unit.FileError{File: file, Line: line, Err: fmt.Errorf("%s: %w", file, reason)}
}

// reason shortens an fs.ErrNotExist to "file NAME does not exist". Other errors stay unchanged.
func reason(name string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("file %s does not exist", name)
	}
	return err
}

// unknownKey is an error of Podman's generator, as the runner reports it.
var unknownKey = regexp.MustCompile(`(\S+): (unsupported key '.+' in group '.*')`)

// AddLine inserts a line number into Podman's message about an unsupported key, as the runner
// of package quadlet returns it. It finds the line by reading the Quadlet file from dir. Other texts stay unchanged.
func AddLine(dir fs.FS, text string) string {
	m := unknownKey.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	file, err := infolder.Read(dir, m[1])
	if err != nil {
		return text
	}
	parsed, _, err := unit.Read(m[1], file)
	if err != nil {
		return text
	}
	return Entry{Sources: []Source{{Path: m[1], File: parsed}}}.AddLine(text)
}

// AddLine is like the function [AddLine], but searches the Sources. If the key is in a drop-in, the
// result names that file.
func (e Entry) AddLine(text string) string {
	m := unknownKey.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	for _, s := range e.Sources {
		for i, o := range s.File.Options() {
			if strings.HasPrefix(m[2], fmt.Sprintf("unsupported key '%s' in group '%s'", o.Name, o.Section)) {
				return strings.Replace(text, m[0], fmt.Sprintf("%s: line %d: %s", s.Path, s.File.Line(i), m[2]), 1)
			}
		}
	}
	return text
}
