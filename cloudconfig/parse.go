package cloudconfig

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/config/yamllimit"
	"github.com/strakeproject/strake/internal/text/usertext"
)

// Parse parses a cloud-config. It omits invalid values and returns the rest; the Config is
// never nil. The error joins an [*Error] for each omitted value. So a program can apply the
// Config and report the error. If data is not a cloud-config or not valid YAML, the Config is
// empty.
//
// Unknown keys and values of a wrong type are omitted without an error. [Validate] reports them
// as warnings.
func Parse(data []byte) (*Config, error) {
	d := decode(data)
	errs := make([]error, len(d.rejected))
	for i, e := range d.rejected {
		errs[i] = e
	}
	return &d.config, errors.Join(errs...)
}

// Marshal returns the cloud-config for a Config. It omits zero values. Parse(Marshal(c))
// returns c.
//
// A Config that was built by hand can contain values that are not possible in a cloud-config,
// such as a unit name with a slash, or an unknown option of a service. Then Marshal returns an
// error with the name of the field.
func Marshal(c *Config) ([]byte, error) {
	config := *c // do not change the caller's Config
	if config.Hostname == "" {
		config.Hostname = hostOf(config.FQDN) // as Parse does
	}
	root := mappingNode(configFields(&config))
	for i := 0; i < len(root.Content); i += 2 {
		if root.Content[i].Value == "coreos" || root.Content[i].Value == "strake" {
			dashKeys(root.Content[i+1])
		}
	}
	var out bytes.Buffer
	out.WriteString("#cloud-config\n")
	if len(root.Content) > 0 {
		text, err := yaml.Dump(root, yaml.WithIndent(2), yaml.WithCompactSeqIndent(false), yaml.WithLineWidth(-1), yaml.WithQuotePreference(yaml.QuoteDouble))
		if err != nil {
			return nil, fmt.Errorf("cloudconfig: marshal: %w", err)
		}
		out.Write(text)
	}
	parsed := decode(out.Bytes())
	if len(parsed.rejected) > 0 {
		e := parsed.rejected[0]
		return nil, fmt.Errorf("cloudconfig: marshal: %s: %s", cmp.Or(e.Key, "text"), e.Reason)
	}
	if field, differ := difference(reflect.ValueOf(config), reflect.ValueOf(parsed.config)); differ {
		return nil, errors.New("cloudconfig: marshal: a cloud-config cannot express the value of " + field[1:])
	}
	return out.Bytes(), nil
}

// decoder converts a YAML document to a Config and collects the entries of the report:
//
//	text -> yaml.Node -> mapping(fields) -> target.decode -> Config
//	                          |                   |
//	                          +--> addEntry <-----+--> reject: omit the value
//
// Parse returns the Config, Validate returns the report. Both use the same decoder, so that
// they always agree.
type decoder struct {
	config   Config
	files    []fileText // items of write_files; finishFiles converts them to Files
	entries  [rules][]Entry
	rejected []*Error // errors of the values that are omitted
	noExpire bool     // chpasswd.expire is false
	strakeAt location // of the section strake; line 0 without one
	visited  int      // number of visited nodes, see visit
	decoded  int64    // bytes of decoded file content
	hints    int      // number of calls of suggest
}

// maxVisited limits the work for a document with nested aliases. No real configuration has so
// many values.
const maxVisited = 200_000

// location is a value in the document, with its position and path.
type location struct {
	// name is the last key in the path, with dashes replaced by underscores. For a list item it
	// includes the index: "users[0]".
	name string
	// path contains all keys: "coreos.units[0].command".
	path string
	// line and column are the position of the key, or of the list item.
	line, column int
	value        *yaml.Node
}

// field is a key of a mapping, and the variable that stores its value.
type field struct {
	key string // with underscores
	to  target
	// alias marks a second name of another field. Marshal never writes it.
	alias bool
	// deprecated is the reason why the key is deprecated, or empty.
	deprecated string
	// valid, if not nil, is the pattern that values should match. A mismatch is an error in the
	// report, but the value is still stored.
	valid *regexp.Regexp
	// check returns an error for a value that must be omitted. If it is nil, no value is
	// omitted.
	check func(text string) error
	// doubt, if not nil, returns why a valid value will not have its effect, or "". That is a warning in the report.
	doubt func(text string) string
}

// target reads and writes a variable of the Config.
type target struct {
	// typeName is the name of the type in the report.
	typeName string
	// decode stores the value. It returns false if the value has a wrong type. A null resets
	// the variable and also returns false.
	decode func(d *decoder, at location) bool
	// encode returns the variable as YAML, or nil if it is zero. For fields that Marshal never
	// writes, encode is nil.
	encode func() *yaml.Node
}

