package compose

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
)

// This file finds the places at which a service takes a value from a variable, see composefile.Use. The loader
// returns only results, so:
//
//  1. formulasOf merges the texts of a service as they are written, from all Compose files.
//  2. The lines of its env files, and the texts of its volumes, networks, configs and secrets join them.
//  3. usesIn evaluates each text with and without each of its variables.

// formula is a value before its variables are replaced.
type formula struct {
	key  []string // below the service; "" stands for an element of a list
	text string
	file string
	line int

	slot  composefile.Slot  // overrides that of the key
	local map[string]string // the further variables that a line of an env file sees
}

// envFile is an entry of env_file.
type envFile struct {
	name       string
	text       []byte
	isRaw      bool
	isOptional bool
	isMissing  bool
}

// slots has the lines that the translation writes for a key. A key that ends in a dot has names below it.
var slots = map[string]composefile.Slot{
	"environment.":                   containerSlot("Environment", ""),
	"labels.":                        containerSlot("Label", ""),
	"deploy.labels.":                 containerSlot("Label", ""),
	"sysctls.":                       containerSlot("Sysctl", ""),
	"command":                        containerSlot("Exec", ""),
	"container_name":                 containerSlot("ContainerName", ""),
	"cpus":                           containerSlot("PodmanArgs", "--cpus="),
	"deploy.resources.limits.cpus":   containerSlot("PodmanArgs", "--cpus="),
	"deploy.resources.limits.memory": containerSlot("PodmanArgs", "--memory="),
	"dns":                            containerSlot("DNS", ""),
	"entrypoint":                     containerSlot("PodmanArgs", "--entrypoint="),
	"extra_hosts":                    containerSlot("PodmanArgs", "--add-host="),
	"healthcheck.test":               containerSlot("HealthCmd", ""),
	"hostname":                       containerSlot("HostName", ""),
	"image":                          containerSlot("Image", ""),
	"mem_limit":                      containerSlot("PodmanArgs", "--memory="),
	"ports":                          containerSlot("PublishPort", ""),
	"shm_size":                       containerSlot("ShmSize", ""),
	"user":                           containerSlot("User", ""),
	"volumes":                        containerSlot("Volume", ""),
	"working_dir":                    containerSlot("WorkingDir", ""),
	"post_start":                     {Section: "Service", Key: "ExecStartPost"},
	"pre_stop":                       {Section: "Service", Key: "ExecStop"},
	"restart":                        {Section: "Service", Key: "Restart"},
}

func containerSlot(key, prefix string) composefile.Slot {
	return composefile.Slot{Section: "Container", Key: key, Prefix: prefix}
}

// name returns the key as far as it is no element of a list: "environment.KEY", or "ports".
func (f formula) name() []string {
	if i := slices.Index(f.key, ""); i >= 0 {
		return f.key[:i]
	}
	return f.key
}

func (f formula) findSlot() composefile.Slot {
	key := f.name()
	last := key[len(key)-1]
	slot, hasNames := slots[strings.Join(key[:len(key)-1], ".")+"."]
	switch {
	case f.slot.File != "":
		return f.slot
	case key[0] == "x-fleet":
		return composefile.Slot{Section: "X-Fleet", Key: last}
	case hasNames:
		slot.Prefix = last + "="
		return slot
	}
	return slots[strings.Join(key, ".")]
}

func (f formula) kind() composefile.UseKind {
	switch key := strings.Join(f.key, "."); {
	case f.key[0] == "build":
		return composefile.ForBuild
	case key == "scale", key == "deploy.replicas":
		return composefile.ForReplicas
	}
	return composefile.ForUnit
}

// hasNoEffect reports whether a key of a service never reaches its unit.
func hasNoEffect(key string) bool {
	isExtension := strings.HasPrefix(key, "x-") && key != "x-fleet"
	return isExtension || slices.Contains([]string{"attach", "develop", "logging", "profiles", "stdin_open"}, key)
}

