// Package podman reads Quadlet files as Podman's generator does, see podman-systemd.unit(5). The
// scheduler and the Runner both use it, so that they agree on what a unit mounts.
package podman

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
)

// Option has the fields of unit.Option. Package unit imports this package.
type Option struct {
	Section, Name, Value string
}

// Text returns the value on one line. Unlike systemd, Podman puts no space between continued lines.
func (o Option) Text() string {
	if !strings.Contains(o.Value, "\n") {
		return o.Value
	}
	var b strings.Builder
	for i, line := range strings.Split(o.Value, "\n") {
		if line = strings.TrimSpace(line); i == 0 || strings.IndexAny(line, "#;") != 0 {
			b.WriteString(strings.TrimSuffix(line, `\`))
		}
	}
	return strings.TrimSpace(b.String())
}

// Part is one Quadlet file with its drop-ins.
type Part struct {
	Name    string
	Options []Option
	// Overrides come from the drop-ins of the generated service, such as web.service.d.
	Overrides []Option
	// Unit is the unit of the cluster that the part belongs to. It differs from the name of the
	// bundle for the container in Network=other.container.
	Unit string
	// Home is the home of Bundle.Owner, or "".
	Home string
}

// Bundle is a Quadlet file with the files that it refers to.
type Bundle struct {
	Parts []Part            // the file itself, then the others
	Files map[string]string // texts by name
	Owner string            // the user in Owner=; "" for root

	index map[reference]int // of the first part that a reference means
}

// reference is the file or the name in Podman of a part, with the suffix of its file.
type reference struct{ name, suffix string }

// NewBundle merges the drop-ins. The callback parses a Quadlet file or drop-in.
func NewBundle(name string, main []Option, files map[string]string, parse func(text string) []Option) Bundle {
	names := slices.Sorted(maps.Keys(files))
	inFolders := slices.DeleteFunc(slices.Clone(names), func(file string) bool { return !strings.Contains(file, ".d/") })
	dropIns := func(unit string) (options []Option) {
		if len(inFolders) == 0 {
			return nil
		}
		for _, file := range DropIns(unit, inFolders) {
			options = append(options, parse(files[file])...)
		}
		return options
	}
	owner, home, _ := ParseOwner(Part{Options: main}.Value("X-Fleet", "Owner"))
	merge := func(file string, options []Option) Part {
		p := Part{Name: file, Options: slices.Concat(options, dropIns(file)), Unit: name, Home: home}
		p.Overrides = dropIns(p.Service())
		if p.HasContainers() && file != name {
			p.Unit = cmp.Or(p.Get("Pod"), file)
		}
		return p
	}
	b := Bundle{Parts: []Part{merge(name, main)}, Files: files, Owner: owner}
	b.Parts[0].addImageVolumes()
	b.Parts[0].addImageCheck()
	others := map[string]Part{}
	for _, file := range names {
		if Section(file) == "" || file == name || strings.Contains(file, "/") {
			continue
		}
		if p := merge(file, parse(files[file])); p.Unit == name {
			b.Parts = append(b.Parts, p)
		} else {
			others[file] = p
		}
	}
	for i := 0; i < len(b.Parts); i++ {
		for _, ref := range append(b.Parts[i].All("Network"), b.Parts[i].Get("Pod")) {
			if p, ok := others[ref]; ok {
				b.Parts = append(b.Parts, p)
				delete(others, ref)
			}
		}
	}
	b.index = map[reference]int{}
	for i, p := range slices.Backward(b.Parts) {
		if !p.HasContainers() {
			b.index[reference{p.Name, path.Ext(p.Name)}] = i
			b.index[reference{p.PodmanName(), path.Ext(p.Name)}] = i
		}
	}
	return b
}

// find returns the volume or network that a reference means: its file, or its name in Podman.
func (b Bundle) find(ref, suffix string) (p Part, name string) {
	if i, ok := b.index[reference{ref, suffix}]; ok {
		return b.Parts[i], b.Parts[i].PodmanName()
	}
	if p.Name = ref; path.Ext(ref) == suffix {
		return p, p.PodmanName()
	}
	return p, ref
}

// Section returns "Container" for web.container, and "" for a file that is no Quadlet file.
func Section(name string) string {
	switch suffix := path.Ext(name); suffix {
	case ".container", ".pod", ".kube", ".volume", ".network", ".image", ".build", ".artifact":
		return strings.ToUpper(suffix[1:2]) + suffix[2:]
	}
	return ""
}

// DropInDirs returns the names of the drop-in directories of a unit, the most specific one first.
func DropInDirs(name string) []string {
	suffix := path.Ext(name)
	prefix, instance, hasAt := strings.Cut(strings.TrimSuffix(name, suffix), "@")
	var dirs []string
	for ; prefix != ""; prefix = prefix[:strings.LastIndexByte(prefix[:len(prefix)-1], '-')+1] {
		if hasAt {
			dirs = append(dirs, prefix+"@"+instance+suffix+".d", prefix+"@"+suffix+".d")
		}
		if !hasAt || strings.HasSuffix(prefix, "-") {
			dirs = append(dirs, prefix+suffix+".d")
		}
	}
	return append(slices.Compact(dirs), strings.TrimPrefix(suffix, ".")+".d")
}

// DropIns selects the drop-ins of a unit from names such as web.container.d/a.conf, in the order in
// which they apply. A file hides the files of the same name in less specific directories.
func DropIns(unit string, files []string) []string {
	byName := map[string]string{}
	for _, dir := range DropInDirs(unit) {
		for _, file := range files {
			if in, name := path.Split(file); in == dir+"/" && path.Ext(name) == ".conf" && name[0] != '.' && byName[name] == "" {
				byName[name] = file
			}
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b string) int { return cmp.Compare(path.Base(a), path.Base(b)) })
}

// Values returns a list. An empty assignment clears it, except in [Unit].
func (p Part) Values(section, key string) (list []string) {
	for _, options := range [][]Option{p.Options, p.Overrides} {
		for _, o := range options {
			switch {
			case o.Section != section || o.Name != key:
			case o.Text() != "":
				list = append(list, o.Text())
			case section != "Unit":
				list = nil
			}
		}
	}
	return list
}

// Value returns the last assignment, without quotes.
func (p Part) Value(section, key string) string {
	for _, v := range slices.Backward(p.Values(section, key)) {
		return strings.Trim(v, `"`)
	}
	return ""
}

// Get is Value for Podman's section.
func (p Part) Get(key string) string { return p.Value(Section(p.Name), key) }

// All is Values for Podman's section. It also returns the values of the given flags in PodmanArgs=.
func (p Part) All(key string, flags ...string) []string {
	list := p.Values(Section(p.Name), key)
	for _, line := range p.Values(Section(p.Name), "PodmanArgs") {
		values, _ := CutFlags(line, flags...)
		list = append(list, values...)
	}
	return list
}

// CutFlags returns the values of some flags of a command line, and all other words.
func CutFlags(line string, flags ...string) (values, rest []string) {
	words := Words(line)
	for i := 0; i < len(words); i++ {
		switch flag, value, joined := strings.Cut(words[i], "="); {
		case !slices.Contains(flags, flag):
			rest = append(rest, words[i])
		case joined:
			values = append(values, value)
		case i+1 < len(words):
			i++
			values = append(values, words[i])
		}
	}
	return values, rest
}

// HasContainers reports whether the file is a container, a pod or a .kube file.
func (p Part) HasContainers() bool {
	return slices.Contains([]string{"Container", "Pod", "Kube"}, Section(p.Name))
}

func (p Part) stem() string { return strings.TrimSuffix(p.Name, path.Ext(p.Name)) }

// Service returns the name under which systemd knows the file.
func (p Part) Service() string {
	switch section := Section(p.Name); {
	case section == "":
		return p.Name
	case p.Get("ServiceName") != "":
		return p.Get("ServiceName") + ".service"
	case section == "Container" || section == "Kube":
		return p.stem() + ".service"
	default:
		return p.stem() + "-" + strings.ToLower(section) + ".service"
	}
}

// PodmanName returns the name under which Podman knows the container, pod, volume, network or built image.
func (p Part) PodmanName() string {
	if Section(p.Name) == "Build" {
		return p.Get("ImageTag")
	}
	return p.Expand(cmp.Or(p.Get(Section(p.Name)+"Name"), "systemd-"+p.stem()))
}

// Expand replaces the specifiers and the variables of Environment= that are equal on all machines.
func (p Part) Expand(text string) string {
	if !strings.ContainsAny(text, "%$") {
		return text
	}
	for _, assignment := range slices.Backward(Words(p.Values("Service", "Environment")...)) {
		name, value, _ := strings.Cut(assignment, "=")
		text = strings.ReplaceAll(text, "${"+name+"}", value)
	}
	service := p.Service()
	stem := strings.TrimSuffix(service, path.Ext(service))
	prefix, instance, _ := strings.Cut(stem, "@")
	credentials := "/run/credentials/" + service
	return strings.NewReplacer(append(p.directories(),
		"%%", "%", "%n", service, "%N", stem, "%p", prefix, "%i", instance, "%I", strings.ReplaceAll(instance, "-", "/"),
		"%j", prefix[strings.LastIndexByte(prefix, '-')+1:], "%d", credentials, "${CREDENTIALS_DIRECTORY}", credentials, "%T", "/tmp", "%V", "/var/tmp",
	)...).Replace(text)
}

// Words splits lines at white space outside quotes, and removes the quotes.
func Words(lines ...string) (words []string) {
	for _, line := range lines {
		var word []byte
		var quote byte
		for i := 0; i < len(line); i++ {
			switch c := line[i]; {
			case c == '\\' && i+1 < len(line) && strings.IndexByte(`\"' `, line[i+1]) >= 0:
				i++
				word = append(word, line[i])
			case quote != 0 && c == quote:
				quote = 0
			case quote == 0 && (c == '"' || c == '\''):
				quote = c
			case quote != 0 || c != ' ' && c != '\t':
				word = append(word, c)
			case word != nil:
				words, word = append(words, string(word)), nil
			}
		}
		if word != nil {
			words = append(words, string(word))
		}
	}
	return words
}

// Quote is the inverse of Words.
func Quote(words ...string) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		if quoted[i] = w; strings.ContainsAny(w, " \t\"'\\") {
			quoted[i] = `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(w) + `"`
		}
	}
	return strings.Join(quoted, " ")
}

// IsTrue reports whether a value is a word for true.
func IsTrue(value string) bool {
	return slices.Contains([]string{"1", "yes", "y", "true", "t", "on"}, strings.ToLower(value))
}
