package unit

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/url"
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
// If a name does not fit into a header, or the quotes would make the unit too large, the name is escaped as
// in a URL and the lines are in base64:
//
//	[X-Data a%5D.txt]
//	Line=eAo=
//
// systemd and Podman ignore these sections.
const (
	filePrefix = "X-File "
	dataPrefix = "X-Data "
	fileLine   = "Line"
	// maxQuoted is the size of the largest request. Below it, a unit keeps the form that all versions read.
	maxQuoted = 4 << 20
)

// WithFiles returns a copy of f that contains the given files. The keys are their names.
func (f *File) WithFiles(files map[string]string) (*File, error) {
	options, size := f.Options(), 0
	for _, text := range files {
		quoted := strconv.Quote(text)
		size += len(quoted) + strings.Count(quoted, `\`) // JSON doubles them
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		section, lines, encode := filePrefix+name, pieces(files[name]), strconv.Quote
		if size > maxQuoted || (Option{Section: section, Name: fileLine}).check() != "" {
			section, lines = dataPrefix+url.PathEscape(name), blocks(files[name])
			encode = func(block string) string { return base64.StdEncoding.EncodeToString([]byte(block)) }
		}
		for _, line := range lines {
			options = append(options, Option{Section: section, Name: fileLine, Value: encode(line)})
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
	if text != "" && len(lines) <= 20000 && !slices.ContainsFunc(lines, func(line string) bool { return len(line) > maxLine/5 }) {
		return lines
	}
	return blocks(text)
}

// blocks returns at least one block.
func blocks(text string) (all []string) {
	const size = 32 << 10
	for ; len(text) > size; text = text[size:] {
		all = append(all, text[:size])
	}
	return append(all, text)
}

// SplitFiles returns f without the files that it contains, and these files by
// name.
func (f *File) SplitFiles() (*File, map[string]string) {
	rest, texts := &File{}, map[string][]byte{}
	for i, o := range f.Options() {
		if escaped, isData := strings.CutPrefix(o.Section, dataPrefix); isData {
			name, errName := url.PathUnescape(escaped)
			block, errBlock := base64.StdEncoding.DecodeString(o.Value)
			if errName == nil && errBlock == nil {
				texts[name] = append(texts[name], block...)
				continue
			}
		}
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

// overwriteSection is added by a plan, which compares units without it.
const overwriteSection = "X-Overwrite"

// Overwrites reports whether a deploy of f may replace the files that a container has made or changed.
func (f *File) Overwrites() bool { return f.Value(overwriteSection, "Files") == "yes" }

// WithOverwrite returns a file with the given result of [File.Overwrites].
func (f *File) WithOverwrite(overwrites bool) *File {
	if f.Overwrites() == overwrites {
		return f
	}
	options := slices.DeleteFunc(f.Options(), func(o Option) bool { return o.Section == overwriteSection })
	if overwrites { // first, so that the additions at the end can change without a new order
		options = slices.Insert(options, 0, Option{Section: overwriteSection, Name: "Files", Value: "yes"})
	}
	return &File{options: options}
}
