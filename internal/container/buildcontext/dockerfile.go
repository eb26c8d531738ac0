package buildcontext

import (
	"cmp"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// dockerfile has the structure of a Dockerfile, as far as Mend and Differences need it.
type dockerfile struct {
	instructions []*instruction
	stages       []*stage
	globals      map[string]string // the arguments that FROM sees
}

// instruction is one instruction with its continued lines.
type instruction struct {
	line    int
	keyword string   // in capitals
	flags   []string // the words with -- that follow the keyword
	words   []string // the other ones; quotes hold a word together, and stay in it
	// before has the comments and blank lines in front of text, and documents the here-documents that follow it.
	before, text, documents string
}

type stage struct {
	name         string
	parent       *stage         // nil if the base is an image
	instructions []*instruction // FROM is the first
}

var (
	// instructionText matches the lines before an instruction, and the instruction with its continued lines.
	instructionText = lazy.Regexp(`^(\x{FEFF}?(?:[ \t\r]*(?:#.*)?(?:\n|$))*)((?:.*\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*)*.*)`)
	continuation    = lazy.Regexp(`\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*`)
	quotedWord      = lazy.Regexp(`(?:"(?:[^"\\]|\\.)*"|'[^']*'|\\.|\S)+`)
	otherEscape     = lazy.Regexp("(?im)^\\x{FEFF}?#\\s*escape\\s*=\\s*`")
)

// parseDockerfile reads the Dockerfile of a build. A file with another escape character has no instructions.
func parseDockerfile(b Build) (d dockerfile) {
	text := string(b.Dockerfile)
	arguments := map[string]string{}
	for _, flag := range b.Flags {
		if argument, isArgument := strings.CutPrefix(flag, "--build-arg="); isArgument {
			name, value, _ := strings.Cut(argument, "=")
			arguments[name] = value
		}
	}
	d.globals = map[string]string{"TARGETARCH": cmp.Or(arguments["TARGETARCH"], b.Arch)}
	if otherEscape().MatchString(text) {
		return d
	}
	for line := 1; text != ""; {
		m := instructionText().FindStringSubmatch(text)
		next := &instruction{line: line + strings.Count(m[1], "\n"), before: m[1], text: m[2]}
		joined := continuation().ReplaceAllString(next.text, "")
		if words := quotedWord().FindAllString(joined, -1); words != nil {
			next.keyword = strings.ToUpper(words[0])
			next.words = words[1:]
		}
		for len(next.words) > 0 && strings.HasPrefix(next.words[0], "--") {
			next.flags = append(next.flags, next.words[0])
			next.words = next.words[1:]
		}
		if next.is("RUN", "COPY", "ADD") {
			next.documents = documentsOf(joined, text[len(m[0]):])
		}
		line = next.line + strings.Count(next.text+next.documents, "\n")
		text = text[len(m[0])+len(next.documents):]
		d.add(next, arguments)
	}
	return d
}

func (d *dockerfile) add(next *instruction, arguments map[string]string) {
	d.instructions = append(d.instructions, next)
	switch {
	case next.is("FROM") && len(next.words) > 0:
		s := &stage{parent: d.stage(d.expand(next.words[0])), instructions: []*instruction{next}}
		if len(next.words) == 3 {
			s.name = next.words[2]
		}
		d.stages = append(d.stages, s)
	case d.stages != nil:
		last := d.stages[len(d.stages)-1]
		last.instructions = append(last.instructions, next)
	case next.is("ARG"):
		for _, word := range next.words {
			name, value, hasValue := strings.Cut(word, "=")
			if given, isGiven := arguments[name]; isGiven {
				d.globals[name] = given
			} else if hasValue {
				d.globals[name] = d.expand(value)
			}
		}
	}
}

// openArgument matches what expand does not know: a modifier such as ":+", and the arguments about the platform.
var openArgument = lazy.Regexp(`\W|^(TARGET|BUILD)(PLATFORM|OS|ARCH|VARIANT)$`)

// expand replaces the global arguments in a word. It leaves a $ for an unknown value, so that no stage has the name.
func (d dockerfile) expand(word string) string {
	return os.Expand(strings.Trim(word, `"'`), func(name string) string {
		name, otherwise, _ := strings.Cut(name, ":-")
		if d.globals[name] == "" && openArgument().MatchString(name) {
			return "$"
		}
		return cmp.Or(d.globals[name], otherwise)
	})
}

// stage returns nil if no stage has the name. As for Docker, its case does not matter.
func (d dockerfile) stage(name string) *stage {
	for _, s := range slices.Backward(d.stages) {
		if name != "" && strings.EqualFold(s.name, name) {
			return s
		}
	}
	return nil
}

// history returns the instructions of a stage, after those of the stages that it continues. The stage may be nil.
func (s *stage) history() []*instruction {
	if s == nil {
		return nil
	}
	return append(s.parent.history(), s.instructions...)
}

func (i *instruction) is(keywords ...string) bool { return slices.Contains(keywords, i.keyword) }

// replace replaces the first word with a text. All else in the instruction stays as it is, with its spaces.
func (i *instruction) replace(word, text string) {
	whole := regexp.MustCompile(`\s` + regexp.QuoteMeta(strings.ToValidUTF8(word, "")) + `(\s|\\|$)`)
	if at := whole.FindStringSubmatchIndex(i.text); at != nil && word != text {
		i.text = i.text[:at[0]+1] + text + i.text[at[2]:]
	}
}
