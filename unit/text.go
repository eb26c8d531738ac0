package unit

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// CheckText returns an [*OptionError] for the first line because of which systemd would reject the whole file. It
// ignores the files of [File.WithFiles]. [Parse] and [Read] accept such lines, because stored units may have them.
func (f *File) CheckText() error {
	for i, o := range f.Options() {
		if strings.HasPrefix(o.Section, filePrefix) || strings.HasPrefix(o.Section, dataPrefix) {
			continue
		}
		if reason := o.whyRejected(); reason != "" {
			return &OptionError{Key: o.Name, Line: f.Line(i), Reason: reason}
		}
	}
	return nil
}

// whyRejected does not quote the value, which may be long or secret.
func (o Option) whyRejected() string {
	isUnsafe := func(r rune) bool { return r < ' ' || strings.ContainsRune("\"'\\\x7f", r) }
	isNoncharacter := func(r rune) bool { return unicode.Is(unicode.Noncharacter_Code_Point, r) }
	line := o.Name + "=" + joinLines(o.Value)
	text := o.Section + "]" + line
	switch at := strings.IndexFunc(text, isNoncharacter); {
	case !utf8.ValidString(text):
		return fmt.Sprintf("%.40q is not text in UTF-8, which systemd needs: save the file as UTF-8", o.Name)
	case at >= 0:
		r, _ := utf8.DecodeRuneInString(text[at:])
		return fmt.Sprintf("%.40q has the noncharacter %U, which systemd rejects: remove it", o.Name, r)
	case strings.ContainsFunc(o.Section, isUnsafe):
		return fmt.Sprintf("the section %.40q has a quote, a backslash or a control character, which systemd rejects: rename it", o.Section)
	case len(line) > maxLine:
		return fmt.Sprintf("%.40q has more than %d bytes, which systemd rejects: put the text into a file", o.Name, maxLine)
	}
	return ""
}
