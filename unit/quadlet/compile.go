package quadlet

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// DefaultGenerator is the documented path of Podman's systemd generator.
const DefaultGenerator = "/usr/lib/systemd/system-generators/podman-system-generator"

// Version returns the version of Podman's generator, such as "5.4.2". It returns an error if this
// machine cannot run Quadlet files.
func Version(ctx context.Context, generator string) (string, error) {
	out, err := exec.CommandContext(ctx, generator, "-version").Output()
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

// compile writes the files of a unit to its directory and returns the services that Podman's
// generator makes of them.
func (r *Runner) compile(ctx context.Context, u unit.Unit) (*quadlet, []unit.Unit, error) {
	main, files := u.File.SplitFiles()
	// Podman requires a section such as [Container] even if it is empty. Add the header, because
	// unit.File drops empty sections.
	files[u.Name] = main.String() + "\n[" + unit.Name(u.Name).QuadletSection() + "]\n"
	dir := filepath.Join(r.sourceDir(u.Name), u.File.Hash().Short())
	if err := writeFiles(dir, files); err != nil {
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
	return readServices(u, compiled)
}

// writeFiles replaces the files of a directory.
func writeFiles(dir string, files map[string]string) error {
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for name, text := range files {
		if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		if err := root.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// The generator writes lines such as
//
//	quadlet-generator[42]: converting "web.container": unsupported key 'Foo' in group 'Container' in /PATH/web.container
var (
	logPrefix  = regexp.MustCompile(`^quadlet-generator\[\d+\]: `)
	conversion = regexp.MustCompile(`^converting "(\S+)": (.*?)(?: in \S+\.\w+)?$`)
)

// generate runs Podman's generator. An error has the form "web.container: REASON".
func (r *Runner) generate(ctx context.Context, dir, out string) error {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, r.cfg.Generator, "-no-kmsg-log", out)
	cmd.Env = append(os.Environ(), "QUADLET_UNIT_DIRS="+dir)
	cmd.Stderr = &stderr
	err := cmd.Run()
	var reasons []string
	for line := range strings.Lines(strings.ReplaceAll(stderr.String(), dir+"/", "")) {
		line = logPrefix.ReplaceAllString(strings.TrimSpace(line), "")
		if !strings.HasPrefix(line, "Warning: ") {
			reasons = append(reasons, conversion.ReplaceAllString(line, "$1: $2"))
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

// readServices reads the services that the generator has written.
func readServices(u unit.Unit, dir string) (*quadlet, []unit.Unit, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.service"))
	if err != nil {
		return nil, nil, err
	}
	q := &quadlet{Hash: u.File.Hash()}
	var services []unit.Unit
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, nil, err
		}
		f, err := unit.Parse(text)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", filepath.Base(path), err)
		}
		source := filepath.Base(f.Value("Unit", "SourcePath"))
		service := unit.Unit{Name: filepath.Base(path), File: finish(f)}
		services = append(services, service)
		if source == u.Name {
			q.Main = service.Name
		}
		if slices.Contains([]string{".container", ".pod", ".kube"}, filepath.Ext(source)) {
			q.Containers = append(q.Containers, service.Name)
		} else {
			q.Shared = append(q.Shared, service.Name)
		}
	}
	if q.Main == "" {
		return nil, nil, errors.New("podman's generator has made no service")
	}
	return q, services, nil
}

// finish adjusts a service that Podman's generator wrote:
//
//   - It removes SourcePath=, so that units that share a volume get identical volume services.
//   - It removes the [X-...] sections, which systemd ignores.
//   - It adds SuccessExitStatus=143, because podman exits with 143 after an ordinary stop.
func finish(f *unit.File) *unit.File {
	options := slices.DeleteFunc(f.Options(), func(o unit.Option) bool {
		return o.Name == "SourcePath" || strings.HasPrefix(o.Section, "X-")
	})
	options = append(options, unit.Option{Section: "Service", Name: "SuccessExitStatus", Value: "143"})
	finished, err := unit.NewFile(options)
	if err != nil {
		panic("quadlet: options of a valid file are invalid: " + err.Error())
	}
	return finished
}

// checkContainers returns an error if a service needs a container name that an unrelated container
// already has. Starting the service would replace that container.
func checkContainers(ctx context.Context, services []unit.Unit) error {
	owners := map[string]string{} // service by container name
	for _, s := range services {
		for _, command := range s.File.Values("Service", "ExecStart") {
			words := strings.Fields(strings.ReplaceAll(command, "--name=", "--name "))
			if i := slices.Index(words, "--name"); i >= 0 && i+1 < len(words) {
				owners[unit.Name(s.Name).Expand(words[i+1])] = s.Name
			}
		}
	}
	if len(owners) == 0 {
		return nil
	}
	out, err := exec.CommandContext(ctx, "podman", "ps", "--all", "--format", `{{.Names}},{{index .Labels "PODMAN_SYSTEMD_UNIT"}}`).Output()
	if err != nil {
		return fmt.Errorf("list containers: %w", err)
	}
	containers, err := csv.NewReader(bytes.NewReader(out)).ReadAll()
	if err != nil {
		return fmt.Errorf("list containers: %w", err)
	}
	for _, c := range containers {
		if service := owners[c[0]]; service != "" && service != c[1] {
			return fmt.Errorf("this machine has another container with the name %s", c[0])
		}
	}
	return nil
}
