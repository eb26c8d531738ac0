package deploy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/buildcontext"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// A plan builds each image once, and gives its ID to the units:
//
//  1. detach takes the .build files and their contexts out of the units.
//  2. choose finds the source of each image: a hash of the context, the Dockerfile and the flags. The cluster knows
//     the sources of the images that its units have. Each other source becomes a Build, for each architecture.
//  3. Apply runs all builds before it changes anything. A unit whose image has come out the same stays as it is.

// Build is an image that [Plan.Apply] builds on one machine.
type Build struct {
	// Images are its names in the units. Equal builds are done once.
	Images []string
	Arch   string
	// Context is relative to the folder. Bytes is its size without the ignored files.
	Context string
	Bytes   int64

	recipe *bundle.Recipe
	source string
	bases  map[string]Build // by their names in the Dockerfile
}

// String returns "build localhost/shop-web for amd64 from ./web (1.2 MB)". It has no build arguments.
func (b Build) String() string {
	place := b.Context
	if !strings.HasPrefix(place+"/", "./") && !strings.HasPrefix(place+"/", "../") {
		place = "./" + place
	}
	size := fmt.Sprintf("%.1f MB", float64(b.Bytes)/1e6)
	if b.Bytes < 1e6 {
		size = fmt.Sprintf("%d kB", (b.Bytes+999)/1000)
	}
	return fmt.Sprintf("build %s for %s from %s (%s)", strings.Join(b.Images, " and "), b.Arch, place, size)
}

// builds has the state of the steps above.
type builds struct {
	*imageChooser
	status api.Status

	machines []record.Machine
	recipes  map[string][]*bundle.Recipe // by unit of the folder
	unbuilt  map[*bundle.Recipe]bool     // see findPulled
	built    map[buildKey]string         // the IDs from the builds of Apply
	sources  map[string][]string         // of the images of the cluster, by ID
	todo     []Build
	waiting  map[string]waitingUnit
}

type buildKey struct{ source, arch string }

// waitingUnit is a unit whose file is complete only after the builds.
type waitingUnit struct {
	images []wantedImage
	change func(record.Unit) Change
}

// wantedImage is a built image that a unit must get.
type wantedImage struct {
	name    string
	source  string
	ids     map[string]string // by architecture; "" for one that is still to be built
	present unit.Image        // of the unit in the cluster; may be zero
}

func (w wantedImage) isPending() bool { return slices.Contains(slices.Collect(maps.Values(w.ids)), "") }

func newBuilds(chooser *imageChooser, status api.Status) *builds {
	return &builds{
		imageChooser: chooser, status: status,
		recipes: map[string][]*bundle.Recipe{}, built: map[buildKey]string{}, waiting: map[string]waitingUnit{},
	}
}

// detach rewrites the units that have builds. In a cluster that cannot build they keep their contexts, and so does an unchanged unit.
func (b *builds) detach(ctx context.Context, units []Unit) (warnings []Warning, err error) {
	if !slices.ContainsFunc(units, func(u Unit) bool { return u.Builds != nil }) {
		return nil, nil
	}
	canBuild, err := b.readCluster(ctx, units)
	if err != nil {
		return nil, err
	}
	if b.unbuilt, err = b.findPulled(ctx, units, canBuild); err != nil {
		return nil, err
	}
	isPulled := func(r *bundle.Recipe) bool { return b.unbuilt[r] }
	for i, u := range units {
		if u.Builds == nil {
			continue
		}
		recipes := slices.DeleteFunc(slices.Clone(u.Builds.Recipes), isPulled)
		for _, r := range u.Builds.Recipes {
			if b.isLoaded(r.Unless) {
				warnings = append(warnings, Warning{File: r.File, Text: "not built: the cluster has a loaded image " + r.Unless + "; to build it, set pull_policy: build"})
			} else if isPulled(r) {
				warnings = append(warnings, Warning{File: r.File, Text: "not built: the machines pull " + r.Unless + "; to build it, set pull_policy: build"})
			}
		}
		stored := b.cluster.units[u.Name].File
		isUnchanged := stored != nil && u.Builds.IsBundledAs(stored, u.File)
		switch {
		case !canBuild && u.Builds.Unbundled != nil:
			return nil, fmt.Errorf("%w; a context stays out of the unit once all machines run this version of strake", u.Builds.Unbundled)
		case !canBuild && isUnchanged:
			units[i].File = stored
			continue
		case !canBuild:
			continue
		case isUnchanged && !b.pulls:
			units[i].File = stored
			for _, r := range recipes {
				warnings = append(warnings, Warning{File: r.File, Text: "each machine still builds this image for itself: the next change builds it once for all, and so does --pull"})
			}
			continue
		}
		if units[i].File, err = u.Builds.Detach(u.Name, u.File, isPulled); err != nil {
			return nil, err
		}
		b.recipes[u.Name] = recipes
	}
	return warnings, nil
}

