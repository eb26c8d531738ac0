package unit

import (
	"strings"
	"unicode"

	"github.com/strakeproject/strake/internal/text/usertext"
)

// Read parses a unit file or drop-in that a user has written for the unit with the given name. It
// reads the text as systemd does, or as Podman does for a Quadlet file:
//
//   - A byte order mark is skipped.
//   - A comment ends with its line, also after a backslash. It does not end a continued value.
//   - For Podman, white space may follow a backslash, and a blank line does not end a value.
//
// The warnings name lines that have no effect. An error is a [*ParseError]. [Parse] keeps the rules
// of fleet 1.0, because the hashes of stored files depend on them.
func Read(name string, text []byte) (*File, []Warning, error) {
	rest := usertext.Normalize(string(text))
	if strings.HasPrefix(rest, "\xff\xfe") || strings.HasPrefix(rest, "\xfe\xff") {
		return nil, nil, &ParseError{Line: 1, Reason: "the file is in UTF-16: save it as UTF-8"}
	}
	p := parser{rest: rest, file: &File{}}
	isQuadlet := Name(name).IsQuadlet()
	var warnings []Warning
	for p.nextLine() {
		p.start = p.number
		reason := ""
		switch line := strings.TrimSpace(p.line); {
		case line == "" || isComment(line[0]):
		case line[0] == '[':
			reason = p.header(line[1:])
		case !p.inSection:
			warnings = append(warnings, Warning{Line: p.start, Text: "text before the first section is ignored"})
		default:
			reason = p.addOption(p.continued(isQuadlet))
			if !isQuadlet && !continues(p.line) && continues(strings.TrimSpace(p.line)) {
				warnings = append(warnings, Warning{Line: p.number, Text: "white space follows the backslash, so the line is not continued"})
			}
		}
		if reason != "" && !p.tooLong {
			return nil, warnings, &ParseError{Line: p.start, Reason: reason}
		}
	}
	if p.tooLong {
		return nil, warnings, &ParseError{Line: p.number, Reason: tooLong}
	}
	return p.file, warnings, nil
}

// continued returns the current line with its continuation lines, in a form that Parse reads alike.
func (p *parser) continued(isQuadlet bool) string {
	var lines []string
	for more := true; more; more = p.nextLine() {
		line, trimmed := p.line, strings.TrimSpace(p.line)
		if isQuadlet {
			line = strings.TrimRightFunc(line, unicode.IsSpace)
		}
		skipped := trimmed == "" && isQuadlet || trimmed != "" && isComment(trimmed[0])
		backslash := strings.HasSuffix(line, `\`)
		if !skipped || backslash {
			lines = append(lines, line)
		}
		if !skipped && !continues(line) && !(isQuadlet && backslash) {
			break
		}
	}
	return strings.Join(lines, "\n")
}

// continues reports whether a line ends in a backslash that is not escaped.
func continues(line string) bool { return (len(line)-len(strings.TrimRight(line, `\`)))%2 == 1 }