func (t *translator) usesOf(service string) []composefile.Use {
	own := t.formulasOf("services", service)
	for _, f := range own { // the loader fills in environment: [KEY] without substitute
		name := f.key[len(f.key)-1]
		if value := t.project.Services[service].Environment[name]; f.text == "${"+name+"}" && value != nil && *value != "" {
			t.ofIncludes[name] = *value
		}
	}
	lines, uses := t.envFileFormulas(service, own)
	for _, f := range slices.Concat(own, lines, t.resourceFormulas(t.project.Services[service]), t.includeFormulas()) {
		if !hasNoEffect(f.key[0]) && strings.Contains(f.text, "$") {
			uses = append(uses, t.usesIn(f, service)...)
		}
	}
	return append(uses, t.useOfFileVariable(service)...)
}

// formulas are the merged values of one service, volume, network, config or secret.
type formulas []formula

// formulasOf does step 1. The main files override the files that they include.
func (s *sources) formulasOf(collection, name string) (all formulas) {
	var included, main []document
	for _, d := range s.documents {
		switch {
		case slices.Contains(s.names, d.file):
			main = append(main, d)
		case slices.Contains(s.included, d.file):
			included = append(included, d)
		}
	}
	for _, d := range slices.Concat(included, main) {
		if n := child(child(d.root, collection), name); n != nil {
			s.mergeWithBase(&all, d.file, n, nil)
		}
	}
	return all
}

// mergeWithBase merges a service after the one that it extends. The chain has the services that extend it.
func (s *sources) mergeWithBase(all *formulas, file string, n *yaml.Node, chain []*yaml.Node) {
	if extends := child(n, "extends"); extends != nil && !slices.Contains(chain, n) {
		base, _ := s.evaluate(formula{text: cmp.Or(child(extends, "service"), extends).Value}, nil)
		baseFile := cmp.Or(s.extended[child(extends, "file")], file)
		for _, d := range s.documents {
			if other := child(child(d.root, "services"), base); other != nil && d.file == baseFile {
				s.mergeWithBase(all, d.file, other, append(chain, n))
			}
		}
	}
	all.merge(file, n, nil)
}

// merge adds the values below a key. As in Compose, a text or a command replaces an earlier one, and lists add up.
func (all *formulas) merge(file string, n *yaml.Node, key []string) {
	below := func(name string) []string { return append(slices.Clip(key), name) }
	if n.Tag == "!reset" || n.Tag == "!override" {
		all.remove(key)
	}
	switch {
	case n.Tag == "!reset":
	case n.Kind == yaml.MappingNode:
		seen := map[string]bool{} // a key wins over the same key from "<<"
		for _, pair := range pairs(n) {
			if name := pair[0].Value; !seen[name] {
				seen[name] = true
				all.merge(file, pair[1], below(name))
			}
		}
	case n.ShortTag() == "!!null" && len(key) > 0 && endsIn(key[:len(key)-1], "environment", "args"):
		all.set(formula{key: key, text: "${" + key[len(key)-1] + "}", file: file, line: n.Line})
	case n.Kind == yaml.ScalarNode, endsIn(key, "command", "entrypoint", "test"):
		var words []string
		for _, item := range items(n) {
			if item.Value != "CMD" && item.Value != "CMD-SHELL" { // a unit may lack these
				words = append(words, item.Value)
			}
		}
		all.set(formula{key: key, text: strings.Join(words, " "), file: file, line: n.Line})
	default:
		for _, item := range items(n) {
			name, text, hasValue := strings.Cut(item.Value, "=")
			switch isNamed := variableName().MatchString(name); {
			case isNamed && hasValue && endsIn(key, "environment", "args", "labels", "sysctls"):
				all.set(formula{key: below(name), text: text, file: file, line: item.Line})
			case isNamed && endsIn(key, "environment", "args"):
				all.set(formula{key: below(name), text: "${" + name + "}", file: file, line: item.Line})
			default:
				all.merge(file, item, below(""))
			}
		}
	}
}

func endsIn(key []string, names ...string) bool {
	return len(key) > 0 && slices.Contains(names, key[len(key)-1])
}

func (all *formulas) set(f formula) {
	if len(f.key) == 0 { // a volume without settings
		return
	}
	all.remove(f.key)
	*all = append(*all, f)
}

// remove deletes the values at and below a key. No element of a list replaces another.
func (all *formulas) remove(key []string) {
	if !slices.Contains(key, "") {
		*all = slices.DeleteFunc(*all, func(f formula) bool { return len(f.key) >= len(key) && slices.Equal(f.key[:len(key)], key) })
	}
}

