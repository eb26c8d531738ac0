package bundle

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Entry is a unit that was read from a directory.
type Entry struct {
	unit.Unit
	// Sources are the unit file and all unit files and drop-ins that went into it.
	Sources []Source
	// Paths maps each relative mount of the unit, such as "./data", to its path in the directory.
	Paths map[string]string
	// Builds is nil unless the unit has .build files that one machine can build for all.
	Builds *Builds
}

// Source is a unit file or a drop-in as its author wrote it.
type Source struct {
	Name     string // "web.container" or "web.container.d/port.conf"
	Path     string // in the directory
	File     *unit.File
	Warnings []unit.Warning // from unit.Read
}

// Type returns the suffix of the units that the file is for, such as ".container".
func (s Source) Type() string {
	name, _, _ := strings.Cut(s.Name, ".d/")
	return path.Ext("." + name)
}

// Skipped is a file that looks like a unit file or a drop-in, but has no effect.
type Skipped struct {
	Path, Reason string
}

// ReadFolder reads all units of a directory and of its subdirectories: Quadlet files as [ReadFile] does,
// .quadlets files, and the unit files of systemd. It does not look for units in directories that a
// container mounts. It adds a timer for each unit with Schedule=. The error names all invalid files.
func ReadFolder(dir fs.FS) ([]Entry, []Skipped, error) {
	f := folder{index: newIndex(dir), links: map[string][]unit.Option{}, isEntry: map[string]bool{}}
	if err := f.walk(); err != nil {
		return nil, nil, err
	}
	for _, s := range f.sorted() {
		if f.runsAlone(s) {
			f.addUnit(s.Name, s)
		}
	}
	for _, e := range f.entries { // not the entries that this loop adds
		f.addRequired(e)
	}
	for _, e := range f.entries {
		if err := f.addTimer(e); err != nil {
			f.fail(err)
		}
	}
	f.warnAboutUsedAliases()
	for _, s := range f.sorted() {
		switch pod := f.part(s).Value("Container", "Pod"); {
		case s.used:
		case s.err != nil && s.Type() != ".build" && s.Type() != ".image": // other programs use these suffixes, too
			f.fail(s.err)
		case pod != "" && f.find(pod) == nil:
			line := slices.IndexFunc(s.File.Options(), func(o unit.Option) bool { return o.Name == "Pod" })
			f.fail(faultAt(s.Path, s.File.Line(max(line, 0)), fmt.Errorf("Pod=%s: file %[1]s does not exist", pod))) //nolint:staticcheck // the name of a key
		default:
			f.skip(s.Path, "no unit refers to it")
		}
	}
	for _, s := range f.dropIns {
		if !s.used {
			f.skip(s.Path, "no unit of the folder has this name, or another drop-in hides it")
		}
	}
	for name := range f.links {
		f.skip(name, "it is not in the folder, so its .wants or .requires directory has no effect")
	}
	slices.SortFunc(f.entries, func(a, b Entry) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(f.skipped, func(a, b Skipped) int { return cmp.Compare(a.Path, b.Path) })
	return f.entries, f.skipped, errors.Join(f.errs...)
}

// folder holds the state of ReadFolder.
type folder struct {
	*index
	links   map[string][]unit.Option // from directories such as app.target.wants, by unit
	entries []Entry
	isEntry map[string]bool
	skipped []Skipped
	errs    []error
	// misnamed and hidden are the paths that may have a unit file by mistake, the upper ones first.
	misnamed, hidden []string
}

func (f *folder) skip(file, reason string) { f.skipped = append(f.skipped, Skipped{file, reason}) }

func (f *folder) fail(err error) {
	if !slices.ContainsFunc(f.errs, func(e error) bool { return e.Error() == err.Error() }) {
		f.errs = append(f.errs, err)
	}
}

func (f *folder) addUnit(name string, s *source) {
	if f.isEntry[name] {
		return
	}
	e, err := f.entry(name, s, f.links[name])
	if delete(f.links, name); err != nil {
		f.fail(err)
		return
	}
	f.entries = append(f.entries, e)
	f.isEntry[name] = true
}

// addRequired adds the units that systemd would start for an entry, though they are no entries yet:
// instances of a template, and the volumes and networks of a plain service.
func (f *folder) addRequired(e Entry) {
	if n := unit.Name(e.Name); n.IsTemplate() {
		if instance := e.File.Value("Install", "DefaultInstance"); instance != "" && unit.ProfileOf(e.Name, e.File).Installed {
			name := n.Prefix() + "@" + instance + n.Suffix()
			f.addUnit(name, f.find(name))
		}
		return
	}
	for _, link := range unit.ProfileOf(e.Name, e.File).Needs {
		needed := unit.Name(link.Name)
		if unit.Name(e.Name).IsQuadlet() && needed.Template() == "" { // neither case below applies
			continue
		}
		for _, s := range f.sorted() {
			n, p := unit.Name(s.Name), f.part(s)
			switch {
			case !link.IsRequired() && !link.IsTrigger() || unit.CheckName(link.Name) != nil:
			case p.Service() == needed.Template() && f.runsAlone(s):
				f.addUnit(n.Prefix()+"@"+needed.Instance()+n.Suffix(), s)
			case p.Service() == link.Name && !p.HasContainers() && !unit.Name(e.Name).IsQuadlet():
				f.addUnit(s.Name, s)
			}
		}
	}
}

// walk fills the index level by level, so that the upper file has a name that occurs twice.
func (f *folder) walk() error {
	for level := []string{"."}; len(level) > 0; {
		var next []string
		for _, dir := range level {
			below, err := f.addDirectory(dir)
			if err != nil && dir == "." {
				return err
			}
			if next = append(next, below...); err != nil {
				f.skip(dir, err.Error())
			}
		}
		clear(f.parts) // there may be new drop-ins
		for _, s := range f.sorted() {
			for _, m := range (podman.Bundle{}).Mounts(f.part(s)) {
				mounted := path.Join(path.Dir(s.Path), m.Source)
				if podman.IsRelative(m.Source) && !podman.Within(s.Path, mounted) {
					next = slices.DeleteFunc(next, func(dir string) bool { return podman.Within(dir, mounted) })
				}
			}
		}
		level = next
	}
	f.skipUnitLike()
	return nil
}

// addDirectory adds the files of one directory, and returns its subdirectories.
func (f *folder) addDirectory(dir string) (below []string, err error) {
	entries, err := fs.ReadDir(f.dir, dir)
	for _, e := range entries {
		name, file := e.Name(), path.Join(dir, e.Name())
		owner, suffix := strings.TrimSuffix(name, path.Ext(name)), path.Ext(name)
		switch kind := f.typeOf(file, e); {
		case !kind.IsDir() && !kind.IsRegular() && hasType(name):
			f.skip(file, "it is masked, or not a regular file")
		case !kind.IsDir():
			f.addFile(file)
		case name == ".git", name == "node_modules":
		case suffix == ".d" && hasType("."+owner), (suffix == ".wants" || suffix == ".requires") && hasType(owner):
			f.addUnitDirectory(file, owner, suffix)
		case name[0] == '.' && name != ".config": // such as the trash of a file manager
			f.hidden = append(f.hidden, file)
		case suffix == ".d":
			f.misnamed = append(f.misnamed, file)
		case !e.IsDir():
			f.skip(file, "it is a link to a directory, which Podman does not search for units")
		default:
			below = append(below, file)
		}
	}
	return below, err
}

func (f *folder) addFile(file string) {
	switch name := path.Base(file); {
	case path.Ext(name) == ".quadlets":
		parts, err := split(f.dir, file)
		if err != nil {
			f.fail(err)
		}
		for _, s := range parts {
			f.addSource(s)
		}
	case !hasType(name):
		f.misnamed = append(f.misnamed, file)
	case name[0] == '.':
		f.skip(file, "it is hidden")
	case unit.CheckName(name) != nil:
		f.skip(file, unit.CheckName(name).Error())
	default:
		f.addSource(&source{Source: Source{Name: name, Path: file}})
	}
}

func (f *folder) addSource(s *source) {
	switch first := f.add(s); {
	case first == s:
	case !f.part(first).HasContainers() && f.read(first).File.Hash() == f.read(s).File.Hash():
	case strings.Count(first.Path, "/") < strings.Count(s.Path, "/"):
		f.skip(s.Path, first.Path+" has the same name")
	default:
		f.fail(&unit.FileError{File: s.Path, Err: fmt.Errorf("%s and %s both define %s: rename one of them", first.Path, s.Path, s.Name)})
	}
}

// addUnitDirectory adds a directory such as web.service.d or app.target.wants.
func (f *folder) addUnitDirectory(dir, owner, suffix string) {
	entries, err := fs.ReadDir(f.dir, dir)
	if err != nil {
		f.fail(err)
	}
	for _, e := range entries {
		switch name := e.Name(); {
		case suffix != ".d":
			key := map[string]string{".wants": "Wants", ".requires": "Requires"}[suffix]
			f.links[owner] = append(f.links[owner], unit.Option{Section: "Unit", Name: key, Value: name})
		case path.Ext(name) == ".conf" && name[0] != '.':
			f.addSource(&source{Source: Source{Name: owner + ".d/" + name, Path: path.Join(dir, name)}})
		default:
			f.skip(path.Join(dir, name), "a drop-in must end in .conf, and must not be hidden")
		}
	}
}

// typeOf follows a link. A broken link counts as a file, so that reading it gives the error.
func (f *folder) typeOf(file string, e fs.DirEntry) fs.FileMode {
	if e.Type() != fs.ModeSymlink {
		return e.Type()
	}
	info, err := fs.Stat(f.dir, file)
	if err != nil {
		return 0
	}
	return info.Mode().Type()
}

// maxGuesses limits the files that skipUnitLike looks at. A folder may also have the sources of a large program.
const maxGuesses = 300

// skipUnitLike names the misnamed and hidden files that have the content of a unit file.
func (f *folder) skipUnitLike() {
	left := maxGuesses
	search := func(roots []string, reason string) {
		for i := 0; i < len(roots) && left > 0; i++ {
			_ = fs.WalkDir(f.dir, roots[i], func(file string, _ fs.DirEntry, _ error) error { // an unreadable file is no unit
				if left == 0 {
					return fs.SkipAll
				}
				left--
				if f.isUnitLike(file) {
					f.skip(file, reason)
				}
				return nil
			})
		}
	}
	search(f.misnamed, "its name is neither like web.container nor like web.container.d/port.conf")
	search(f.hidden, "its directory is hidden")
}

func (f *folder) isUnitLike(file string) bool {
	if info, err := fs.Stat(f.dir, file); err != nil || !info.Mode().IsRegular() || info.Size() > 64<<10 {
		return false
	}
	text, _ := fs.ReadFile(f.dir, file)
	parsed, warnings, _ := unit.Read(file, text)
	return len(warnings) == 0 && slices.ContainsFunc(parsed.Options(), func(o unit.Option) bool {
		return slices.Contains([]string{"Unit", "Service", "Timer", "Socket", "Container", "Pod", "Kube", "X-Fleet"}, o.Section)
	})
}

func hasType(name string) bool { return unit.Mangle(name) == name }
