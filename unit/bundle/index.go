package bundle

import (
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// index finds unit files and drop-ins by name. As for Podman, their directory does not matter.
type index struct {
	dir     fs.FS
	units   map[string]*source // by name: "web.container"
	dropIns map[string]*source // by name: "web.container.d/port.conf"
	parts   map[*source]podman.Part

	bySuffixes map[string][]*source // the results of sorted
	byAlias    map[string][]*source // see implied; nil until it is needed

	aliasWarnings []aliasWarning // only ReadFolder can judge them
}

// source is a unit file or drop-in. The index reads it when it is first needed.
type source struct {
	Source
	text string
	err  error
	used bool

	recipe *Recipe // of a .build file; nil until a unit needs it
}

func newIndex(dir fs.FS) *index {
	return &index{dir: dir, units: map[string]*source{}, dropIns: map[string]*source{}, parts: map[*source]podman.Part{}}
}

// add adds a file, unless its name is taken. It returns the file that has the name.
func (x *index) add(s *source) *source {
	byName := x.units
	if strings.Contains(s.Name, "/") {
		byName = x.dropIns
	}
	if byName[s.Name] == nil {
		byName[s.Name] = s
		x.bySuffixes = nil
		x.byAlias = nil
	}
	return byName[s.Name]
}

// addTop adds the Quadlet files at the top of a directory, and the drop-ins beside them.
func (x *index) addTop(dir fs.FS) {
	if l, ok := dir.(layers); ok {
		x.addTop(l[0])
		x.addTop(l[1])
		return
	}
	names, _ := fs.Glob(dir, "*") // fails only for a bad pattern
	dropIns, _ := fs.Glob(dir, "*.d/*.conf")
	whole, _ := dir.(splitFile)
	for _, name := range append(slices.DeleteFunc(names, func(n string) bool { return !unit.Name(n).IsQuadlet() || n[0] == '.' }), dropIns...) {
		x.add(&source{Source: Source{Name: name, Path: name}, err: whole.errs[name]})
	}
}

func (x *index) read(s *source) *source {
	if s.File == nil && s.err == nil {
		text, err := infolder.Read(x.dir, s.Path)
		if s.text, s.err = string(text), err; err == nil {
			s.parse(s.text)
		}
		// Links to unit files are usual, and a file that is no unit file has failed by now.
		if outside := infolder.Check(x.dir, s.Path); outside != nil && len(text) > 0 {
			if s.err != nil || len(s.Warnings) > 0 { // their texts may quote the file
				s.File, s.Warnings, s.err = nil, nil, &unit.FileError{File: s.Path, Err: outside}
			} else {
				s.Warnings = []unit.Warning{{Text: outside.Error()}}
			}
		}
	}
	return s
}

func (s *source) parse(text string) {
	if s.File, s.Warnings, s.err = unit.Read(s.Type(), []byte(text)); s.err != nil {
		s.err = faultAt(s.Path, 0, s.err)
	} else if e, ok := errors.AsType[*unit.OptionError](s.File.CheckText()); ok {
		s.err = faultAt(s.Path, e.Line, errors.New(e.Reason))
	}
}

// find returns the file of a unit, or else of its template. It returns nil if there is neither.
func (x *index) find(name string) *source {
	if s := x.units[name]; s != nil {
		return s
	}
	return x.units[unit.Name(name).Template()]
}

// dropInsOf returns the drop-ins of a unit in the order in which they apply.
func (x *index) dropInsOf(name string) (all []*source) {
	for _, file := range podman.DropIns(name, slices.Collect(maps.Keys(x.dropIns))) {
		all = append(all, x.read(x.dropIns[file]))
	}
	return all
}

// part returns a file with its drop-ins. A file with an error counts as empty.
func (x *index) part(s *source) podman.Part {
	p, ok := x.parts[s]
	if !ok {
		p = podman.Part{Name: s.Name, Options: bundlefile.ToPodman(x.read(s).File)}
		for _, d := range x.dropInsOf(s.Name) {
			p.Options = append(p.Options, bundlefile.ToPodman(d.File)...)
		}
		x.parts[s] = p
	}
	return p
}

// sorted returns the unit files with one of the given suffixes, or all of them. The caller must not change the result.
func (x *index) sorted(suffixes ...string) []*source {
	key := strings.Join(suffixes, "")
	all, isKnown := x.bySuffixes[key]
	if isKnown {
		return all
	}
	for name, s := range x.units {
		if suffixes == nil || slices.Contains(suffixes, path.Ext(name)) {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *source) int { return strings.Compare(a.Name, b.Name) })
	if x.bySuffixes == nil {
		x.bySuffixes = map[string][]*source{}
	}
	x.bySuffixes[key] = all
	return all
}

// implied returns the volumes, networks and images that have one of the names, as a file, in systemd or in Podman.
func (x *index) implied(names []string) (all []*source) {
	if x.byAlias == nil {
		x.byAlias = map[string][]*source{}
		for _, s := range x.sorted(".volume", ".network", ".image", ".build", ".artifact") {
			for _, name := range []string{s.Name, x.part(s).Service(), x.part(s).PodmanName()} {
				x.byAlias[name] = append(x.byAlias[name], s)
			}
		}
	}
	for _, name := range names {
		all = append(all, x.byAlias[name]...)
	}
	slices.SortFunc(all, func(a, b *source) int { return strings.Compare(a.Name, b.Name) })
	return slices.Compact(all)
}

// runsAlone reports whether a file is a unit of the cluster, and not a part of another one.
func (x *index) runsAlone(s *source) bool {
	p := x.part(s)
	return !unit.Name(s.Name).IsQuadlet() || p.HasContainers() && p.Value("Container", "Pod") == ""
}

// Units returns the names of the Quadlet files in dir that run by themselves: pods, .kube files, and
// containers that do not belong to a pod. Other files only run if one of these files refers to them.
func Units(dir fs.FS) ([]string, error) {
	var units []string
	var err error
	x := newIndex(dir)
	x.addTop(dir)
	names, _ := fs.Glob(dir, "*") // fails only for a bad pattern
	for _, name := range names {
		if s := x.units[name]; s != nil && x.runsAlone(s) {
			units, err = append(units, name), errors.Join(err, s.err)
		}
	}
	if err != nil {
		return nil, err
	}
	return units, nil
}
