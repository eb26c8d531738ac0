package bundle

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/container/buildcontext"
	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Recipe is a .build file that one machine can build for all others. It is not safe for concurrent use.
//
// Package compose writes what Podman's keys cannot say into a section of its own:
//
//	[X-Build]
//	Line="FROM alpine\n"       the Dockerfile, in place of File=
//	Base=acme/base base.build  this name in the Dockerfile means the image of another .build file
//	Unless=docker.io/acme/app  the containers name this image, and get the built one only if no registry has it
type Recipe struct {
	// Build lacks Arch and Source.
	unit.Build
	// File is the name of the .build file.
	File string
	// Context is the path of the context, relative to the folder. It may leave the folder.
	Context string
	// DockerfilePath is relative to the folder, too. It is "" for a Dockerfile within the .build file.
	DockerfilePath string
	// Unless is the name of an image that makes the build needless if a registry has it, or "".
	Unless string
	// Bases are the builds that must come first, by the names of their images in the Dockerfile.
	Bases map[string]*Recipe

	service string
	files   buildcontext.Context
	scanned buildcontext.Summary
}

// Scan reads the context. It returns [unit.Build.Source] for a Recipe without Bases, and the size of the files that are not ignored.
func (r *Recipe) Scan(ctx context.Context) (source string, bytes int64, err error) {
	if r.scanned.Sum == "" {
		scanned, err := r.files.Scan(ctx)
		if err != nil {
			return "", 0, fmt.Errorf("context %s: %w", r.Context, err)
		}
		r.scanned = scanned
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %q %q %t", r.scanned.Sum, r.Dockerfile, r.Flags, r.DockerNames))
	return fmt.Sprintf("%x", sum), r.scanned.Bytes, nil
}

// WriteContext writes the files that are not ignored as a tar file. It fails if they have changed since Scan. After
// an error, the output is unusable.
func (r *Recipe) WriteContext(ctx context.Context, w io.Writer) error {
	if _, _, err := r.Scan(ctx); err != nil {
		return err
	}
	if err := r.files.WriteTar(ctx, w, r.scanned); err != nil {
		return fmt.Errorf("context %s: %w", r.Context, err)
	}
	return nil
}

// obstacle is a key of a .build file whose meaning depends on the machine of the unit.
type obstacle string

func (o obstacle) Error() string { return string(o) + "= depends on the machine" }

// flagOfKey has the keys of [Build] that stand for a flag of "podman build".
var flagOfKey = map[string]string{
	"Annotation": "--annotation", "BuildArg": "--build-arg", "DNS": "--dns", "DNSOption": "--dns-option", "DNSSearch": "--dns-search",
	"Environment": "--env", "Label": "--label", "Network": "--network", "Pull": "--pull", "Retry": "--retry",
	"RetryDelay": "--retry-delay", "Target": "--target", "TLSVerify": "--tls-verify",
}

var (
	// needlessFlag matches the flags that the machine sets itself.
	needlessFlag = regexp.MustCompile(`^--(format=.*|layers|force-rm)$`)
	// fullNameFlag matches the flag with which package compose completes a short name for a machine's own build.
	fullNameFlag = regexp.MustCompile(`^--build-context=[^=]+=docker-image://`)
)

// readRecipe reads a .build file in a directory of the folder. The error may be an obstacle.
func readRecipe(folder fs.FS, dir string, p podman.Part, isCompose bool) (*Recipe, error) {
	r := &Recipe{File: p.Name, Unless: p.Value(composefile.BuildSection, "Unless"), service: p.Service()}
	r.DockerNames = isCompose
	for _, o := range slices.Concat(p.Options, p.Overrides) {
		if !isPortable(o, isCompose) {
			return nil, obstacle(o.Name)
		}
	}
	if tags := p.All("ImageTag"); len(tags) > 0 {
		r.Image = tags[0]
	}
	if r.Image == "" || strings.ContainsAny(r.Image, `%$ "'`) {
		return nil, obstacle("ImageTag")
	}
	var err error
	if r.Flags, err = flagsOf(p, isCompose); err != nil {
		return nil, err
	}
	source, err := findBuildFiles(folder, dir, p, isCompose)
	if err != nil {
		return nil, err
	}
	r.Context = source.context
	r.Dockerfile = source.text
	r.DockerfilePath = source.dockerfile
	r.files.Ignore = source.ignore
	r.files.Dir, err = openContext(folder, source.context)
	return r, err
}

func isPortable(o podman.Option, isCompose bool) bool {
	switch o.Section {
	case "Build":
		others := []string{"File", "ForceRM", "IgnoreFile", "ImageTag", "PodmanArgs", "ServiceName", "SetWorkingDirectory"}
		return flagOfKey[o.Name] != "" || slices.Contains(others, o.Name)
	case "Unit":
		isOrder := o.Name == "After" || o.Name == "Wants"
		awaitsNetwork := isOrder && strings.TrimSpace(o.Text()) == "network-online.target"
		return awaitsNetwork || o.Name == "Description" || o.Name == "Documentation"
	case "Service":
		return isCompose || o.Name == "TimeoutStartSec" || o.Name == "RemainAfterExit"
	}
	return true
}

// flagsOf returns unit.Build.Flags.
func flagsOf(p podman.Part, isCompose bool) (flags []string, _ error) {
	keys := []string{"PodmanArgs"}
	for key := range flagOfKey {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	for _, key := range keys {
		words, ok := literalWords(p.Values("Build", key))
		if !ok {
			return nil, obstacle(key)
		}
		for i := 0; i < len(words); i++ {
			flag := words[i]
			switch {
			case key == "TLSVerify":
				flag = fmt.Sprint("--tls-verify=", podman.IsTrue(flag))
			case key != "PodmanArgs":
				flag = flagOfKey[key] + "=" + flag
			case i+1 < len(words) && !strings.HasPrefix(words[i+1], "-"):
				i++
				flag += "=" + words[i]
			}
			switch {
			case needlessFlag.MatchString(flag), isCompose && fullNameFlag.MatchString(flag):
			case podman.PortableFlag().MatchString(flag):
				flags = append(flags, flag)
			default:
				return nil, obstacle(key)
			}
		}
	}
	return flags, nil
}

// literalWords returns the words of some lines as Podman gets them from systemd. It fails for a specifier or a variable.
func literalWords(lines []string) (all []string, ok bool) {
	for _, line := range lines {
		line = strings.TrimSuffix(line, "${EMPTY}") // package compose protects a last space with it
		words := podman.Words(line)
		if word, err := strconv.Unquote(line); err == nil && line[0] == '"' { // Words knows no \n
			words = []string{word}
		}
		for _, word := range words {
			if strings.ContainsAny(strings.NewReplacer("%%", "", "$$", "").Replace(word), "%$") {
				return nil, false
			}
			all = append(all, strings.NewReplacer("%%", "%", "$$", "$").Replace(word))
		}
	}
	return all, true
}

// buildFiles are the files that a .build file names. The paths are relative to the folder.
type buildFiles struct {
	context    string
	dockerfile string // "" for one in the .build file
	text       []byte // of the Dockerfile
	ignore     *buildcontext.Ignore
}

// excludes reports whether a path of the folder is in the context, but ignored.
func (f buildFiles) excludes(name string, isDir bool) bool {
	isInside := f.context == "." || podman.Within(name, f.context)
	if !isInside || name == f.context {
		return false
	}
	return f.ignore.Excludes(strings.TrimPrefix(name, f.context+"/"), isDir)
}

// findBuildFiles finds the context as Podman's generator does. The error may be an obstacle.
func findBuildFiles(folder fs.FS, dir string, p podman.Part, isCompose bool) (f buildFiles, err error) {
	for _, key := range []string{"File", "IgnoreFile", "SetWorkingDirectory"} {
		if value := p.Get(key); path.IsAbs(value) || strings.ContainsAny(value, "%$:") {
			return f, obstacle(key)
		}
	}
	file := p.Get("File")
	switch place := p.Get("SetWorkingDirectory"); place {
	case "":
		return f, obstacle("File")
	case "unit":
		f.context = dir
	case "file":
		f.context = path.Join(dir, path.Dir(file))
	default:
		f.context = path.Join(dir, place)
	}
	candidates := []string{path.Join(dir, file)}
	if file == "" {
		candidates = []string{path.Join(f.context, "Containerfile"), path.Join(f.context, "Dockerfile")}
	}
	if lines := p.Values(composefile.BuildSection, "Line"); lines != nil {
		f.text, err = unquoteLines(lines)
	} else {
		f.dockerfile, f.text, err = readFirst(folder, candidates)
	}
	if err != nil {
		return f, reason(candidates[0], err)
	}
	if err := buildcontext.CheckText(f.text); err != nil {
		return f, fmt.Errorf("%s: %w", f.dockerfile, err)
	}
	f.ignore, err = readIgnore(folder, f, path.Join(dir, p.Get("IgnoreFile")), p.Get("IgnoreFile") != "", isCompose)
	return f, err
}

// readIgnore reads the first ignore file that Docker, or else Podman, looks for.
func readIgnore(folder fs.FS, f buildFiles, named string, isNamed, isCompose bool) (*buildcontext.Ignore, error) {
	suffixes := []string{".containerignore", ".dockerignore"}
	if isCompose {
		suffixes = suffixes[1:]
	}
	var ofDockerfile, ofContext []string
	for _, suffix := range suffixes {
		if f.dockerfile != "" {
			ofDockerfile = append(ofDockerfile, f.dockerfile+suffix)
		}
		ofContext = append(ofContext, path.Join(f.context, suffix))
	}
	candidates := append(ofDockerfile, ofContext...)
	if isNamed {
		candidates = []string{named}
	}
	name, text, err := readFirst(folder, candidates)
	if errors.Is(err, fs.ErrNotExist) && !isNamed {
		return nil, nil
	}
	if err != nil {
		return nil, reason(name, err)
	}
	ignore, err := buildcontext.ParseIgnore(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return ignore, nil
}

func unquoteLines(lines []string) (text []byte, _ error) {
	for _, quoted := range lines {
		line, err := strconv.Unquote(quoted)
		if err != nil {
			return nil, errors.New("a Line= of the Dockerfile is not in quotes")
		}
		text = append(text, line...)
	}
	return text, nil
}

// readFirst reads the first file that exists.
func readFirst(folder fs.FS, names []string) (name string, text []byte, err error) {
	for _, name = range names {
		if err := checkLinks(folder, name); err != nil {
			return name, nil, err
		}
		var dir fs.FS
		if dir, err = openContext(folder, path.Dir(name)); err != nil {
			continue
		}
		if text, err = infolder.Read(dir, path.Base(name)); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return name, text, err
}

// checkLinks refuses a path that leaves the folder by a link. A path with ".." says so itself, and is allowed.
func checkLinks(folder fs.FS, name string) error {
	if !fs.ValidPath(name) {
		return nil
	}
	if err := infolder.Check(folder, name); err != nil {
		return fmt.Errorf("%w: name its target instead", err)
	}
	return nil
}

// openContext opens a directory. For a folder on disk, that may be outside, and has no generated files.
func openContext(folder fs.FS, name string) (fs.FS, error) {
	top, err := folder.Open(".")
	if err != nil {
		return nil, err
	}
	defer top.Close()
	onDisk, isOnDisk := top.(*os.File)
	if !isOnDisk && !fs.ValidPath(name) {
		return nil, fmt.Errorf("%s is outside the folder", name)
	}
	if err := checkLinks(folder, name); err != nil {
		return nil, err
	}
	dir, err := fs.Sub(folder, name)
	if isOnDisk {
		dir = os.DirFS(filepath.Join(onDisk.Name(), filepath.FromSlash(name)))
		err = nil
	}
	if err == nil {
		_, err = fs.Stat(dir, ".")
	}
	return dir, err
}