// envFileFormulas returns the lines of the env files of a service that count, and a use for each optional file.
func (t *translator) envFileFormulas(service string, own formulas) (lines formulas, optional []composefile.Use) {
	isDecided := map[string]bool{} // by "NAME="
	for _, f := range own {
		if len(f.key) == 2 && f.key[0] == "environment" {
			isDecided[f.key[1]+"="] = true
		}
	}
	values := t.project.Services[service].Environment.ToMapping()
	for _, file := range slices.Backward(t.envFiles[service]) {
		written := readFormulas(file.name, file.text)
		if file.isOptional {
			use := composefile.Use{
				Source:   composefile.Source{Name: file.name, Gives: composefile.GivesNothing},
				Kind:     composefile.ForEnvFile,
				IsAbsent: file.isMissing,
				Key:      "service " + service + ": env_file",
				Slot:     composefile.Slot{Section: "Container", Key: "Environment", Except: slices.Sorted(maps.Keys(isDecided))},
				Fits:     func(string) bool { return true },
			}
			use.File, use.Line = t.position([]string{"services", service, "env_file"})
			if len(bytes.TrimSpace(file.text)) > 0 {
				use.Gives = composefile.GivesValue
			}
			optional = append(optional, use)
		}
		for _, name := range slices.Sorted(maps.Keys(written)) {
			if f := written[name]; !isDecided[name+"="] && !file.isRaw {
				f.local = values
				lines = append(lines, f)
			}
			isDecided[name+"="] = true
		}
	}
	return lines, optional
}

