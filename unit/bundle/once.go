package bundle

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// A unit with a .build file has two forms:
//
//   - Bundled: the unit contains the .build file and its context, and each machine builds at each start.
//   - Built once: the unit only names the image. Package deploy builds it, and adds its ID.
//
// An Entry has the first form, which each Runner and each cluster can run. Its Builds lead to the second.

// Builds are the images that a unit can get from one build, in place of its .build files.
type Builds struct {
	// Recipes has the images of the unit's own containers.
	Recipes []*Recipe
	// Unbundled says why the contexts do not fit into the unit, or is nil. If it is set, Entry.File has the
	// form of Detach, and cannot run until its images are built.
	Unbundled error

	all   []*Recipe       // also for the container in Network=other.container
	files map[string]bool // the names in the bundle that only the builds need
	base  string          // directory of the unit file
}

// Detach returns the file of the unit without the .build files and their contexts. Its containers name the built
// images instead, except where pulled accepts the Recipe. A Recipe without Unless is always built.
func (b *Builds) Detach(name string, f *unit.File, pulled func(*Recipe) bool) (*unit.File, error) {
	built := slices.DeleteFunc(slices.Clone(b.all), func(r *Recipe) bool { return r.Unless != "" && pulled(r) })
	main, files := withoutFiles(f, func(name string, _ bool) bool { return b.files[name] })
	for file, text := range files {
		isPart := podman.Section(file) != "" || strings.HasSuffix(path.Dir(file), ".d")
		if !isPart {
			continue
		}
		part, _, err := unit.Read(file, []byte(text))
		if err != nil { // a mounted file may have such a name
			continue
		}
		options := useBuilt(part.Options(), built)
		if slices.Equal(options, part.Options()) {
			continue
		}
		if part, err = unit.NewFile(options); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		files[file] = part.String()
	}
	detached, err := unit.NewFile(useBuilt(main, built))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return detached.WithFiles(files)
}

// IsBundledAs reports whether a stored unit has the bundled form of a file. Earlier versions also stored the
// ignored files of a context, and these make no difference.
func (b *Builds) IsBundledAs(stored, f *unit.File) bool {
	_, present := f.SplitFiles()
	if !slices.ContainsFunc(b.all, func(r *Recipe) bool { return present[r.File] != "" }) {
		return false
	}
	modes := bundlefile.ReadModes(f)
	options, files := withoutFiles(stored, func(name string, isDir bool) bool {
		_, hasFile := present[name]
		_, hasMode := modes[name]
		return !hasFile && !hasMode && slices.ContainsFunc(b.all, func(r *Recipe) bool {
			return buildFiles{context: r.Context, ignore: r.files.Ignore}.excludes(path.Join(b.base, name), isDir)
		})
	})
	rest, err := unit.NewFile(options)
	if err == nil {
		rest, err = rest.WithFiles(files)
	}
	return err == nil && rest.Hash() == f.Hash()
}

// withoutFiles splits a bundle, and leaves out some files with their modes.
func withoutFiles(f *unit.File, drops func(name string, isDir bool) bool) ([]unit.Option, map[string]string) {
	main, files := f.SplitFiles()
	maps.DeleteFunc(files, func(name, _ string) bool { return drops(name, false) })
	return slices.DeleteFunc(main.Options(), func(o unit.Option) bool {
		var name string
		if o.Section != bundlefile.ModesSection {
			return false
		}
		_, err := fmt.Sscanf(o.Value, "%q", &name)
		return err == nil && drops(name, o.Name == "Directory")
	}), files
}

// useBuilt replaces the references to .build files.
func useBuilt(options []unit.Option, recipes []*Recipe) (result []unit.Option) {
	for _, o := range options {
		value := strings.Trim(podman.Option(o).Text(), `"`)
		switch {
		case o.Section == "Container" && o.Name == "Image":
			i := slices.IndexFunc(recipes, func(r *Recipe) bool { return value == r.File || value == r.Unless })
			if i >= 0 && value != "" {
				o.Value = recipes[i].Image
			}
		case o.Section == "Unit" && slices.Contains([]string{"After", "BindsTo", "Requires", "Requisite", "Wants"}, o.Name):
			names := podman.Words(value)
			others := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
				return slices.ContainsFunc(recipes, func(r *Recipe) bool { return name == r.File || name == r.service })
			})
			if len(others) < len(names) {
				o.Value = strings.Join(others, " ")
			}
			if o.Value == "" && len(names) > 0 {
				continue
			}
		}
		result = append(result, o)
	}
	return result
}

// entry makes the unit with the given name from a file. It appends the extra options.
func (x *index) entry(name string, s *source, extra []unit.Option) (Entry, error) {
	if !unit.Name(name).IsQuadlet() || len(x.sorted(".build")) == 0 {
		return x.newBundler(name, s).bundleUnit(s, extra)
	}
	lean := x.newBundler(name, s)
	lean.skipsBuilds = true
	detached, errLean := lean.bundleUnit(s, extra)
	e, errBundled := x.newBundler(name, s).bundleUnit(s, extra)
	if errLean != nil && errBundled != nil { // the context is not to blame, since it can stay out of the unit
		return Entry{}, errLean
	}
	if errLean != nil || lean.index != x { // the file is itself a bundle
		return e, errBundled
	}
	builds, err := lean.readBuilds(detached.File)
	if kept, ok := errors.AsType[*keptBuild](err); ok {
		return e.warnAbout(kept), errBundled
	}
	if err != nil {
		return Entry{}, err
	}
	if builds == nil {
		return e, errBundled
	}
	if errBundled != nil {
		builds.Unbundled = errBundled
		detached.Builds = builds
		detached.File, err = builds.Detach(name, detached.File, func(*Recipe) bool { return true })
		return detached, err
	}
	maps.Copy(builds.files, namesOf(e.File))
	for name := range namesOf(detached.File) {
		builds.files[name] = slices.ContainsFunc(builds.all, func(r *Recipe) bool { return r.File == name })
	}
	e.Builds = builds
	return e, nil
}

