package etcd

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/internal/config/yamllimit"
)

// configFile supplies flag values from the --config-file to kong, the flag parser. The command
// line and environment variables override the file. Call configFile.read before kong parses
// the arguments.
type configFile struct {
	path   string
	values map[string]fileValue // by flag name
	env    map[string]string    // ETCD_ variables
}

type fileValue struct {
	text string
	line int
}

var _ kong.Resolver = (*configFile)(nil)

// read loads the file that --config-file or ETCD_CONFIG_FILE names, if any. It returns the
// keys in the file that are accepted but have no effect.
func (c *configFile) read(args []string, env map[string]string) (ignored []string, err error) {
	*c = configFile{path: env["ETCD_CONFIG_FILE"], values: map[string]fileValue{}, env: env}
	for _, a := range args {
		if path, ok := strings.CutPrefix(a, "--config-file="); ok {
			c.path = path
		}
	}
	if c.path == "" {
		return nil, nil
	}
	data, err := os.ReadFile(c.path)
	if err != nil {
		return nil, err
	}
	if err := yamllimit.Check(data); err != nil {
		return nil, fmt.Errorf("%s, %w", c.path, err)
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(data, &doc); err != nil {
		if load, ok := errors.AsType[*yaml.LoadError](err); ok && load.Mark.Line > 0 {
			return nil, fmt.Errorf("%s, line %d: %s", c.path, load.Mark.Line, load.Message)
		}
		return nil, fmt.Errorf("%s: %s", c.path, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	if len(doc.Content) == 0 {
		return nil, nil
	}
	err = c.addSection(doc.Content[0], "", &ignored)
	return ignored, err
}

// addSection stores each entry of a YAML mapping as the flag prefix+key. For example,
// cert-file in the section peer-transport-security sets --peer-cert-file.
func (c *configFile) addSection(n *yaml.Node, prefix string, ignored *[]string) error {
	if n.Kind != yaml.MappingNode {
		return c.errorAt(n, "is not a mapping of flags to values")
	}
	sections := map[string]string{"client-transport-security": "", "peer-transport-security": "peer-", "discovery-config": "discovery-"}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, node := n.Content[i], n.Content[i+1]
		if sectionPrefix, ok := sections[key.Value]; ok && prefix == "" {
			if node.Tag != "!!null" {
				if err := c.addSection(node, sectionPrefix, ignored); err != nil {
					return err
				}
			}
			continue
		}
		name := prefix + key.Value
		if strings.HasPrefix(key.Value, "allowed-") {
			name = cmp.Or(prefix, "client-") + "cert-" + key.Value
		}
		if is, _ := isIgnored(name); is {
			*ignored = append(*ignored, c.path+": "+key.Value)
			continue
		}
		text, ok := scalar(node)
		if !ok {
			return c.errorAt(node, key.Value+" is neither a value nor a list of values")
		}
		if _, exists := c.values[name]; exists {
			return c.errorAt(key, key.Value+" is given twice")
		}
		c.values[name] = fileValue{text: text, line: key.Line}
	}
	return nil
}

// scalar returns the text of a value. The items of a list are joined with commas.
func scalar(n *yaml.Node) (text string, ok bool) {
	switch n.Kind {
	case yaml.ScalarNode:
		if n.Tag == "!!null" {
			return "", true
		}
		return n.Value, true
	case yaml.SequenceNode:
		var parts []string
		for _, item := range n.Content {
			if item.Kind != yaml.ScalarNode {
				return "", false
			}
			parts = append(parts, item.Value)
		}
		return strings.Join(parts, ","), true
	}
	return "", false
}

func (c *configFile) errorAt(n *yaml.Node, reason string) error {
	return fmt.Errorf("%s, line %d: %s", c.path, n.Line, reason)
}

// Validate implements kong.Resolver. It returns an error for the first key that is not the name
// of a flag.
func (c *configFile) Validate(app *kong.Application) error {
	var first error
	line := 0
	for name, v := range c.values {
		known := slices.ContainsFunc(app.Flags, func(f *kong.Flag) bool {
			return f.Name == name && name != "help" && name != "version" && name != "config-file"
		})
		if !known && (first == nil || v.line < line) {
			first, line = fmt.Errorf("%s, line %d: no flag is called %s", c.path, v.line, name), v.line
		}
	}
	return first
}

// Resolve implements kong.Resolver. It returns nil if the file does not set the flag, or if an
// environment variable does.
func (c *configFile) Resolve(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, name := range flag.Envs {
		if c.env[name] != "" {
			return nil, nil
		}
	}
	if v, ok := c.values[flag.Name]; ok && v.text != "" {
		return v.text, nil
	}
	return nil, nil
}

// overrides returns the flags and variables that take effect beside the file, if there is one.
func (c *configFile) overrides(parsed *kong.Context) (names []string) {
	for _, flag := range parsed.Flags() {
		switch {
		case c.path == "" || flag.Name == "config-file":
		case slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == flag && !p.Resolved }):
			names = append(names, "--"+flag.Name)
		default:
			names = append(names, slices.DeleteFunc(slices.Clone(flag.Envs), func(v string) bool { return c.env[v] == "" })...)
		}
	}
	return names
}

// isGiven reports whether the command line, a variable or the file sets a flag.
func isGiven(parsed *kong.Context, env map[string]string, name string) bool {
	flags := parsed.Flags()
	flag := flags[slices.IndexFunc(flags, func(f *kong.Flag) bool { return f.Name == name })]
	hasVariable := slices.ContainsFunc(flag.Envs, func(v string) bool { return env[v] != "" })
	return hasVariable || slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == flag })
}

// locate adds the file and the line to a parser error about a value in the file. It returns false
// for other errors.
func (c *configFile) locate(err error) (located error, ok bool) {
	if c.path != "" && strings.HasPrefix(err.Error(), c.path) { // Validate has added them already
		return err, true
	}
	for name, v := range c.values {
		reason, found := strings.CutPrefix(err.Error(), "--"+name)
		if _, overridden := c.env["ETCD_"+strings.ReplaceAll(strings.ToUpper(name), "-", "_")]; found && !overridden {
			return fmt.Errorf("%s, line %d: %s%s", c.path, v.line, name, reason), true
		}
	}
	return nil, false
}