// readFormulas returns the lines of an env file by their names. The parser gets another sign for each $, so it
// removes only the quotes and the comments.
func readFormulas(file string, text []byte) map[string]formula {
	const dollar = "\ue000"
	hidden := bytes.ReplaceAll(text, []byte("$"), []byte(dollar))
	inherit := func(name string) (string, bool) { return "${" + name + "}", true }
	values, _ := dotenv.ParseWithLookup(bytes.NewReader(hidden), inherit) // the load has reported its mistakes
	restore := strings.NewReplacer(`\`+dollar, "$$", dollar, "$")
	all := map[string]formula{}
	for name, value := range values {
		all[name] = formula{key: []string{"environment", name}, text: restore.Replace(value), file: file}
	}
	for i, line := range strings.Split(string(text), "\n") {
		m := definition().FindStringSubmatch(line)
		if m == nil {
			m = definition().FindStringSubmatch(line + "=") // a name without a value
		}
		if m == nil || all[m[1]].key == nil {
			continue
		}
		f := all[m[1]]
		f.line = i + 1
		if strings.HasPrefix(strings.TrimSpace(m[2]), "'") {
			f.text = strings.ReplaceAll(values[m[1]], dollar, "$$")
		}
		all[m[1]] = f
	}
	return all
}

// resourceFormulas returns the values of the volumes, networks, configs and secrets of a service.
func (t *translator) resourceFormulas(c types.ServiceConfig) (all formulas) {
	add := func(collection, name, inUnit string) {
		for _, f := range t.formulasOf(collection, name) {
			isSecretValue := collection == "secrets" && f.key[0] != "name" // the cluster's secret stands in for an absent one
			f.key = slices.Concat([]string{collection, name}, f.key)
			f.slot.File = inUnit
			if !isSecretValue {
				all = append(all, f)
			}
		}
	}
	for _, v := range c.Volumes {
		if v.Type == types.VolumeTypeVolume && v.Source != "" {
			add("volumes", v.Source, t.project.Name+"_"+v.Source+".volume")
		}
	}
	for _, name := range c.NetworksByPriority() {
		add("networks", name, t.project.Name+"_"+name+".network")
	}
	for i, ref := range c.Configs {
		add("configs", ref.Source, configFile(i, ref))
	}
	for _, ref := range c.Secrets {
		add("secrets", ref.Source, "")
	}
	return all
}

// includeFormulas returns the paths of the included files. Each service may come from one.
func (s *sources) includeFormulas() (all formulas) {
	for _, d := range s.documents {
		if n := child(d.root, "include"); n != nil {
			all.merge(d.file, n, []string{"include", ""})
		}
	}
	return all
}

// useOfFileVariable returns the use of COMPOSE_FILE, unless the caller has named the files.
func (t *translator) useOfFileVariable(service string) []composefile.Use {
	if len(t.invocation.Files) > 0 {
		return nil
	}
	_, isSet := t.variables[composefile.FileVariable]
	use := composefile.Use{
		Source:   composefile.Source{Name: composefile.FileVariable, Gives: composefile.GivesDefault},
		IsAbsent: !isSet,
		Key:      "service " + service,
	}
	use.File, use.Line = t.position([]string{"services", service})
	switch {
	case !slices.Equal(t.names, composefile.Merged(t.dir, nil)):
		use.Gives = composefile.GivesValue
	case isSet:
		return nil
	}
	return []composefile.Use{use}
}

// anyValue stands for the value that an unset variable may have had.
const anyValue = "\x00"

// usesIn does step 3.
func (t *translator) usesIn(f formula, service string) (uses []composefile.Use) {
	value, inputs := t.evaluate(f, nil)
	open := map[string]*string{}
	for _, in := range inputs {
		if !in.isSet {
			open[in.name] = new(anyValue)
		}
	}
	shape, _ := t.evaluate(f, open)
	for _, in := range inputs {
		use := composefile.Use{
			Source:   composefile.Source{Name: in.name, Gives: composefile.GivesDefault},
			Kind:     f.kind(),
			IsAbsent: !in.isSet,
			File:     f.file,
			Line:     f.line,
			Key:      "service " + service + ": " + strings.Join(f.name(), "."),
			Slot:     f.findSlot(),
			Fits:     func(line string) bool { return hasWordsOf(line, shape) },
		}
		without, _ := t.evaluate(f, map[string]*string{in.name: nil})
		marked, _ := t.evaluate(f, map[string]*string{in.name: new(anyValue)})
		switch {
		case without != value:
			use.Gives = composefile.GivesValue
		case strings.ReplaceAll(marked, anyValue, "") == value:
			use.Gives = composefile.GivesNothing
		}
		uses = append(uses, use)
	}
	return uses
}

// hasWordsOf reports whether a line has the words of a text in their order. The translation changes the signs between them.
func hasWordsOf(line, text string) (hasWord bool) {
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
		if _, line, hasWord = strings.Cut(line, word); !hasWord {
			return false
		}
	}
	return true
}

// input is a variable that an evaluation has asked for.
type input struct {
	name  string
	isSet bool
}

// evaluate replaces the variables of a formula, and those in the lines of .env that it uses. The supposed values win
// over all others, and nil means unset.
func (s *sources) evaluate(f formula, supposed map[string]*string) (result string, inputs []input) {
	fromDotEnv := map[string]*string{} // nil while the line is being evaluated
	var lookup template.Mapping
	find := func(name string) (string, bool) {
		if value, isSet := s.fromCaller(name); isSet {
			return value, true
		}
		if line, isWritten := s.formulas[name]; isWritten {
			if _, isKnown := fromDotEnv[name]; !isKnown {
				fromDotEnv[name] = nil
				value, _ := template.Substitute(line.text, lookup) // a required variable gives no value
				fromDotEnv[name] = &value
			}
			_, isSet := s.variables[name] // a name without a value defines nothing
			return *cmp.Or(fromDotEnv[name], new("")), isSet && fromDotEnv[name] != nil
		}
		if value, isSet := s.ofIncludes[name]; isSet && !slices.Contains(s.names, f.file) {
			return value, true
		}
		value, isSet := f.local[name]
		return value, isSet && !endsIn(f.key, name)
	}
	lookup = func(name string) (string, bool) {
		if name == projectVariable { // the loader sets it
			return s.variables[name], true
		}
		if value, isSupposed := supposed[name]; isSupposed {
			return *cmp.Or(value, new("")), value != nil
		}
		value, isSet := find(name)
		inputs = distinct.Append(inputs, input{name, isSet})
		return value, isSet
	}
	result, _ = template.Substitute(f.text, lookup) // a required variable gives no value
	return result, inputs
}