// readCluster finds the machines that can build, and reads the sources of the images that the units have now.
func (b *builds) readCluster(ctx context.Context, units []Unit) (canBuild bool, _ error) {
	var ids []string
	for _, u := range b.cluster.pulled {
		for name, image := range u.File.Images() {
			if image.IsOwn() && slices.ContainsFunc(units, func(u Unit) bool { return u.builds(name) }) {
				ids = slices.AppendSeq(ids, maps.Values(image.IDs))
			}
		}
	}
	slices.Sort(ids)
	var err error
	b.sources, err = b.client.BuildSources(ctx, slices.Compact(ids))
	if errors.Is(err, errors.ErrUnsupported) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read the builds: %w", err)
	}
	for _, m := range b.cluster.machines {
		if m.Facts["podman"] != "" && m.Facts["arch"] != "" {
			b.machines = append(b.machines, m)
		}
	}
	return true, nil
}

func (u Unit) builds(image string) bool {
	return u.Builds != nil && slices.ContainsFunc(u.Builds.Recipes, func(r *bundle.Recipe) bool { return r.Image == image })
}

// findPulled returns the recipes whose image is loaded, or comes from a registry. As Compose does, it tries a pull first. A unit
// of the cluster keeps its choice.
func (b *builds) findPulled(ctx context.Context, units []Unit, canBuild bool) (map[*bundle.Recipe]bool, error) {
	users := map[*bundle.Recipe][]Unit{}
	for _, u := range units {
		if u.Builds == nil {
			continue
		}
		for _, r := range u.Builds.Recipes {
			if r.Unless != "" {
				users[r] = append(users[r], u)
			}
		}
	}
	pulled := map[*bundle.Recipe]bool{}
	for r, units := range users {
		runs := func(image string) bool {
			return slices.ContainsFunc(units, func(u Unit) bool { return b.runs(u.Name, image) })
		}
		switch {
		case !canBuild, b.isLoaded(r.Unless), runs(r.Unless) && !b.lacksImage(units):
			pulled[r] = true
		case !runs(r.Image):
			_, err := b.client.PullImages(ctx, "", units[0].Unit)
			e, ok := errors.AsType[*api.Error](err)
			pullHasFailed := ok && e.Code == http.StatusBadGateway
			if err != nil && !pullHasFailed {
				return nil, fmt.Errorf("%s: pull %s: %w", units[0].Name, r.Unless, err)
			}
			pulled[r] = err == nil
		}
	}
	return pulled, nil
}

func (b *builds) isLoaded(image string) bool {
	return slices.ContainsFunc(b.loaded, func(l record.LoadedImage) bool { return l.Matches(image) })
}

// runs reports whether a unit of the cluster names an image.
func (b *builds) runs(name, image string) bool {
	return slices.ContainsFunc(b.cluster.units[name].Profile.Images, func(use unit.ImageUse) bool { return use.Name == image })
}

func (b *builds) lacksImage(units []Unit) bool {
	return slices.ContainsFunc(units, func(u Unit) bool { return string(b.status.Units[u.Name].Verdict.Code) == string(code.UnitNoImage) })
}

