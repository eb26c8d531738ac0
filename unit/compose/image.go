package compose

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"
)

// isBuilt reports whether the image comes from the folder. With both keys, Compose first tries a pull. A name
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

func (s service) addImage() {
	c := s.c
	if parts := strings.Split(c.Platform, "/"); c.Platform != "" {
		arch := parts[min(1, len(parts)-1)]
		s.add("platform", "X-Fleet.Require", "arch="+cmp.Or(map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[arch], arch))
	}
	if isBuilt(c) {
		s.addBuild()
	}
	for _, name := range append([]string{c.Name}, s.project.ServiceNames()...) {
		if other := s.project.Services[name]; isBuilt(other) && (name == c.Name || other.Image == c.Image) {
			s.add("build", "Image", s.stem(name)+".build")
			return
		}
	}
	if c.Build != nil {
		s.note("build", "skipped: the machines pull %s; to build it, set pull_policy: build", c.Image)
	}
	name, err := fullName(c.Image)
	if err != nil {
		s.refuse("image", "%q is not the name of an image: %v", c.Image, err)
	}
	s.set("image", "Image", name)
	switch c.PullPolicy {
	case "", types.PullPolicyMissing:
	case types.PullPolicyAlways, types.PullPolicyNever:
		s.set("pull_policy", "Pull", c.PullPolicy)
	default:
		s.refuse("pull_policy", "%s has no mapping: use fleetctl apply --pull", c.PullPolicy)
	}
}

// fromLine matches the base and the name of a stage in a Dockerfile.
var fromLine = regexp.MustCompile(`(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)(?:[ \t]+AS[ \t]+(\S+))?`)

func (s service) addBuild() {
	b := s.c.Build
	f := s.newFile(s.stem(s.c.Name)+".build", "services", s.c.Name)
	context, ok := s.relativePath("build context", b.Context)
	recipe := path.Join(context, b.Dockerfile)
	text, err := s.file.readFile(recipe)
	if ok && (err != nil || path.IsAbs(b.Dockerfile)) {
		s.refuse("build dockerfile", "the folder lacks %s, or it cannot be read", path.Join(b.Context, b.Dockerfile))
	}
	f.set("build", "ImageTag", "localhost/"+strings.ToLower(s.stem(s.c.Name)))
	f.set("build dockerfile", "File", "./"+recipe)
	f.set("build context", "SetWorkingDirectory", context)
	f.settings[len(f.settings)-1].trouble, f.settings[len(f.settings)-1].advice = tooLarge, ": build the image elsewhere, and push it to a registry"
	f.set("build target", "Target", b.Target)
	f.assign("build labels", "Label", b.Labels)
	flag(f, "build", "--format", "docker") // it keeps a HEALTHCHECK
	args := b.Args.ToMapping()
	for _, name := range slices.Sorted(maps.Keys(args)) {
		flag(f, "build args", "--build-arg", name+"="+args[name])
	}
	known := []string{"scratch"}
	for _, m := range fromLine.FindAllStringSubmatch(string(text), -1) {
		name, err := fullName(m[1])
		if err == nil && !strings.HasPrefix(name, m[1]) && !slices.Contains(known, strings.ToLower(m[1])) {
			flag(f, "build", "--build-context", m[1]+"=docker-image://"+name)
		}
		known = append(known, strings.ToLower(m[1]), strings.ToLower(m[2]))
	}
}
