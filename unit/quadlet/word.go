package quadlet

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// word is a word of a setting such as ExecStart= or Environment=, see systemd.syntax(7).
type word struct {
	raw string // as in the file
	// text has no quotes and no backslash escapes, but still %% and $$. It is "" if only systemd can read the word.
	text string
}

// splitWords splits a line as systemd does.
func splitWords(line string) (words []word) {
	for {
		if line = strings.TrimLeft(line, " \t\r\n"); line == "" {
			return words
		}
		w := firstWord(line)
		words = append(words, w)
		line = line[len(w.raw):]
	}
}

func firstWord(line string) word {
	var text strings.Builder
	var quote byte
	isValid := true
	rest := line
	for rest != "" && (quote != 0 || !strings.ContainsAny(rest[:1], " \t\r\n")) {
		size := 1
		switch c := rest[0]; {
		case c == '\\':
			var escaped string
			escaped, size = unescape(rest)
			text.WriteString(escaped)
			isValid = isValid && escaped != ""
		case quote != 0 && c == quote:
			quote = 0
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		default:
			text.WriteByte(c)
		}
		rest = rest[size:]
	}
	w := word{raw: line[:len(line)-len(rest)]}
	isSeparator := w.raw == ";" // it begins another command
	if isValid && quote == 0 && !isSeparator && fitsVariable(text.String()) {
		w.text = text.String()
	}
	return w
}

// unescape reads the escape at the beginning of a text. It returns "" for an unknown one.
func unescape(text string) (escaped string, size int) {
	if len(text) < 2 {
		return "", len(text)
	}
	switch text[1] {
	case 's':
		return " ", 2
	case '"', '\'':
		return text[1:2], 2
	}
	r, isRune, rest, err := strconv.UnquoteChar(text, 0)
	switch {
	case err != nil:
		return "", 2
	case isRune:
		return string(r), len(text) - len(rest)
	}
	return string([]byte{byte(r)}), len(text) - len(rest)
}

// fitsVariable reports whether systemd accepts a text in an EnvironmentFile=.
func fitsVariable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return r == 0 || unicode.Is(unicode.Noncharacter_Code_Point, r) })
}

// piece is a part of a word of a command.
type piece struct {
	text string
	// isReference is true for a specifier such as %H, and for a variable such as ${HOME}.
	isReference bool
}

var (
	escapeOrReference = lazy.Regexp(`%%|\$\$|%[0-9A-Za-z]|\$\{(\w+\})?`)
	// wholeVariable matches a word such as $OPTIONS, which systemd splits into several.
	wholeVariable = lazy.Regexp(`^\$([^{$]|$)`)
)

// piecesOf splits the text of a word into literal text and references. It returns nil if only systemd can read it.
func piecesOf(text string) (pieces []piece) {
	if wholeVariable().MatchString(text) {
		return nil
	}
	literal := ""
	for {
		at := escapeOrReference().FindStringIndex(text)
		if at == nil {
			return appendLiteral(pieces, literal+text)
		}
		literal += text[:at[0]]
		switch found := text[at[0]:at[1]]; found {
		case "${":
			return nil
		case "%%", "$$":
			literal += found[1:]
		default:
			pieces = append(appendLiteral(pieces, literal), piece{text: found, isReference: true})
			literal = ""
		}
		text = text[at[1]:]
	}
}

func appendLiteral(pieces []piece, text string) []piece {
	if text == "" {
		return pieces
	}
	return append(pieces, piece{text: text})
}

// plainWord returns the word for a text without references.
func plainWord(text string) word { return wordFor(escapeForSystemd(text)) }

// wordFor returns the word with a word.text.
func wordFor(text string) word {
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"'\`, r) }) {
		return word{raw: strconv.Quote(text), text: text}
	}
	return word{raw: text, text: text}
}
