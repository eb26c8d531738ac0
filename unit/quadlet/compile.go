package quadlet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// DefaultGenerator is the documented path of Podman's systemd generator.
const DefaultGenerator = "/usr/lib/systemd/system-generators/podman-system-generator"

// generatorVersion returns the version of Podman's generator, such as "5.4.2". It returns an error if this
// machine cannot run Quadlet files.
func generatorVersion(ctx context.Context, generator string) (string, error) {
	out, err := command.Output(ctx, podmanhost.Timeout, generator, "-version")
	if err != nil {
		return "", fmt.Errorf("version of podman: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// recordSuffix ends the names of the files that save loaded units for the next Runner.
const recordSuffix = ".json"

func (r *Runner) recordFile(name string) string { return filepath.Join(r.cfg.Dir, name+recordSuffix) }

// sourceDir returns the directory with the Quadlet files of a unit, and the files that they refer to.
// Each version of the unit has a subdirectory. Running containers can use the files.
func (r *Runner) sourceDir(name string) string { return filepath.Join(r.cfg.Dir, name) }

func (r *Runner) versionDir(name string, h unit.Hash) string {
	return filepath.Join(r.sourceDir(name), h.Short())
}

// inputSuffix marks the directory that the generator reads. It has only the Quadlet files of a unit,
// because the generator would also compile files in mounted directories.
const inputSuffix = ".input"

// compileOptions has what differs between a load and a rehearsal.
type compileOptions struct {
	dir     string // for the input of the generator
	secrets map[string][]byte
	images  map[string]string
	slot    slot // that the unit fills

	isRehearsal bool
}

// compile returns the services that Podman's generator makes of a unit. It merges the drop-ins itself,
// because Podman 4.9 ignores them.
func (r *Runner) compile(ctx context.Context, u unit.Unit, b unpacked, with compileOptions) (*quadlet, []unit.Unit, error) {
	secrets := secretRewriter{dir: r.secretsDir(u.Name), values: with.secrets}
	parts, hasNames, err := r.joinOverlay(b.Bundle)
	if err != nil {
		return nil, nil, err
	}
	q := &quadlet{Format: recordFormat, Hash: u.File.Hash(), HasNames: hasNames, Slot: with.slot}
	parts = slices.Clone(parts)
	if q.PublishedAt, err = r.innerAddresses(u); err != nil {
		return nil, nil, fmt.Errorf("list the addresses of the machine: %w", err)
	}
	parts[0].Options = publishAt(q.PublishedAt, u, b.Bundle, parts[0])
	rules, err := r.joinBridges(ctx, q, b.Bundle, parts, with.isRehearsal)
	if err != nil {
		return nil, nil, err
	}
	input, images, pinned := map[string]shipped{}, with.images, map[string]string{}
	fleetOptions, _, _ := unit.ParseOptions(u.Name, u.File) // invalid options are zero
	for i, p := range parts {
		if fleetOptions.ImageCheck && p.Unit == u.Name && !with.isRehearsal {
			if p.Options, err = r.withImageCheck(ctx, b.Bundle, p, images); err != nil {
				return nil, nil, err
			}
		}
		if p.Options, err = pin(b.Bundle, p, images, pinned); err == nil && b.Owner != "" && p.Unit == u.Name {
			var unknown error
			p, err = b.AsOwner(p, b.account, func() (hasUser bool) {
				hasUser, unknown = imageHasUser(ctx, b.Bundle, p, images)
				return hasUser
			})
			err = cmp.Or(err, unknown)
			b.Parts[i].Overrides = p.Overrides
		}
		if err != nil {
			return nil, nil, err
		}
		if i == 0 {
			p.Options = slices.Concat(p.Options, rules)
		}
		var options []podman.Option
		for _, o := range secrets.rewrite(p, b.HasUserNS(p)) {
			if o.Section == "Container" && o.Name == "EnvironmentFile" {
				o = podman.MapWords(o, func(file string) string { return secrets.credential(p, file) })
			}
			options = append(options, podman.MapAndLabelMounts(o, func(m podman.Mount) (source string, isOurs bool) {
				if folder := b.folders[podman.Relative(p.Expand(m.Source))]; folder != "" && podman.IsRelative(m.Source) {
					return escapeSpecifiers(filepath.Join(r.cfg.DataDir, folder)), true
				}
				source = secrets.credential(p, m.Source)
				return source, source != m.Source || podman.IsRelative(source) && filepath.IsLocal(p.Expand(source))
			}))
		}
		if i == 0 && q.Slot.Name != "" {
			q.Input = sumOfSlot(q.Slot, options)
		}
		f, err := bundlefile.FromPodman(options)
		if err := errors.Join(err, secrets.err); err != nil {
			return nil, nil, err
		}
		// Podman requires a section such as [Container] even if it is empty. Add the header, because
		// unit.File drops empty sections.
		input[p.Name] = shipped{text: "[" + podman.Section(p.Name) + "]\n" + forPodman(f), Mode: bundlefile.DefaultMode(false)}
	}
	q.Secrets = secrets.copies
	q.SecretNames = slices.Sorted(maps.Keys(secrets.values))
	q.Images, q.pinned = images, pinned
	q.Input = cmp.Or(q.Input, sumOfInput(q.Hash, input[u.Name].text))
	dir := with.dir
	defer os.RemoveAll(dir)
	if err := writeFiles(dir, input); err != nil {
		return nil, nil, err
	}
	compiled, err := os.MkdirTemp(r.cfg.Dir, ".compiled-")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(compiled)
	if err := r.generate(ctx, dir, compiled); err != nil {
		return nil, nil, err
	}
	services, err := q.readServices(b.Bundle, compiled)
	if err == nil {
		err = r.addRecreation(b.Bundle, services)
	}
	q.describe(b.Bundle)
	return q, services, err
}

// forPodman returns the text of a file. If a value ends in a backslash, Podman would continue it with
// the next setting.
func forPodman(f *unit.File) string { return strings.ReplaceAll(f.String(), "\\\n\n", "\n") }

// install writes the files that the services of a unit refer to.
func (r *Runner) install(name string, q *quadlet, b unpacked, a arrival) error {
	if err := r.checkConflicts(b, a); err != nil {
		return err
	}
	dir := r.versionDir(q.Slot.place(name), q.version())
	if _, err := os.Lstat(dir); err != nil { // else containers may have mounted the files
		content, err := b.content(".", ".")
		if err == nil {
			err = writeFiles(dir, content)
		}
		if err != nil {
			return err
		}
	}
	if err := r.ship(b, a); err != nil {
		return err
	}
	if slices.ContainsFunc(b.Parts, func(p podman.Part) bool { return podman.HasOverlay(b.Attachments(p)) }) {
		if err := r.saveOverlayFile(); err != nil {
			return fmt.Errorf("network with Driver=overlay: %w", err)
		}
	}
	if filepath.Ext(name) == ".kube" { // Podman resolves the paths in the YAML when the service starts
		if err := r.linkFolders(dir, b.folders); err != nil {
			return err
		}
	}
	for file, text := range q.pinned {
		if err := replaceFile(filepath.Join(dir, file), []byte(text), bundlefile.Mode{Bits: 0o600}); err != nil {
			return err
		}
	}
	return writeSecrets(q.Secrets, r.secrets[name])
}

// linkFolders replaces the folders with data by links.
func (r *Runner) linkFolders(dir string, folders map[string]string) error {
	var linked []string
	for _, source := range slices.Sorted(maps.Keys(folders)) {
		if slices.ContainsFunc(linked, func(outer string) bool { return podman.Within(source, outer) }) {
			continue
		}
		linked = append(linked, source)
		link := filepath.Join(dir, source)
		if err := errors.Join(os.RemoveAll(link), os.Symlink(filepath.Join(r.cfg.DataDir, folders[source]), link)); err != nil {
			return err
		}
	}
	return nil
}

// The generator writes lines such as
//
//	quadlet-generator[42]: converting "web.container": unsupported key 'Foo' in group 'Container' in /PATH/web.container
var (
	logPrefix  = lazy.Regexp(`^quadlet-generator\[\d+\]: `)
	conversion = lazy.Regexp(`^converting "(\S+)": (.*?)(?: in \S+\.\w+)?$`)
)

// generate runs Podman's generator. An error has the form "web.container: REASON".
func (r *Runner) generate(ctx context.Context, dir, out string) error {
	ctx, cancel := context.WithTimeout(ctx, podmanhost.Timeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := command.New(ctx, r.cfg.Generator, "-no-kmsg-log", out)
	cmd.Env = append(os.Environ(), "QUADLET_UNIT_DIRS="+dir)
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	err := cmd.Run()
	var reasons []string
	for line := range strings.Lines(strings.ReplaceAll(stderr.String(), dir+"/", "")) {
		line = logPrefix().ReplaceAllString(strings.TrimSpace(line), "")
		if !strings.HasPrefix(line, "Warning: ") {
			reasons = append(reasons, conversion().ReplaceAllString(line, "$1: $2"))
		}
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrNotExist):
		return errors.New("this machine has no podman with Quadlet support")
	case len(reasons) == 0:
		return fmt.Errorf("podman's generator: %w", err)
	}
	return errors.New(strings.Join(reasons, "; "))
}

// readServices reads the services that the generator has written, and records their names.
func (q *quadlet) readServices(b podman.Bundle, dir string) (services []unit.Unit, err error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.service"))
	if err != nil {
		return nil, err
	}
	for _, path := range paths {
		if _, err := os.Readlink(path); err == nil {
			continue // from Alias=; systemd makes the link again
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		name := filepath.Base(path)
		f, err := unit.Parse(bytes.ReplaceAll(text, []byte(q.version().Short()+inputSuffix), []byte(q.version().Short())))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		i := slices.IndexFunc(b.Parts, func(p podman.Part) bool { return p.Name == filepath.Base(f.Value("Unit", "SourcePath")) })
		if i < 0 {
			return nil, fmt.Errorf("podman's generator has made the unknown service %s", name)
		}
		p := b.Parts[i]
		if f, err = bundlefile.FromPodman(append(bundlefile.ToPodman(f), p.Overrides...)); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		services = append(services, unit.Unit{Name: name, File: finish(f, p)})
		if i == 0 {
			q.Main = name
		}
		if p.HasContainers() {
			q.Containers = append(q.Containers, name)
		} else {
			q.Shared = append(q.Shared, name)
		}
	}
	if q.Main == "" {
		return nil, errors.New("podman's generator has made no service")
	}
	return services, nil
}

// finish adjusts a service that Podman's generator wrote:
//
//   - It removes SourcePath=, so that units that share a volume get identical volume services.
//   - It removes the [X-...] sections, which systemd ignores.
//   - It adds SuccessExitStatus=143, because podman exits with 143 after an ordinary stop. A container with
//     Type=oneshot or MayEnd=yes does not get it: if it was stopped, it has not done its work.
//   - It lets the journal get the lines of a job only once.
func finish(f *unit.File, p podman.Part) *unit.File {
	options := slices.DeleteFunc(f.Options(), func(o unit.Option) bool {
		return o.Name == "SourcePath" || strings.HasPrefix(o.Section, "X-")
	})
	mustFinish := f.Value("Service", "Type") == "oneshot" || podman.IsTrue(p.Value(composefile.Section, "MayEnd"))
	if !p.HasContainers() || !mustFinish {
		options = append(options, unit.Option{Section: "Service", Name: "SuccessExitStatus", Value: "143"})
	}
	for i, o := range options {
		if o.Section == "Service" && o.Name == "ExecStart" && printsToJournal(f, p) {
			options[i].Value = withLogFile(o.Value)
		}
	}
	finished, err := unit.NewFile(options)
	if err != nil {
		panic("quadlet: options of a valid file are invalid: " + err.Error())
	}
	return finished
}

// printsToJournal reports whether Podman stays attached to the container of a service, and so prints its lines to the journal.
func printsToJournal(service *unit.File, p podman.Part) bool {
	isJob := podman.Section(p.Name) == "Container" && service.Value("Service", "Type") == "oneshot"
	hasOwnCommand := p.Value("Service", "ExecStart") != ""
	isRedirected := service.Value("Service", "StandardOutput") != "" || service.Value("Service", "StandardError") != ""
	return isJob && !hasOwnCommand && !isRedirected
}

// withLogFile replaces the default log driver of "podman run", which would write each line to the journal, too. The
// file serves "podman logs". Its other name, k8s-file, fails if containers.conf has a log_tag.
func withLogFile(command string) string {
	hasOwnLog := strings.Contains(command, " --log-driver") || strings.Contains(command, " --log-opt")
	if hasOwnLog {
		return command
	}
	return strings.Replace(command, " run ", " run --log-driver=json-file --log-opt=max-size=10mb ", 1)
}
