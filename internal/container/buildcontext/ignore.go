package buildcontext

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
)

// Ignore has the patterns of a .dockerignore file. A nil Ignore ignores nothing. It is not safe for concurrent use.
type Ignore struct {
	matcher *patternmatcher.PatternMatcher
}

// CheckText refuses a Dockerfile or an ignore file in an encoding that Docker and Podman would misread.
func CheckText(text []byte) error {
	switch line := bytes.TrimSpace(text); {
	case bytes.IndexByte(text, 0) >= 0:
		return errors.New("the file is not in UTF-8, but perhaps in UTF-16: save it as UTF-8")
	case bytes.IndexByte(line, '\r') >= 0 && bytes.IndexByte(line, '\n') < 0:
		return errors.New("its lines end with only a carriage return: save the file with LF or CRLF")
	}
	return nil
}

// ParseIgnore reads a .dockerignore file. It refuses the encodings in which a pattern cannot match, because the
// build would then get the files that the author has meant to keep.
func ParseIgnore(text []byte) (*Ignore, error) {
	if err := CheckText(text); err != nil {
		return nil, err
	}
	patterns, err := ignorefile.ReadAll(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	for _, pattern := range patterns {
		if !utf8.ValidString(pattern) {
			return nil, fmt.Errorf("line %d: %q is not in UTF-8: save the file as UTF-8", lineOf(text, pattern), pattern)
		}
		if !isValid(pattern) {
			return nil, fmt.Errorf("line %d: %q is not a valid pattern", lineOf(text, pattern), pattern)
		}
	}
	matcher, err := patternmatcher.New(patterns)
	return &Ignore{matcher}, err
}

// isValid also tries a match, because the library compiles a pattern only then.
func isValid(pattern string) bool {
	matcher, err := patternmatcher.New([]string{"**", pattern})
	if err != nil {
		return false
	}
	alone, _ := patternmatcher.New([]string{pattern}) // it has passed above
	_, errException := matcher.MatchesOrParentMatches("file")
	_, err = alone.MatchesOrParentMatches("file")
	return err == nil && errException == nil
}

func lineOf(text []byte, pattern string) (number int) {
	for line := range bytes.Lines(text) {
		number++
		found, _ := ignorefile.ReadAll(bytes.NewReader(line)) // the whole text has passed
		if len(found) == 1 && found[0] == pattern {
			break
		}
	}
	return number
}

// Excludes reports whether a context lacks a path. A folder counts only if the context lacks all below it, too.
func (i *Ignore) Excludes(name string, isDir bool) bool {
	var isIgnored bool
	var matches patternmatcher.MatchInfo
	for end := range len(name) + 1 {
		if end == len(name) || name[end] == '/' {
			isIgnored, matches = i.match(name[:end], matches)
		}
	}
	return isIgnored && !(isDir && i.hasExceptionBelow(name))
}

func (i *Ignore) match(name string, parent patternmatcher.MatchInfo) (bool, patternmatcher.MatchInfo) {
	if i == nil {
		return false, parent
	}
	isIgnored, matches, _ := i.matcher.MatchesUsingParentResults(name, parent) // ParseIgnore has tried each pattern
	return isIgnored, matches
}

// hasExceptionBelow reports whether a pattern with "!" may match a path in a folder.
func (i *Ignore) hasExceptionBelow(dir string) bool {
	for _, p := range i.matcher.Patterns() {
		text := filepath.ToSlash(p.String())
		isDeeper := strings.Count(text, "/") > strings.Count(dir, "/") || strings.Contains(text, "**")
		if p.Exclusion() && isDeeper {
			return true
		}
	}
	return false
}