// decode decodes a cloud-config. If data is not a cloud-config, the decoder contains only an
// error.
func decode(data []byte) *decoder {
	d := &decoder{}
	root, err := document(data)
	if err != nil {
		d.rejected = []*Error{err}
		d.addEntry(ruleSyntax, SeverityError, location{line: err.Line, column: err.Column}, "%s", err.Reason)
		return d
	}
	if root != nil {
		d.reportIgnoredText(data, root)
	}
	if root == nil || root.Kind != yaml.MappingNode {
		return d
	}
	d.mapping(root, "", configFields(&d.config))
	d.finishFiles()
	d.finishStrake()
	d.config.Hostname = cmp.Or(d.config.Hostname, hostOf(d.config.FQDN))
	for i := range d.config.Passwords {
		d.config.Passwords[i].Expire = !d.noExpire
	}
	slices.SortStableFunc(d.rejected, func(a, b *Error) int { return cmp.Compare(a.Line, b.Line) })
	if d.visited > maxVisited {
		d.config = Config{} // the decoder stopped in the middle of the document
	}
	return d
}

// documentMarker matches the start or end of a YAML document, if more than comments follows.
var documentMarker = regexp.MustCompile(`(?m)^(---|\.\.\.)\s(\s|#.*\n)*[^\s#]`)

// reportIgnoredText warns about text that is valid YAML, but outside of the first mapping.
func (d *decoder) reportIgnoredText(data []byte, root *yaml.Node) {
	if root.Kind != yaml.MappingNode && root.ShortTag() != "!!null" {
		d.addEntry(ruleStructure, SeverityWarning, location{line: root.Line}, `the text is ignored: want lines of the form "key: value"`)
	}
	for _, at := range documentMarker.FindAllIndex(data, 2) { // the first can begin the first document
		if line := 1 + bytes.Count(data[:at[0]], []byte("\n")); line > root.Line {
			d.addEntry(ruleStructure, SeverityWarning, location{line: line}, "the text after the first YAML document is ignored")
			return
		}
	}
}

// hostOf returns the first label of a domain name.
func hostOf(fqdn string) string {
	host, _, _ := strings.Cut(fqdn, ".")
	return host
}

// document returns the root of the first YAML document, or nil if the document is empty.
func document(data []byte) (*yaml.Node, *Error) {
	data = userdata.TrimBOM(data)
	if kind := userdata.KindOf(data); kind != userdata.KindCloudConfig {
		return nil, kindError(data, kind)
	}
	if bytes.IndexByte(data, '\r') >= 0 { // convert CRLF to LF
		data = bytes.ReplaceAll(data, []byte("\r"), nil)
	}
	lines := countLines(data)
	if extreme, ok := errors.AsType[*yamllimit.Error](yamllimit.CheckWithoutAliases(data)); ok {
		return nil, &Error{Line: extreme.Line, Reason: extreme.Reason}
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(data, &doc); err != nil {
		return nil, syntaxError(data, err, lines)
	}
	lines.correct(&doc)
	if err := elision(data); err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 {
		return nil, nil
	}
	return doc.Content[0], checkKeys(doc.Content[0])
}

// checkKeys returns an error for a key that is a list or a mapping. The usual cause is a
// template variable without a value: YAML reads {{ hostname }} as a mapping.
func checkKeys(n *yaml.Node) *Error {
	for i, child := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 && follow(child).Kind != yaml.ScalarNode {
			return &Error{Line: child.Line, Column: child.Column, Reason: "invalid map key: a list or mapping cannot be a key; is a template variable not replaced?"}
		}
		if err := checkKeys(child); err != nil {
			return err
		}
	}
	return nil
}

// mapping decodes the values of a mapping.
func (d *decoder) mapping(n *yaml.Node, path string, fields []field) {
	for _, p := range d.pairs(n) {
		key := follow(p.key)
		at := location{name: normalize(key.Value), line: p.key.Line, column: p.key.Column, value: follow(p.value)}
		at.path = at.name
		if path != "" {
			at.path = path + "." + at.name
		}
		if f := lookup(fields, at.name); f != nil {
			d.field(f, at)
		} else if isKeyOfCloudInit(path, at.name) {
			d.addEntry(ruleStructure, SeverityWarning, at, "the key %q of cloud-init is not applied", at.name).Hint = insteadOf(at.name)
		} else {
			d.addEntry(ruleStructure, SeverityWarning, at, "unrecognized key %q", at.name).Hint = d.suggest(path, at.name, fields)
		}
		if at.path == "coreos.write_files" {
			d.addEntry(ruleMisplaced, SeverityInfo, at, "write_files doesn't belong under coreos")
		}
	}
}