// namesOf returns the names of the files and of the empty directories in a bundle.
func namesOf(f *unit.File) map[string]bool {
	names := map[string]bool{}
	_, files := f.SplitFiles()
	for name := range files {
		names[name] = true
	}
	for name := range bundlefile.ReadModes(f) {
		names[name] = true
	}
	return names
}

// keptBuild is the reason why the builds of a unit stay on its machine.
type keptBuild struct {
	file   *source
	key    string
	reason string
}

func (k *keptBuild) Error() string { return k.reason }

func (e Entry) warnAbout(k *keptBuild) Entry {
	for i, s := range e.Sources {
		if s.Path != k.file.Path || s.Name != k.file.Name {
			continue
		}
		w := unit.Warning{Key: k.key, Text: k.reason + ", so each machine builds the image for itself, also at a fail-over"}
		if at := slices.IndexFunc(s.File.Options(), func(o unit.Option) bool { return o.Name == k.key }); at >= 0 {
			w.Line = s.File.Line(at)
		}
		e.Sources[i].Warnings = append(slices.Clip(s.Warnings), w)
	}
	return e
}

// readBuilds returns the Builds of a bundler that has skipped them, or nil if there are none. The error may be a
// *keptBuild: builds may depend on each other, so then all of the unit's builds stay.
func (b *bundler) readBuilds(lean *unit.File) (*Builds, error) {
	builds := &Builds{files: map[string]bool{}, base: b.base}
	parts := b.bundle().Parts
	for _, s := range b.sorted(".build") {
		p := b.part(s)
		isUser := func(user podman.Part) bool {
			names := []string{s.Name, p.PodmanName(), p.Value(composefile.BuildSection, "Unless")}
			return user.Get("Image") != "" && slices.Contains(names, user.Get("Image"))
		}
		isFallback := p.Value(composefile.BuildSection, "Unless") != "" && slices.ContainsFunc(parts, isUser)
		if !b.added[s] && !isFallback {
			continue
		}
		if !slices.ContainsFunc(parts, isUser) || slices.ContainsFunc(parts, func(o podman.Part) bool { return needsBuildFile(o, s.Name, isUser(o)) }) {
			return nil, &keptBuild{file: s, reason: "the image is not only the Image= of a container"}
		}
		r, err := b.recipeOf(s)
		if key, ok := errors.AsType[obstacle](err); ok {
			return nil, &keptBuild{file: s, key: string(key), reason: key.Error()}
		}
		if err != nil {
			return nil, faultAt(s.Path, 0, err)
		}
		builds.all = append(builds.all, r)
		builds.files[s.Name] = true
	}
	if builds.all == nil {
		return nil, nil
	}
	detached, err := builds.Detach(b.Name, lean, func(*Recipe) bool { return false })
	if err != nil {
		return nil, err
	}
	detachedMain, detachedFiles := detached.SplitFiles()
	for _, use := range bundlefile.Open(b.Name, detachedMain, detachedFiles).Images() {
		for _, r := range builds.all {
			switch {
			case use.Name != r.Image || slices.Contains(builds.Recipes, r):
			case use.Obstacle != "":
				return nil, &keptBuild{file: b.units[r.File], reason: use.Part.Name + " has " + use.Obstacle + "="}
			default:
				builds.Recipes = append(builds.Recipes, r)
			}
		}
	}
	return builds, nil
}

// needsBuildFile reports whether a part uses a built image in a way that an ID cannot replace.
func needsBuildFile(p podman.Part, name string, isUser bool) bool {
	if isUser && podman.Section(p.Name) != "Container" {
		return true
	}
	return slices.ContainsFunc(p.All("Mount"), func(mount string) bool { return strings.Contains(mount, name) })
}

// recipeOf reads a .build file once for all units, so that they share one scan of its context. The chain has the
// files that wait for this one as their base.
func (b *bundler) recipeOf(s *source, chain ...string) (*Recipe, error) {
	s.used = true
	if s.recipe != nil {
		return s.recipe, nil
	}
	if slices.Contains(chain, s.Name) {
		return nil, fmt.Errorf("the builds need each other as a base: %s", strings.Join(chain, ", "))
	}
	p := b.part(s)
	for _, dropIn := range b.dropInsOf(p.Service()) {
		p.Overrides = append(p.Overrides, bundlefile.ToPodman(dropIn.File)...)
	}
	r, err := readRecipe(b.dir, path.Dir(s.Path), p, b.isCompose())
	if err != nil {
		return nil, err
	}
	r.Bases = map[string]*Recipe{}
	for _, line := range p.Values(composefile.BuildSection, "Base") {
		name, file, _ := strings.Cut(line, " ")
		if b.units[file] == nil { // the service has no Dockerfile, so its image is pulled
			continue
		}
		if r.Bases[name], err = b.recipeOf(b.units[file], append(slices.Clip(chain), s.Name)...); err != nil {
			return nil, err
		}
	}
	s.recipe = r
	return r, nil
}

func (b *bundler) isCompose() bool { return composefile.IsService(b.main.All("Label")) }
