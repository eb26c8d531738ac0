package podman

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/config/yamllimit"
)

// Kube is what the YAML of a .kube file needs from a machine.
type Kube struct {
	Mounts []Mount
	Images []Image
	Ports  []string // in the syntax of PublishPort=
	// Remote has the claims on the network that a container writes. They are not in Mounts.
	Remote []string
	// MayExit is true if a container can end on purpose.
	MayExit bool
}

// Image is the image of a container. Policy says when Podman pulls it, and may be empty.
type Image struct{ Name, Policy string }

type kubeObject struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	Items []kubeObject // of a list
	Spec  struct {
		Template       *kubeObject // of a deployment, daemon set or job
		RestartPolicy  string      `yaml:"restartPolicy"`
		Containers     []kubeContainer
		InitContainers []kubeContainer `yaml:"initContainers"`
		Volumes        []struct {
			Name     string
			HostPath struct{ Path string } `yaml:"hostPath"`
			Claim    struct {
				Name string `yaml:"claimName"`
			} `yaml:"persistentVolumeClaim"`
		}
	}
}

type kubeContainer struct {
	Image  string
	Policy string `yaml:"imagePullPolicy"`
	Ports  []struct {
		Address   string `yaml:"hostIP"`
		Host      string `yaml:"hostPort"`
		Container string `yaml:"containerPort"`
		Protocol  string
	}
	Mounts []struct {
		Name     string
		ReadOnly bool `yaml:"readOnly"`
	} `yaml:"volumeMounts"`
}

// Kube reads the YAML of a .kube file. YAML that is not in the bundle can have any volume, so the
// file itself counts as one.
func (b Bundle) Kube(p Part) (k Kube, err error) {
	for _, name := range Words(p.All("Yaml")...) {
		name = p.Expand(name)
		text, ok := b.Files[path.Clean(name)]
		if !ok {
			k.Mounts = append(k.Mounts, Mount{Source: "volumes-of-" + p.stem()})
			continue
		}
		objects, invalid := kubeObjects(text)
		if invalid != nil {
			err = fmt.Errorf("%s: %w", name, invalid)
		}
		dir := path.Join("/", p.Value("Service", "WorkingDirectory"))
		if from := strings.ToLower(p.Get("SetWorkingDirectory")); dir == "/" && from != "" {
			dir = map[string]string{"unit": ".", "yaml": path.Dir(name)}[from]
		}
		for _, o := range objects {
			k.add(o, objects, dir)
		}
	}
	return k, err
}

// kubeObjects returns the documents of a text, and the objects in them.
func kubeObjects(text string) (all []kubeObject, err error) {
	if err := yamllimit.Check([]byte(text)); err != nil {
		return nil, err
	}
	for documents := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document yaml.Node
		if err = documents.Decode(&document); err != nil {
			break
		}
		var o kubeObject
		_ = document.Decode(&o) // other kinds of objects use the same keys for other types
		all = append(all, o)
	}
	for i := 0; i < len(all); i++ {
		if all = append(all, all[i].Items...); all[i].Spec.Template != nil {
			all = append(all, *all[i].Spec.Template)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return all, err
}

// add adds a pod. Podman resolves relative paths in dir.
func (k *Kube) add(pod kubeObject, objects []kubeObject, dir string) {
	k.MayExit = k.MayExit || pod.Kind == "Job" || pod.Spec.InitContainers != nil || cmp.Or(pod.Spec.RestartPolicy, "Always") != "Always"
	written := map[string]bool{}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		k.Images = append(k.Images, Image{c.Image, c.Policy})
		for _, p := range c.Ports {
			if PortRange(p.Host) != nil {
				k.Ports = append(k.Ports, Publish{p.Address, p.Host, cmp.Or(p.Container, p.Host), strings.ToLower(p.Protocol)}.String())
			}
		}
		for _, m := range c.Mounts {
			written[m.Name] = written[m.Name] || !m.ReadOnly
		}
	}
	for _, v := range pod.Spec.Volumes {
		storage := Disk
		for _, o := range objects {
			if a := o.Metadata.Annotations; o.Kind == "PersistentVolumeClaim" && o.Metadata.Name == v.Claim.Name {
				storage = StorageOf(a["volume.podman.io/driver"], a["volume.podman.io/type"])
			}
		}
		switch source := v.HostPath.Path; {
		case v.Claim.Name != "" && storage == Disk:
			k.Mounts = append(k.Mounts, Mount{Source: v.Claim.Name})
		case storage == Remote && written[v.Name]:
			k.Remote = append(k.Remote, v.Claim.Name)
		case source == "":
		case path.IsAbs(source):
			k.Mounts = append(k.Mounts, Mount{source, !written[v.Name]})
		case path.IsAbs(dir):
			k.Mounts = append(k.Mounts, Mount{path.Join(dir, source), !written[v.Name]})
		default:
			k.Mounts = append(k.Mounts, Mount{Relative(path.Join(dir, source)), !written[v.Name]})
		}
	}
}

// ReplaceImages returns YAML in which containers have the given images, by their names, and pull them only
// if they are missing.
func ReplaceImages(text string, images map[string]string) (string, error) {
	var replace func(n *yaml.Node, isContainer bool)
	replace = func(n *yaml.Node, isContainer bool) {
		fields := map[string]*yaml.Node{}
		for i, child := range n.Content {
			if n.Kind != yaml.MappingNode {
				replace(child, isContainer)
			} else if key := n.Content[i&^1].Value; i%2 == 1 {
				fields[key] = child
				replace(child, key == "containers" || key == "initContainers")
			}
		}
		if image := fields["image"]; isContainer && image != nil && images[image.Value] != "" {
			image.Value = images[image.Value]
			if policy := fields["imagePullPolicy"]; policy != nil {
				policy.Value = "IfNotPresent"
			}
		}
	}
	var result []string
	for documents := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document yaml.Node
		err := documents.Decode(&document)
		if errors.Is(err, io.EOF) {
			return strings.Join(result, "---\n"), nil
		}
		if err != nil {
			return "", err
		}
		replace(&document, false)
		changed, err := yaml.Marshal(&document)
		if err != nil {
			return "", err
		}
		result = append(result, string(changed))
	}
}