// choose is imageChooser.choose with the built images. An image that is still to be built has its source in place
// of the ID. The unit then waits, and Plan.build calls change with the complete unit.
func (b *builds) choose(ctx context.Context, u Unit, change func(record.Unit) Change) (_ *unit.File, changed []unit.Image, err error) {
	wanted, err := b.want(ctx, u)
	if err != nil {
		return nil, nil, err
	}
	if wanted == nil {
		return b.imageChooser.choose(ctx, u.Unit)
	}
	u.File = b.withImages(u.File, wanted)
	if u.File, changed, err = b.imageChooser.choose(ctx, u.Unit); err != nil {
		return nil, nil, err
	}
	if slices.ContainsFunc(wanted, wantedImage.isPending) {
		b.waiting[u.Name] = waitingUnit{images: wanted, change: change}
	}
	changed = slices.DeleteFunc(changed, func(image unit.Image) bool {
		return slices.ContainsFunc(wanted, func(w wantedImage) bool {
			return w.isPending() && slices.Contains(slices.Collect(maps.Values(image.IDs)), w.source)
		})
	})
	return b.withImages(u.File, wanted), changed, nil
}

// want returns the built images of a unit, and plans the builds that they need.
func (b *builds) want(ctx context.Context, u Unit) (wanted []wantedImage, _ error) {
	recipes, ok := b.recipes[u.Name]
	if !ok && u.Builds != nil { // an instance follows its template
		recipes = b.recipes[unit.Name(u.Name).Template()]
	}
	for _, r := range recipes {
		build, err := b.describe(ctx, r)
		if err != nil {
			return nil, err
		}
		w := wantedImage{name: r.Image, source: build.source, present: b.cluster.stored(u.Name).File.Images()[r.Image], ids: map[string]string{}}
		architectures, err := b.architectures(u, w.present)
		if err != nil {
			return nil, err
		}
		for _, arch := range architectures {
			if w.ids[arch] = b.find(w, arch); w.ids[arch] == "" {
				b.add(build, arch)
			}
		}
		wanted = append(wanted, w)
	}
	return wanted, nil
}

