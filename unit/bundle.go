package unit

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// A unit file can contain other files that the unit needs on its machine. The
// text of each file is a section of its own, with one quoted string per line:
//
//	[X-File web.env]
//	Line="PORT=80\n"
//	Line="DEBUG=no\n"
//
// systemd and Podman ignore these sections.
const (
	filePrefix = "X-File "
	fileLine   = "Line"
)

// WithFiles returns a copy of f that contains the given files. The keys are their
// names. It returns an error for a name that cannot be part of a section header.
func (f *File) WithFiles(files map[string]string) (*File, error) {
	options := f.Options()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		for _, line := range pieces(files[name]) {
			options = append(options, Option{Section: filePrefix + name, Name: fileLine, Value: strconv.Quote(line)})
		}
	}
	with, err := NewFile(options)
	if err != nil {
		return nil, fmt.Errorf("add files: %w", err)
	}
	return with, nil
}

// pieces returns the lines of a text. If there are very many, or one is very long, it returns blocks
// instead: each line costs about 50 bytes in a request.
func pieces(text string) []string {
	lines := slices.Collect(strings.Lines(text))
	if text == "" {
		return []string{""}
	}
	if len(lines) <= 20000 && !slices.ContainsFunc(lines, func(line string) bool { return len(line) > maxLine/5 }) {
		return lines
	}
	lines = nil
	for block := range slices.Chunk([]byte(text), 32<<10) {
		lines = append(lines, string(block))
	}
	return lines
}

// SplitFiles returns f without the files that it contains, and these files by
// name.
func (f *File) SplitFiles() (*File, map[string]string) {
	rest, texts := &File{}, map[string][]byte{}
	for i, o := range f.Options() {
		name, isFile := strings.CutPrefix(o.Section, filePrefix)
		if !isFile {
			rest.options = append(rest.options, o)
			rest.lines = append(rest.lines, f.Line(i))
			continue
		}
		line, err := strconv.Unquote(o.Value)
		if err != nil {
			line = o.Value + "\n" // a line that was added by hand without quotes
		}
		texts[name] = append(texts[name], line...)
	}
	files := make(map[string]string, len(texts))
	for name, text := range texts {
		files[name] = string(text)
	}
	return rest, files
}
