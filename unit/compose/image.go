package compose

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"

	"github.com/strakeproject/strake/internal/container/buildcontext"
	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// isBuilt reports whether the image always comes from the folder. With both keys, Compose first tries a pull. A name
// without a slash is then usually the tag of the build.
func isBuilt(c types.ServiceConfig) bool {
	return c.Build != nil && (!strings.Contains(c.Image, "/") || c.PullPolicy == types.PullPolicyBuild)
}

// fullName completes the name of an image as Docker does. Podman may not know a short one.
func fullName(image string) (string, error) {
	name, err := reference.ParseNormalizedNamed(image)
	if err != nil {
		return "", err
	}
	return reference.TagNameOnly(name).String(), nil
}

// architecture returns the name that Go and the label arch of a machine have for an architecture.
func architecture(name string) string {
	return cmp.Or(map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[name], name)
}

func (s service) addImage() {
	c := s.c
	if parts := strings.Split(c.Platform, "/"); c.Platform != "" {
		arch := parts[min(1, len(parts)-1)]
		s.add("platform", "X-Fleet.Require", "arch="+architecture(arch))
	}
	if isBuilt(c) && s.replica == 1 {
		s.addBuild("")
	}
	for _, name := range append([]string{c.Name}, s.project.ServiceNames()...) {
		if other := s.project.Services[name]; isBuilt(other) && (name == c.Name || other.Image == c.Image) {
			s.add("build", "Image", s.stem(name)+".build")
			return
		}
	}
	name, err := fullName(c.Image)
	if err != nil {
		s.refuse("image", "%q is not the name of an image: %v", c.Image, err)
	}
	s.set("image", "Image", name)
	if c.Build != nil && s.replica == 1 {
		s.addBuild(name)
	}
	switch c.PullPolicy {
	case "", types.PullPolicyMissing, types.PullPolicyIfNotPresent:
	case types.PullPolicyAlways, types.PullPolicyNever:
		s.set("pull_policy", "Pull", c.PullPolicy)
	default:
		s.note("pull_policy", "%s has no effect: a new image comes with fleetctl apply --pull", c.PullPolicy)
	}
}

// addBuild adds the .build file. With the name of an image, the build counts only if no registry has that image.
func (s service) addBuild(unless string) {
	b := s.c.Build
	context, dockerfile, text, err := s.findDockerfile()
	if err != nil && unless != "" {
		s.note("build", "skipped: the machines pull %s, and %v", s.c.Image, err)
		return
	}
	if err != nil {
		s.refuse("build", "%v", err)
	}
	f := s.newFile(s.stem(s.c.Name)+".build", "services", s.c.Name)
	f.set("build", "ImageTag", "localhost/"+strings.ToLower(s.stem(s.c.Name)))
	f.set("build dockerfile", "File", dockerfile)
	f.set("build context", "SetWorkingDirectory", context)
	f.set("build target", "Target", b.Target)
	f.assign("build labels", "Label", b.Labels)
	flag(f, "build", "--format", "docker") // it keeps a HEALTHCHECK
	args := b.Args.ToMapping()
	for _, name := range slices.Sorted(maps.Keys(args)) {
		flag(f, "build args", "--build-arg", name+"="+args[name])
	}
	addFullNames(f, string(text))
	s.addBuildOptions(f)
	s.addBases(f, string(text))
	f.set("build", composefile.BuildSection+".Unless", unless)
	for line := range strings.Lines(b.DockerfileInline) {
		f.add("build dockerfile_inline", composefile.BuildSection+".Line", strconv.QuoteToASCII(line))
	}
}

// findDockerfile returns paths that are relative to the folder, and may leave it. An inline Dockerfile has no path.
func (s service) findDockerfile() (context, dockerfile string, text []byte, err error) {
	b := s.c.Build
	if strings.Contains(b.Context, "://") || strings.HasPrefix(b.Context, "git@") {
		return "", "", nil, fmt.Errorf("the context %s is no folder: clone it, and name the folder", b.Context)
	}
	if context, err = s.buildPath(".", b.Context); err != nil {
		return "", "", nil, err
	}
	onDisk := func(name string) string { return filepath.Join(s.translator.path, filepath.FromSlash(name)) }
	if info, err := os.Stat(onDisk(context)); err != nil || !info.IsDir() {
		return "", "", nil, fmt.Errorf("the context %s is no folder", b.Context)
	}
	if b.DockerfileInline != "" {
		return context, "", []byte(b.DockerfileInline), nil
	}
	if dockerfile, err = s.buildPath(context, b.Dockerfile); err != nil {
		return "", "", nil, err
	}
	if _, err := os.Stat(onDisk(dockerfile)); err != nil && b.Dockerfile == "Dockerfile" { // Docker also tries this name
		dockerfile = strings.TrimSuffix(dockerfile, "Dockerfile") + "dockerfile"
	}
	if text, err = infolder.Read(os.DirFS(onDisk(path.Dir(dockerfile))), path.Base(dockerfile)); err != nil {
		return "", "", nil, fmt.Errorf("%s does not exist, or cannot be read", path.Join(b.Context, b.Dockerfile))
	}
	return context, dockerfile, text, nil
}