// field decodes the value of one field, unless it is invalid.
func (d *decoder) field(f *field, at location) {
	if f.deprecated != "" {
		d.addEntry(ruleStructure, SeverityWarning, at, "deprecated key %q (%s)", at.name, f.deprecated)
	}
	if d.accepts(f, at) && !f.to.decode(d, at) {
		d.addEntry(ruleStructure, SeverityWarning, at, "incorrect type for %q (want %s)", at.name, f.to.typeName)
	}
}

// accepts validates a value and adds any error to the report. It returns false if the value must be
// omitted from the Config.
func (d *decoder) accepts(f *field, at location) bool {
	if f.valid == nil && f.check == nil && f.doubt == nil || at.value.Kind != yaml.ScalarNode {
		return true
	}
	s, err := readScalar(at.value)
	if err != nil || s.text == "" {
		return true
	}
	bad := f.valid != nil && !f.valid.MatchString(s.text)
	if bad {
		d.addEntry(ruleValues, SeverityError, at, "invalid value %s", s.text)
	}
	if f.doubt != nil && !bad && f.doubt(s.text) != "" {
		d.addEntry(ruleValues, SeverityWarning, at, "%s: %s", at.path, f.doubt(s.text))
	}
	if f.check == nil {
		return true
	}
	err = f.check(s.text)
	if err != nil {
		d.addError(at, err.Error())
		if !bad {
			d.addEntry(ruleValues, SeverityError, at, "%s: %v", at.path, err)
		}
	}
	return err == nil
}

// pair is a key and a value of a mapping. Either can be an alias.
type pair struct{ key, value *yaml.Node }

// pairs returns the entries of a mapping. Entries from YAML merge keys ("<<") come first. Keys
// of the mapping itself override them.
func (d *decoder) pairs(n *yaml.Node) []pair {
	own := make([]pair, 0, len(n.Content)/2)
	var merges []pair
	for i := 0; i+1 < len(n.Content); i += 2 {
		p := pair{n.Content[i], n.Content[i+1]}
		if p.key.ShortTag() == "!!merge" {
			merges = append(merges, p)
			continue
		}
		if !d.visit(p.key) || !d.visit(p.value) {
			return nil
		}
		own = append(own, p)
	}
	if len(merges) == 0 {
		return own
	}
	return append(d.merged(merges, own), own...)
}

// merged returns the entries of the merge keys. It skips keys that the mapping itself also
// contains.
func (d *decoder) merged(merges, own []pair) []pair {
	said := map[string]bool{}
	for _, p := range own {
		said[normalize(follow(p.key).Value)] = true
	}
	var merged []pair
	for _, merge := range merges {
		if !d.visit(merge.key) {
			continue
		}
		for _, source := range d.mergeSources(merge.value) {
			for _, p := range d.pairs(source) {
				if name := normalize(follow(p.key).Value); !said[name] {
					merged = append(merged, p)
					said[name] = true
				}
			}
		}
	}
	return merged
}

// mergeSources returns the mappings that a merge key refers to.
func (d *decoder) mergeSources(value *yaml.Node) []*yaml.Node {
	value = follow(value)
	if value.Kind == yaml.MappingNode {
		return []*yaml.Node{value}
	}
	var sources []*yaml.Node
	if value.Kind == yaml.SequenceNode {
		for _, item := range value.Content {
			if !d.visit(item) {
				return nil
			}
			if item = follow(item); item.Kind == yaml.MappingNode {
				sources = append(sources, item)
			}
		}
	}
	return sources
}

// visit limits the work that nested YAML aliases can cause. It counts a node, and returns false
// when the total exceeds maxVisited. Every 256 bytes of text count as one more node.
func (d *decoder) visit(n *yaml.Node) bool {
	if d.visited > maxVisited {
		return false
	}
	d.visited += 1 + len(follow(n).Value)/256
	if d.visited > maxVisited {
		d.reject(ruleStructure, location{line: n.Line, column: n.Column}, fmt.Sprintf("more than %d values after following aliases", maxVisited))
		return false
	}
	return true
}

// addEntry adds an entry to the report. The returned pointer is valid until the next call.
func (d *decoder) addEntry(r rule, severity Severity, at location, format string, args ...any) *Entry {
	e := Entry{Severity: severity, Line: at.line, Column: at.column, Message: fmt.Sprintf(format, args...)}
	d.entries[r] = append(d.entries[r], e)
	return &d.entries[r][len(d.entries[r])-1]
}

// addError records the reason why a value is omitted.
func (d *decoder) addError(at location, reason string) {
	e := &Error{Line: at.line, Column: at.column, Key: at.path, Reason: reason}
	if at.value != nil {
		e.Line, e.Column = at.value.Line, at.value.Column
	}
	d.rejected = append(d.rejected, e)
}

