package compose

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/strakeproject/strake/unit"
)

// file is a generated Quadlet file. A value passes Podman's generator and then systemd, and must reach
// Podman unchanged. Only the methods set and words make that sure.
type file struct {
	*sources
	name     string
	origin   []string // the service, volume or network
	settings []setting
	// defaulted are the keys of the health check whose values the service does not state.
	defaulted []string
}

type setting struct {
	section, key, value string
	origin              []string // the path of the Compose key, relative to file.origin
	// advice replaces a later message about this line from the text trouble on.
	trouble, advice string
}

// from is the Compose key that gives a setting, below the service: "ports", or "deploy resources".
type from string

func (k from) path() []string {
	if k == "" {
		return nil
	}
	return strings.SplitN(string(k), " ", 3)
}

func (f *file) at(origin from) []string { return slices.Concat(f.origin, origin.path()) }

// add adds a value that needs no escapes. A key without a section, unlike "Service.Restart", is Podman's.
func (f *file) add(origin from, key, value string) *setting {
	section, name, ok := strings.Cut(key, ".")
	if !ok {
		section, name = unit.Name(f.name).QuadletSection(), key
	}
	switch {
	case !utf8.ValidString(value) || strings.ContainsAny(value, "\x00\u0080"):
		f.fail(f.at(origin), "the value is not text in UTF-8")
	case strings.ContainsFunc(value, func(r rune) bool { return r < ' ' }) || strings.HasSuffix(value, `\`) || value != strings.TrimSpace(value):
		f.fail(f.at(origin), "%q cannot be written in a Quadlet file", value)
	}
	f.settings = append(f.settings, setting{section: section, key: name, value: value, origin: origin.path()})
	return &f.settings[len(f.settings)-1]
}

var escapeForSystemd = strings.NewReplacer("%", "%%", "$", "$$").Replace

// set adds a line for each value that is not empty, for a key that takes its whole line.
func (f *file) set(origin from, key string, values ...string) {
	for _, value := range values {
		if value != strings.Trim(value, `"`) { // Podman would remove them
			f.fail(f.at(origin), "%q cannot be written in a Quadlet file", value)
		}
		if value != "" {
			f.add(origin, key, escapeForSystemd(value))
		}
	}
}

// words adds one line, for a key that splits it into words.
func (f *file) words(origin from, key string, words ...string) {
	quoted := make([]string, len(words))
	for i, word := range words {
		// Podman 5.4 drops all from an empty word on, and systemd begins another command at a semicolon.
		if variable := map[string]string{"": "EMPTY", ";": "SEMICOLON"}[word]; variable != "" {
			f.add(origin, "Service.Environment", variable+"="+word)
			quoted[i] = "${" + variable + "}"
		} else if word != strings.TrimRightFunc(word, func(r rune) bool { return r > unicode.MaxASCII && unicode.IsSpace(r) }) {
			f.add(origin, "Service.Environment", "EMPTY=") // Podman leaves such a space bare, and the end of a line loses it
			quoted[i] = quote(escapeForSystemd(word)) + "${EMPTY}"
		} else {
			quoted[i] = quote(escapeForSystemd(word))
		}
	}
	if len(words) > 0 {
		f.add(origin, key, strings.Join(quoted, " "))
	}
}

// flag adds a flag for Podman, unless its value is zero.
func flag[T comparable](f *file, origin from, name string, value T) {
	if value != *new(T) {
		f.words(origin, "PodmanArgs", fmt.Sprint(name, "=", value))
	}
}

// assign adds a line NAME=VALUE for each entry.
func (f *file) assign(origin from, key string, values map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		f.words(origin+from(" "+name), key, name+"="+values[name])
	}
}

func (f *file) asJSON(origin from, words []string) string {
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(append([]string{}, words...)); err != nil || !utf8.ValidString(strings.Join(words, " ")) {
		f.fail(f.at(origin), "the value is not text in UTF-8")
	}
	return strings.TrimSpace(b.String())
}

func quote(word string) string {
	if !strings.ContainsFunc(word, func(r rune) bool {
		return unicode.IsSpace(r) || unicode.IsControl(r) || strings.ContainsRune(`"'\#`, r)
	}) {
		return word
	}
	quoted := []byte{'"'}
	for _, c := range []byte(word) {
		switch {
		case c == '"' || c == '\\':
			quoted = append(quoted, '\\', c)
		case c == '\n':
			quoted = append(quoted, `\n`...)
		case c != 0 && c < ' ': // add refuses a 0
			quoted = fmt.Appendf(quoted, `\x%02x`, c)
		default:
			quoted = append(quoted, c)
		}
	}
	return string(quoted) + `"`
}

// render returns the text, and its settings by line. A part of a .quadlets file has just this text.
func (f *file) render() (string, map[int]setting) {
	own := unit.Name(f.name).QuadletSection()
	lines, byLine := []string{"", "# FileName=" + strings.TrimSuffix(f.name, path.Ext(f.name))}, map[int]setting{}
	rank := func(s setting) int {
		return slices.Index([]string{"Unit", own, "Service", "Install", "X-Fleet", "X-Modes", "X-Build", "X-Compose"}, s.section)
	}
	section := ""
	for _, s := range slices.SortedStableFunc(slices.Values(f.settings), func(a, b setting) int { return cmp.Compare(rank(a), rank(b)) }) {
		if s.section != section && section != "" {
			lines = append(lines, "")
		}
		if s.section != section {
			lines, section = append(lines, "["+s.section+"]"), s.section
		}
		lines = append(lines, s.key+"="+s.value)
		byLine[len(lines)] = s
	}
	return strings.Join(lines, "\n") + "\n", byLine
}