// buildPath returns a path of this computer in the form ".", "./app" or "../app". A relative one begins at base.
func (s service) buildPath(base, name string) (_ string, err error) {
	local := filepath.FromSlash(name)
	if name == "~" || strings.HasPrefix(name, "~/") {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", err
		}
		local = filepath.Join(home, name[1:])
	}
	if filepath.IsAbs(local) {
		base = "."
		if local, err = filepath.Rel(s.translator.path, local); err != nil {
			return "", err
		}
	}
	clean := path.Join(base, filepath.ToSlash(local))
	switch {
	case strings.ContainsAny(clean, "%$:"):
		return "", fmt.Errorf("the path %s must contain no %%, $ or colon", name)
	case fs.ValidPath(clean):
		return podman.Relative(clean), nil
	}
	return clean, nil
}

func (s service) addBuildOptions(f *file) {
	b := s.c.Build
	if !slices.Contains([]string{"", "default", "host", "none"}, b.Network) {
		s.refuse("build network", "a build can have only the networks host and none")
	} else if b.Network != "default" {
		flag(f, "build network", "--network", b.Network)
	}
	for _, host := range slices.Sorted(slices.Values(b.ExtraHosts.AsList(":"))) {
		flag(f, "build extra_hosts", "--add-host", host)
	}
	flag(f, "build shm_size", "--shm-size", int64(b.ShmSize))
	flag(f, "build no_cache", "--no-cache", b.NoCache)
	if b.Pull {
		flag(f, "build pull", "--pull", "newer")
	}
	if len(b.CacheFrom)+len(b.CacheTo) > 0 {
		s.note("build", "cache_from and cache_to have no effect: the machine that builds keeps its own cache")
	}
	if len(b.Tags) > 0 {
		s.note("build tags", "it has no effect: the service gets its image by the ID")
	}
	if len(b.Platforms) > 0 {
		s.note("build platforms", "it has no effect: the image is built for the machines that can run the service")
	}
	const wayOut = "the cluster cannot build with this key: build the image with Docker, name it in place of build, and run docker save IMAGE | fleetctl image load"
	if len(b.Secrets) > 0 {
		s.refuse("build secrets", wayOut)
	}
	if len(b.SSH) > 0 {
		s.refuse("build ssh", wayOut)
	}
	for _, name := range slices.Sorted(maps.Keys(b.AdditionalContexts)) {
		if !strings.HasPrefix(b.AdditionalContexts[name], types.ServicePrefix) {
			s.refuse(from("build additional_contexts "+name), wayOut)
		}
	}
}

// addBases names the other services whose builds give a base. Such a service may be disabled.
func (s service) addBases(f *file, dockerfile string) {
	services := s.project.AllServices()
	bases := map[string]string{} // services by their name in the Dockerfile
	for _, base := range buildcontext.Bases(dockerfile) {
		want, err := fullName(base)
		for _, name := range slices.Sorted(maps.Keys(services)) {
			image, _ := fullName(cmp.Or(services[name].Image, s.stem(name))) // an invalid name is no base
			isOtherBuild := services[name].Build != nil && name != s.c.Name
			if err == nil && image == want && isOtherBuild {
				bases[base] = name
			}
		}
	}
	for name, value := range s.c.Build.AdditionalContexts {
		if other, ok := strings.CutPrefix(value, types.ServicePrefix); ok && services[other].Build != nil {
			bases[name] = other
		} else if ok {
			s.refuse(from("build additional_contexts "+name), "the service %s has no build", other)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(bases)) {
		other := services[bases[name]]
		file := s.stem(other.Name) + ".build"
		if _, isEnabled := s.project.Services[other.Name]; !isEnabled && s.files[file] == nil {
			service{translator: s.translator, file: s.file, c: other}.addBuild("")
		}
		f.set("build", composefile.BuildSection+".Base", name+" "+file)
	}
}

// fromLine matches the base and the name of a stage in a Dockerfile.
var fromLine = lazy.Regexp(`(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)(?:[ \t]+AS[ \t]+(\S+))?`)

// addFullNames completes the short names of bases for a unit that keeps its .build file, which each machine then runs.
// A build on one machine ignores these flags, and finds each short name at Docker Hub.
func addFullNames(f *file, dockerfile string) {
	known := []string{"scratch"}
	for _, m := range fromLine().FindAllStringSubmatch(dockerfile, -1) {
		name, err := fullName(m[1])
		if err == nil && !strings.HasPrefix(name, m[1]) && !slices.Contains(known, strings.ToLower(m[1])) {
			flag(f, "build", "--build-context", m[1]+"=docker-image://"+name)
		}
		known = append(known, strings.ToLower(m[1]), strings.ToLower(m[2]))
	}
}