// reject calls addError and also adds an entry to the report.
func (d *decoder) reject(r rule, at location, reason string) {
	d.addError(at, reason)
	if at.path != "" {
		reason = at.path + ": " + reason
	}
	d.addEntry(r, SeverityError, at, "%s", reason)
}

func lookup(fields []field, key string) *field {
	for i := range fields {
		if fields[i].key == key {
			return &fields[i]
		}
	}
	return nil
}

// normalize replaces dashes in a key with underscores.
func normalize(key string) string { return strings.ReplaceAll(key, "-", "_") }

// follow resolves an alias. An alias never points to another alias.
func follow(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode && n.Alias != nil {
		return n.Alias
	}
	return n
}

// dashKeys replaces underscores in keys with dashes. The CoreOS documentation writes the keys
// of the section coreos this way.
func dashKeys(n *yaml.Node) {
	for i, child := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			child.Value = strings.ReplaceAll(child.Value, "_", "-")
		} else {
			dashKeys(child)
		}
	}
}

// difference returns the path of the first field in which a and b differ, for example
// ".Users[0].Name". Nil and empty lists are equal. The order of environment variables does not
// matter.
func difference(a, b reflect.Value) (path string, differ bool) {
	if env, ok := a.Interface().(Environment); ok {
		a, b = reflect.ValueOf(env.sorted()), reflect.ValueOf(b.Interface().(Environment).sorted())
	}
	switch a.Kind() {
	case reflect.Struct:
		for i := range a.NumField() {
			if path, differ := difference(a.Field(i), b.Field(i)); differ {
				return "." + a.Type().Field(i).Name + path, true
			}
		}
		return "", false
	case reflect.Slice:
		for i := range max(a.Len(), b.Len()) {
			if i >= min(a.Len(), b.Len()) {
				return fmt.Sprintf("[%d]", i), true
			}
			if path, differ := difference(a.Index(i), b.Index(i)); differ {
				return fmt.Sprintf("[%d]%s", i, path), true
			}
		}
		return "", false
	}
	return "", !a.Equal(b)
}

// sorted returns the variables with a value, sorted by name.
func (e Environment) sorted() []Variable {
	set := slices.DeleteFunc(slices.Clone(e), func(v Variable) bool { return v.Value == "" })
	slices.SortFunc(set, func(a, b Variable) int { return strings.Compare(a.Name, b.Name) })
	return set
}

// lineTable maps line numbers of the YAML parser to line numbers of a text editor. They differ
// because YAML 1.1 also ends a line at some Unicode characters. The table is nil if the text
// has none of these characters.
type lineTable []int

// unicodeBreaks are next line, line separator and paragraph separator.
const unicodeBreaks = "\u0085\u2028\u2029"

// countLines returns the lineTable of a text.
func countLines(data []byte) lineTable {
	if !hasUnicodeBreaks(data) {
		return nil
	}
	table, line := lineTable{0, 1}, 1
	for _, r := range string(data) {
		switch {
		case r == '\n':
			line++
		case !strings.ContainsRune(unicodeBreaks, r):
			continue
		}
		table = append(table, line)
	}
	return table
}

// hasUnicodeBreaks searches for each character separately. This is much faster than
// bytes.ContainsAny.
func hasUnicodeBreaks(data []byte) bool {
	for _, r := range unicodeBreaks {
		if bytes.Contains(data, utf8.AppendRune(nil, r)) {
			return true
		}
	}
	return false
}

// line converts a line number of the YAML parser.
func (t lineTable) line(n int) int {
	if n < 1 || n >= len(t) {
		return n
	}
	return t[n]
}

// correct converts the line numbers of a node and its children.
func (t lineTable) correct(n *yaml.Node) {
	if t == nil {
		return
	}
	n.Line = t.line(n.Line)
	for _, child := range n.Content {
		t.correct(child)
	}
}

// maxHints limits the number of unknown keys that get a hint.
const maxHints = 100

// suggest returns a hint for an unknown key in the mapping at path, or "".
func (d *decoder) suggest(path, key string, fields []field) string {
	if d.hints++; d.hints > maxHints {
		return ""
	}
	var known []string
	for _, f := range fields {
		known = append(known, f.key)
	}
	meant := usertext.Suggest(key, known)
	switch {
	case meant != "":
		return `did you mean "` + meant + `"?`
	case path == "" && lookup(coreosFields(&CoreOS{}), key) != nil:
		return "it belongs under coreos"
	case path != "" && lookup(configFields(&Config{}), key) != nil:
		return "it belongs at the top, not under " + path
	}
	return ""
}