// architectures returns the architectures of the machines on which a unit may run.
func (b *builds) architectures(u Unit, present unit.Image) (all []string, _ error) {
	rules, _, err := unitfile.Read(u.Name, u.File, unitfile.Estimate)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", u.Name, err)
	}
	for _, m := range b.machines {
		if allows(rules, m) {
			all = append(all, m.Facts["arch"])
		}
	}
	if all == nil { // its machines may be away
		all = slices.Collect(maps.Keys(present.IDs))
	}
	if all == nil {
		return nil, fmt.Errorf("%s: no machine with Podman meets its platform and its rules, so its image has no architecture", u.Name)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// allows reports whether a machine meets the rules of a unit that name machines and their labels.
func allows(rules schedule.Unit, m record.Machine) bool {
	labels := m.Schedulable().Metadata
	isAllowed := strings.HasPrefix(m.ID, rules.MachineID) && rules.Require.Matches(labels)
	for key, values := range rules.Metadata {
		isAllowed = isAllowed && slices.Contains(values, labels[key])
	}
	return isAllowed
}

// find returns the ID of an image of the cluster that has the wanted source, or "". The unit's own image comes first.
func (b *builds) find(w wantedImage, arch string) string {
	if b.pulls {
		return ""
	}
	candidates := []string{w.present.IDs[arch]}
	for _, name := range slices.Sorted(maps.Keys(b.cluster.pulled)) {
		candidates = append(candidates, b.cluster.pulled[name].File.Images()[w.name].IDs[arch])
	}
	for _, id := range candidates {
		if slices.Contains(b.sources[id], w.source) {
			return id
		}
	}
	return ""
}

// describe returns the Build of a recipe, without an architecture.
func (b *builds) describe(ctx context.Context, r *bundle.Recipe) (Build, error) {
	source, size, err := r.Scan(ctx)
	if err != nil {
		return Build{}, fmt.Errorf("%s: %w", r.File, err)
	}
	build := Build{Images: []string{r.Image}, Context: r.Context, Bytes: size, recipe: r, source: source, bases: map[string]Build{}}
	for _, name := range slices.Sorted(maps.Keys(r.Bases)) {
		if b.unbuilt[r.Bases[name]] {
			continue
		}
		if build.bases[name], err = b.describe(ctx, r.Bases[name]); err != nil {
			return Build{}, err
		}
		build.source = fmt.Sprintf("%x", sha256.Sum256([]byte(build.source+name+build.bases[name].source)))
	}
	return build, nil
}

// add adds a build after its bases. These run again, so that the machine surely has them: its cache makes that quick.
func (b *builds) add(next Build, arch string) {
	for _, name := range slices.Sorted(maps.Keys(next.bases)) {
		b.add(next.bases[name], arch)
	}
	next.Arch = arch
	for i, other := range b.todo {
		if other.source == next.source && other.Arch == next.Arch {
			b.todo[i].Images = distinct.Append(other.Images, next.Images...)
			return
		}
	}
	b.todo = append(b.todo, next)
}

// warnAboutDockerfiles names the lines that Podman may build otherwise than Docker. Each machine of the architecture
// may get the build, so the oldest version counts.
func (b *builds) warnAboutDockerfiles() (warnings []Warning) {
	for _, next := range b.todo {
		var versions []string
		for _, m := range b.machines {
			if m.Facts["arch"] == next.Arch {
				versions = append(versions, m.Facts["podman"])
			}
		}
		r := next.recipe
		if !r.DockerNames || versions == nil {
			continue
		}
		build := buildcontext.Build{Dockerfile: r.Dockerfile, Flags: r.Flags, Arch: next.Arch}
		oldest := slices.MinFunc(versions, oschannel.Compare)
		for _, d := range buildcontext.Differences(build) {
			if d.Before != "" && oschannel.Compare(oldest, d.Before) >= 0 {
				continue
			}
			w := Warning{File: r.DockerfilePath, Line: d.Line, Text: "Podman " + oldest + " " + d.Text}
			if w.File == "" {
				w = Warning{File: r.File, Text: fmt.Sprintf("line %d of the Dockerfile: %s", d.Line, w.Text)}
			}
			warnings = append(warnings, w)
		}
	}
	return warnings
}

// withImages adds the wanted images to a file. A unit keeps its present image if that has all wanted IDs, so
// that a machine of another architecture can be away without a restart.
func (b *builds) withImages(f *unit.File, wanted []wantedImage) *unit.File {
	images := f.Images()
	for _, w := range wanted {
		image := unit.Image{IDs: map[string]string{}}
		isPresent := true
		for arch, id := range w.ids {
			image.IDs[arch] = cmp.Or(id, b.built[buildKey{w.source, arch}], w.source)
			isPresent = isPresent && image.IDs[arch] == w.present.IDs[arch]
		}
		if isPresent {
			image = w.present
		}
		images[w.name] = image
	}
	return f.WithImages(images)
}

// BuildError means that a build has failed. The plan has then changed nothing.
type BuildError struct {
	Build Build
	Err   error
}

// Error names the .build file, the image and the reason.
func (e *BuildError) Error() string {
	reason := e.Err.Error()
	if refusal, ok := errors.AsType[*api.Error](e.Err); ok && refusal.Message != "" {
		reason = refusal.Message
	}
	text := fmt.Sprintf("the build of %s for %s has failed, so nothing was changed: %s", strings.Join(e.Build.Images, " and "), e.Build.Arch, reason)
	if e.Build.recipe == nil {
		return text
	}
	return e.Build.recipe.File + ": " + text
}

// Unwrap returns Err.
func (e *BuildError) Unwrap() error { return e.Err }

// build runs the builds of a plan, and completes the units that have waited for them.
func (p *Plan) build(ctx context.Context, client *api.Client, o WaitOptions) error {
	if p.builds == nil {
		return nil
	}
	for _, next := range p.builds.todo {
		o.report(Event{Build: &next})
		id, err := p.builds.run(ctx, client, next, o)
		if err != nil {
			return &BuildError{Build: next, Err: err}
		}
		p.builds.built[buildKey{next.source, next.Arch}] = id
	}
	for i, planned := range p.Changes {
		waiting, ok := p.builds.waiting[planned.Unit]
		if !ok {
			continue
		}
		u := p.units[planned.Unit]
		u.File = p.builds.withImages(u.File, waiting.images)
		p.units[u.Name] = u
		next, err := record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File)
		if err != nil {
			return fmt.Errorf("%s: %w", u.Name, err)
		}
		change := waiting.change(next)
		p.Changes[i].Verb = change.Verb
		p.Changes[i].step.IsDown = change.step.IsDown
		for _, w := range waiting.images {
			if image := u.File.Images()[w.name]; !maps.Equal(image.IDs, w.present.IDs) {
				p.Changes[i].Images = append(p.Changes[i].Images, image)
			}
		}
	}
	p.Changes = slices.DeleteFunc(p.Changes, func(c Change) bool { return c.Verb == "" })
	p.builds = nil
	return nil
}

