package unit

import (
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode"

	"github.com/strakeproject/strake/internal/friend"
)

// File is a parsed unit file: a list of options. It is immutable, so it is safe
// for concurrent use. A nil *File and the zero File are empty.
//
// If the result of String is parsed again, the new File has the same options,
// grouped by section.
type File struct {
	door //nolint:unused // other packages open it

	options []Option
	lines   []int // line number of each option; nil for a file from NewFile
}

type door = friend.Door[plumbing] //nolint:unused // see File

// plumbing has the rules that only the scheduler needs.
type plumbing struct{}

// Option is one assignment in a unit file. If Value continues on the next line,
// it contains the backslash and the newline.
type Option struct {
	Section, Name, Value string
}

// NewFile makes a file from options. It trims white space around values, as
// Parse does. It returns a [*ParseError] for an option that a unit file cannot
// contain, for example an option without a name.
func NewFile(options []Option) (*File, error) {
	f := &File{options: make([]Option, 0, len(options))}
	for _, o := range options {
		o.Value = trimValue(strings.ReplaceAll(o.Value, "\r\n", "\n"))
		if reason := o.check(); reason != "" {
			return nil, &ParseError{Reason: fmt.Sprintf("option %q in section %q: %s", o.Name, o.Section, reason)}
		}
		f.options = append(f.options, o)
	}
	return f, nil
}

// trimValue removes white space around a value. If the value ends in a
// backslash, trimValue appends a newline, which becomes a blank line in the
// file. Without the blank line, Parse would read the next option as part of the
// value.
func trimValue(v string) string {
	v = strings.TrimSpace(v)
	if strings.HasSuffix(v, `\`) {
		v += "\n"
	}
	return v
}

// check returns "" if a unit file can contain the option. Otherwise it returns
// the reason why not.
func (o Option) check() string {
	switch {
	case strings.ContainsAny(o.Section, "]\r\n\x00"):
		return "section name contains a character that ends it"
	case o.Name == "":
		return "option name is empty"
	case o.Name != strings.TrimSpace(o.Name) || strings.ContainsAny(o.Name, "=\r\n\x00") || strings.ContainsAny(o.Name[:1], "[#;"):
		return "option name would read as something else in a file"
	case strings.ContainsAny(o.Value, "\r\x00"): // systemd ends a line at these characters
		return "value contains a carriage return or NUL byte"
	}
	lines := strings.Split(o.Name+"="+o.Value, "\n")
	for i, line := range lines {
		if len(line) > maxLine {
			return tooLong
		}
		if i < len(lines)-1 && !strings.HasSuffix(line, `\`) {
			return "value contains a newline without a backslash before it"
		}
	}
	return ""
}

// Options returns the options in file order.
func (f *File) Options() []Option {
	if f == nil {
		return nil
	}
	return slices.Clone(f.options)
}

// String returns the text that fleet stores and prints. Options are grouped by
// section, in the order in which sections first appear, with a blank line
// between sections. An empty file gives "".
func (f *File) String() string {
	if f == nil {
		return ""
	}
	var order []string
	bySection := map[string][]Option{}
	for _, o := range f.options {
		if _, ok := bySection[o.Section]; !ok {
			order = append(order, o.Section)
		}
		bySection[o.Section] = append(bySection[o.Section], o)
	}
	var b strings.Builder
	for i, section := range order {
		if i > 0 {
			b.WriteByte('\n')
		}
		b.WriteString("[" + section + "]\n")
		for _, o := range bySection[section] {
			b.WriteString(o.Name + "=" + o.Value + "\n")
		}
	}
	return b.String()
}

// Value returns the value of a setting that has a single value, such as Type=.
// If there are several assignments, it returns the last one. If there is none,
// it returns "". Continued lines are joined with a space, and comments between
// them are removed.
func (f *File) Value(section, name string) string {
	last := ""
	for _, v := range f.all(section, name) {
		last = v
	}
	return last
}

// Values returns the values of a setting that is a list, such as ExecStart=. An
// empty assignment clears the list. Continued lines are joined as in Value.
func (f *File) Values(section, name string) []string {
	var list []string
	for _, v := range f.all(section, name) {
		if v == "" {
			list = nil
			continue
		}
		list = append(list, v)
	}
	return list
}

// all yields each assignment of a setting: its line number (0 if unknown), and
// its value with continued lines joined.
func (f *File) all(section, name string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		if f == nil {
			return
		}
		for i, o := range f.options {
			if o.Section == section && o.Name == name && !yield(f.Line(i), joinLines(o.Value)) {
				return
			}
		}
	}
}

// Line returns the line number of element i of Options. It is 0 if the file does
// not come from Parse.
func (f *File) Line(i int) int {
	if f == nil || f.lines == nil {
		return 0
	}
	return f.lines[i]
}

// joinLines joins the lines of a continued value, without the comments between
// them.
func joinLines(v string) string {
	if !strings.Contains(v, "\n") {
		return v
	}
	lines := strings.Split(v, "\n")
	kept := lines[:0]
	for i, line := range lines {
		if t := strings.TrimLeft(line, " \t"); i > 0 && t != "" && isComment(t[0]) {
			continue
		}
		kept = append(kept, strings.TrimSuffix(line, `\`))
	}
	return strings.TrimSpace(strings.Join(kept, " "))
}

// Hash identifies the content of a unit file. fleet's registry stores unit files
// under this hash. It is SHA-1, so it does not protect against a user who
// constructs two files with the same hash.
type Hash [sha1.Size]byte

// Hash returns the SHA-1 hash of the text that String returns.
func (f *File) Hash() Hash { return sha1.Sum([]byte(f.String())) }

// ParseHash parses the 40 hexadecimal digits that [Hash.String] returns.
func ParseHash(s string) (Hash, error) {
	var h Hash
	if len(s) != hex.EncodedLen(len(h)) {
		return Hash{}, fmt.Errorf("unit hash %q: want %d hexadecimal digits, got %d bytes", s, hex.EncodedLen(len(h)), len(s))
	}
	if _, err := hex.Decode(h[:], []byte(s)); err != nil {
		return Hash{}, fmt.Errorf("unit hash %q: %w", s, err)
	}
	return h, nil
}

// String returns the hash as 40 hexadecimal digits.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// Short returns the first 7 digits, for lists that people read.
func (h Hash) Short() string { return h.String()[:7] }

// IsZero reports whether h is the zero value. No file has this hash.
func (h Hash) IsZero() bool { return h == Hash{} }

// maxLine is the length limit of a line in bytes, the same as in systemd. A
// longer line is an error.
const maxLine = 1 << 20

var tooLong = fmt.Sprintf("line too long (max %d bytes)", maxLine)

// ParseError describes a syntax error in a unit file.
type ParseError struct {
	// Line is the line number, from 1; 0 if the file did not come from text.
	Line int
	// Reason describes the error. If fleet 1.0 reports the same error, Reason has
	// the same text as in fleet.
	Reason string
}

// Error returns the line number and the reason.
func (e *ParseError) Error() string {
	if e.Line == 0 {
		return e.Reason
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Reason)
}

// Parse parses the text of a unit file. It follows the rules of fleet 1.0, which
// differ from systemd's in two points: text before the first section header is
// ignored, and a comment that ends in a backslash continues on the next line.
// An error is a [*ParseError].
//
// Sections without options are dropped. Lines end in "\n" or "\r\n", and can be
// up to 1 MiB long.
func Parse(text []byte) (*File, error) {
	p := parser{rest: string(text), file: &File{}}
	for p.nextLine() {
		if reason := p.statement(); reason != "" {
			return nil, &ParseError{Line: p.start, Reason: reason}
		}
	}
	if p.tooLong {
		return nil, &ParseError{Line: p.number, Reason: tooLong}
	}
	return p.file, nil
}

type parser struct {
	rest    string // unread text
	line    string // current line, without the newline
	number  int    // line number of the current line
	start   int    // line number of the first line of the current statement
	tooLong bool   // the current line is too long; the parser stops

	section   string
	inSection bool // false until the first section header
	file      *File
}

// nextLine reads the next line. It returns false at the end of the text.
func (p *parser) nextLine() bool {
	if p.rest == "" || p.tooLong {
		return false
	}
	p.number++
	p.line, p.rest, _ = strings.Cut(p.rest, "\n")
	p.line = strings.TrimSuffix(p.line, "\r")
	p.tooLong = len(p.line) > maxLine
	return !p.tooLong
}

// statement parses the header, comment or assignment that starts at the current
// line, with its continuation lines. It returns a syntax error or "".
func (p *parser) statement() string {
	p.start = p.number
	line := strings.TrimLeftFunc(p.line, unicode.IsSpace)
	if !p.inSection {
		// Before the first section header, fleet skips all text up to one of these
		// characters.
		line = line[indexAny(line, "[#;"):]
	}
	switch {
	case line == "":
	case isComment(line[0]):
		for strings.HasSuffix(strings.TrimSuffix(p.line, " "), `\`) && p.nextLine() {
		}
	case line[0] == '[':
		return p.header(line[1:])
	default:
		return p.assignment(line)
	}
	return ""
}

// indexAny is like strings.IndexAny but returns len(s) if there is no match.
func indexAny(s, chars string) int {
	if i := strings.IndexAny(s, chars); i >= 0 {
		return i
	}
	return len(s)
}

func isComment(c byte) bool { return c == '#' || c == ';' }

func (p *parser) header(line string) string {
	name, garbage, ok := strings.Cut(line, "]")
	if !ok {
		return "unable to find end of section"
	}
	if garbage = strings.TrimSpace(garbage); garbage != "" {
		return fmt.Sprintf("found garbage after section name %s: %q", name, garbage)
	}
	p.section, p.inSection = name, true
	return ""
}

func (p *parser) assignment(line string) string {
	var value strings.Builder
	value.WriteString(line)
	// A blank line ends a value, even after a backslash.
	for last := line; strings.HasSuffix(last, `\`) && p.nextLine() && strings.TrimSpace(p.line) != ""; last = p.line {
		value.WriteString("\n" + p.line)
	}
	if p.tooLong {
		return ""
	}
	return p.addOption(value.String())
}

// addOption adds an assignment with its continuation lines.
func (p *parser) addOption(text string) string {
	name, value, ok := strings.Cut(text, "=")
	if !ok || strings.Contains(name, "\n") {
		return "unexpected newline encountered while parsing option name"
	}
	o := Option{Section: p.section, Name: strings.TrimSpace(name), Value: trimValue(value)}
	if reason := o.check(); reason != "" {
		return reason
	}
	p.file.options = append(p.file.options, o)
	p.file.lines = append(p.file.lines, p.start)
	return ""
}