// run streams the context to the cluster, and returns the ID of the image.
func (b *builds) run(ctx context.Context, client *api.Client, build Build, o WaitOptions) (string, error) {
	request := build.recipe.Build
	request.Arch = build.Arch
	request.Source = build.source
	request.Pull = b.pulls
	for _, name := range slices.Sorted(maps.Keys(build.bases)) {
		id := b.built[buildKey{build.bases[name].source, build.Arch}]
		request.Flags = append(slices.Clip(request.Flags), "--build-context="+name+"=container-image://"+id)
	}
	files, pipe := io.Pipe()
	written := make(chan error, 1)
	go func() {
		err := build.recipe.WriteContext(ctx, pipe)
		written <- err
		pipe.CloseWithError(err)
	}()
	lines := &lineWriter{emit: func(line string) { o.report(Event{BuildOutput: line}) }}
	image, err := client.Build(ctx, request, files, lines)
	lines.flush()
	_ = files.Close() // it ends the goroutine if the server has refused the context
	if local := <-written; local != nil && !errors.Is(local, io.ErrClosedPipe) {
		return "", local
	}
	if err == nil && image.IDs[build.Arch] == "" {
		err = errors.New("the server has sent no ID")
	}
	return image.IDs[build.Arch], err
}

// lineWriter emits each line that is not empty. A progress bar ends its lines with a carriage return.
type lineWriter struct {
	emit func(line string)
	line []byte
}

func (w *lineWriter) Write(p []byte) (int, error) {
	const maxLine = 16 << 10
	for _, c := range p {
		if c != '\n' && c != '\r' {
			w.line = append(w.line, c)
		}
		if c == '\n' || c == '\r' || len(w.line) >= maxLine {
			w.flush()
		}
	}
	return len(p), nil
}

// terminalStyle matches the sequences for colours and the cursor, which many build tools write.
var terminalStyle = lazy.Regexp(`\x1b\[[0-9;?]*[A-Za-z]`)

func (w *lineWriter) flush() {
	if line := terminalStyle().ReplaceAll(w.line, nil); len(line) > 0 {
		w.emit(string(line))
	}
	w.line = w.line[:0]
}

// shown returns the file of a unit for a diff: with its present images, and a line for each that waits for a build.
func (b *builds) shown(name string, f *unit.File) (_ *unit.File, notes string) {
	if b == nil || b.waiting[name].images == nil {
		return f, ""
	}
	images := f.Images()
	for _, w := range b.waiting[name].images {
		if w.isPending() {
			images[w.name] = w.present
			notes += "The image " + w.name + " would be built.\n"
		}
	}
	return f.WithImages(images), notes
}
